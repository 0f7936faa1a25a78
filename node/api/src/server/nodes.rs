//! Handlers for swarm nodes.

use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::app::App;
use super::params::Params;
use super::request_body::JsonBody;
use super::response::{self, HandlerResult};
use crate::types::NodeSpec;

pub(super) async fn list(State(app): State<App>, params: Params) -> HandlerResult {
    let filters = params.filters(&["id", "label", "membership", "name", "node.label", "role"])?;
    filters.allow_values("membership", &["accepted", "pending"])?;
    filters.allow_values("role", &["manager", "worker"])?;
    response::json(&app.backend.swarm.list_nodes(filters).await?)
}

pub(super) async fn inspect(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    response::json(&app.backend.swarm.inspect_node(&id).await?)
}

pub(super) async fn update(
    State(app): State<App>,
    Path(id): Path<String>,
    params: Params,
    JsonBody(spec): JsonBody<NodeSpec>,
) -> HandlerResult {
    app.backend.swarm.update_node(&id, params.object_version("node")?, spec).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn remove(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    app.backend.swarm.remove_node(&id, params.flag("force")).await?;
    response::empty(StatusCode::OK)
}
