//! Handlers for stack revisions, canaries and one-off tasks.

use axum::http::StatusCode;
use futures_util::{StreamExt as _, stream};
use serde_json::Value;

use super::app::App;
use super::call::Call;
use super::response::{self, HandlerResult};
use super::version_gates;
use crate::ApiError;
use crate::types::{OneOffSpec, ReleaseRequest, RollbackRequest, UpperIdResponse};

/// The scope of a role that covers every stack. No stack can have this name.
const ALL_STACKS: &str = "*";

pub(super) async fn release(app: &App, call: &Call) -> HandlerResult {
    let mut request: ReleaseRequest = call.json()?;
    for service in &mut request.services {
        version_gates::service_spec(&mut service.spec);
    }
    response::json(&app.backend.releases.release(call.object(), request).await?)
}

pub(super) async fn roll_back(app: &App, call: &Call) -> HandlerResult {
    let request: RollbackRequest = call.json()?;
    response::json(&app.backend.releases.roll_back_stack(call.object(), request).await?)
}

pub(super) async fn list(app: &App, call: &Call) -> HandlerResult {
    let with_changes = call.params.flag_or("changes", true);
    response::json(
        &app.backend
            .releases
            .revisions(call.object(), None, with_changes)
            .await?,
    )
}

pub(super) async fn inspect(app: &App, call: &Call) -> HandlerResult {
    let number = call.second_object();
    let number = number
        .parse()
        .map_err(|_| ApiError::invalid_parameter(format!("invalid revision {number:?}: give its number")))?;
    let with_changes = call.params.flag_or("changes", true);
    let mut found = app
        .backend
        .releases
        .revisions(call.object(), Some(number), with_changes)
        .await?;
    response::json(&found.pop())
}

pub(super) async fn remove(app: &App, call: &Call) -> HandlerResult {
    app.backend.releases.remove_revisions(call.object()).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn homes(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.releases.homes(call.object()).await?)
}

pub(super) async fn all_homes(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.releases.homes(ALL_STACKS).await?)
}

pub(super) async fn directories(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.releases.project_directories(call.object()).await?)
}

pub(super) async fn set_directories(app: &App, call: &Call) -> HandlerResult {
    let directories: Vec<Value> = call.json()?;
    app.backend
        .releases
        .set_project_directories(call.object(), directories)
        .await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn forget_home(app: &App, call: &Call) -> HandlerResult {
    match call.params.text("node") {
        "" => Err(ApiError::invalid_parameter(
            "the parameter node is required: give the name or ID of the home",
        )),
        node => response::json(&app.backend.releases.forget_home(call.object(), node).await?),
    }
}

/// Creates a one-off job, and responds with its ID as one line. The response then stays open and holds the job's guard,
/// so that the job is removed when the client disconnects.
pub(super) async fn run(app: &App, call: &Call) -> HandlerResult {
    let spec: OneOffSpec = call.json()?;
    let (id, guard) = app.backend.releases.create_one_off(call.object(), spec).await?;
    let hold = stream::once(async move {
        let _guard = guard;
        std::future::pending().await
    });
    Ok(response::streaming(
        "application/json",
        stream::iter([response::json_line(&UpperIdResponse { id })]).chain(hold),
        &app.shutdown,
    ))
}

pub(super) async fn start(app: &App, call: &Call) -> HandlerResult {
    app.backend.releases.start_one_off(call.object()).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn promote(app: &App, call: &Call) -> HandlerResult {
    app.backend
        .releases
        .promote(call.object(), call.params.number("version")?)
        .await?;
    response::empty(StatusCode::NO_CONTENT)
}
