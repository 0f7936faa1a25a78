//! Handlers for tasks.

use axum::Extension;
use axum::extract::{Path, State};
use axum::http::HeaderMap;

use super::app::App;
use super::distribution::is_docker_cli;
use super::logs;
use super::params::Params;
use super::response::{self, HandlerResult};
use super::version::ApiVersion;
use crate::ApiError;
use crate::types::{Service, Task, TaskState, UpdateState};

pub(super) async fn list(State(app): State<App>, params: Params, headers: HeaderMap) -> HandlerResult {
    let known = ["_up-to-date", "desired-state", "id", "label", "name", "node", "runtime", "service"];
    let filters = params.filters(&known)?;
    // The Docker CLI uses this filter only while it waits for a service that it has changed.
    let is_waiting = is_docker_cli(&headers) && filters.contains("_up-to-date");
    let service = filters.values("service").next().map(str::to_owned);
    let tasks = app.backend.services.list_tasks(filters).await?;
    if is_waiting && let Some(id) = service {
        check_not_rolled_back(&app.backend.services.inspect_service(&id, false).await?, &tasks)?;
    }
    response::json(&tasks)
}

/// The Docker CLI reports success once the tasks of a rollback run, and only a failed request prevents that. An update
/// clears the status of an earlier rollback, so this one has undone the client's change.
fn check_not_rolled_back(service: &Service, up_to_date: &[Task]) -> Result<(), ApiError> {
    // A rollback that the user has requested has another message.
    let Some(status) = service.update_status.as_ref().filter(|it| it.message.contains("update rolled back")) else {
        return Ok(());
    };
    let wanted = || up_to_date.iter().filter(|task| task.desired_state <= TaskState::Running);
    let running = wanted().filter(|task| task.status.state == TaskState::Running).count() as u64;
    let replicas = service.spec.mode.replicated.as_ref().and_then(|mode| mode.replicas);
    if status.state == Some(UpdateState::RollbackCompleted) || running >= replicas.unwrap_or(wanted().count() as u64) {
        return Err(ApiError::conflict(format!("service rolled back: {}", status.message)));
    }
    Ok(())
}

pub(super) async fn inspect(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    response::json(&app.backend.services.inspect_task(&id).await?)
}

pub(super) async fn explain(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    response::json(&app.backend.services.explain_task(&id).await?)
}

pub(super) async fn logs(
    State(app): State<App>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
) -> HandlerResult {
    let (query, line_format) = logs::parse_params(&params)?;
    let feed = app.backend.services.task_logs(&id, query).await?;
    Ok(logs::stream(feed, line_format, version, &app.shutdown))
}
