//! Handlers for tasks.

use axum::Extension;
use axum::extract::{Path, State};

use super::app::App;
use super::logs;
use super::params::Params;
use super::response::{self, HandlerResult};
use super::version::ApiVersion;

pub(super) async fn list(State(app): State<App>, params: Params) -> HandlerResult {
    let known = ["_up-to-date", "desired-state", "id", "label", "name", "node", "runtime", "service"];
    response::json(&app.backend.list_tasks(params.filters(&known)?).await?)
}

pub(super) async fn inspect(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    response::json(&app.backend.inspect_task(&id).await?)
}

pub(super) async fn explain(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    response::json(&app.backend.explain_task(&id).await?)
}

pub(super) async fn logs(
    State(app): State<App>,
    Extension(version): Extension<ApiVersion>,
    Path(id): Path<String>,
    params: Params,
) -> HandlerResult {
    let (query, line_format) = logs::parse_params(&params)?;
    let feed = app.backend.task_logs(&id, query).await?;
    Ok(logs::stream(feed, line_format, version, &app.shutdown))
}
