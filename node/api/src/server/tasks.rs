//! Handlers for tasks.

use shoal_syntax::reason::UpdateReason;

use super::app::App;
use super::call::Call;
use super::distribution::is_docker_cli;
use super::logs;
use super::response::{self, HandlerResult};
use crate::ApiError;
use crate::types::{Service, Task, TaskState, UpdateState};

pub(super) async fn list(app: &App, call: &Call) -> HandlerResult {
    let known = [
        "_up-to-date",
        "desired-state",
        "id",
        "label",
        "name",
        "node",
        "runtime",
        "service",
    ];
    let filters = call.params.filters(&known)?;
    // The Docker CLI uses this filter only while it waits for a service that it has changed.
    let is_waiting = is_docker_cli(call.request.headers()) && filters.contains("_up-to-date");
    let service = filters.values("service").next().map(str::to_owned);
    let tasks = app.backend.services.list_tasks(filters).await?;
    if is_waiting && let Some(id) = service {
        check_not_rolled_back(&app.backend.services.inspect_service(&id, false).await?, &tasks)?;
    }
    response::json(&tasks)
}

/// Fails once a service has been rolled back, so that the waiting Docker CLI exits with an error. It would otherwise
/// report success as soon as the tasks of the rollback run.
///
/// An update clears the status of an earlier rollback, so a rollback in the status has undone this client's change.
fn check_not_rolled_back(service: &Service, up_to_date: &[Task]) -> Result<(), ApiError> {
    let Some(status) = &service.update_status else {
        return Ok(());
    };
    if !status.reason.is_some_and(UpdateReason::is_rollback) {
        return Ok(());
    }
    let live_tasks = || {
        up_to_date
            .iter()
            .filter(|task| task.desired_state <= TaskState::Running)
    };
    let running = live_tasks()
        .filter(|task| task.status.state == TaskState::Running)
        .count() as u64;
    let replicas = service.spec.mode.replicated.as_ref().and_then(|mode| mode.replicas);
    // A global service has no number of replicas, so all of its live tasks must run.
    let are_all_running = running >= replicas.unwrap_or(live_tasks().count() as u64);
    if status.state == Some(UpdateState::RollbackCompleted) || are_all_running {
        return Err(ApiError::conflict(format!("service rolled back: {}", status.message)));
    }
    Ok(())
}

pub(super) async fn inspect(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.services.inspect_task(call.object()).await?)
}

pub(super) async fn explain(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.services.explain_task(call.object()).await?)
}

pub(super) async fn logs(app: &App, call: &Call) -> HandlerResult {
    let (query, line_format) = logs::parse_params(&call.params)?;
    let feed = app.backend.services.task_logs(call.object(), query).await?;
    Ok(logs::stream(feed, line_format, call.version, &app.shutdown))
}
