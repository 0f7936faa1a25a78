//! Handlers for swarm nodes and their maintenance.

use axum::http::StatusCode;

use super::app::App;
use super::call::Call;
use super::response::{self, HandlerResult};
use crate::types::{MaintenanceRenewal, MaintenanceRequest, NodeSpec};

pub(super) async fn list(app: &App, call: &Call) -> HandlerResult {
    let filters = call
        .params
        .filters(&["id", "label", "membership", "name", "node.label", "role"])?;
    filters.allow_values("membership", &["accepted", "pending"])?;
    filters.allow_values("role", &["manager", "worker"])?;
    response::json(&app.backend.swarm.list_nodes(filters).await?)
}

pub(super) async fn inspect(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.swarm.inspect_node(call.object()).await?)
}

pub(super) async fn update(app: &App, call: &Call) -> HandlerResult {
    let spec: NodeSpec = call.json()?;
    app.backend
        .swarm
        .update_node(call.object(), call.params.object_version("node")?, spec)
        .await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn remove(app: &App, call: &Call) -> HandlerResult {
    app.backend
        .swarm
        .remove_node(call.object(), call.params.flag("force"))
        .await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn maintenance(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.swarm.maintenance().await?)
}

pub(super) async fn maintain(app: &App, call: &Call) -> HandlerResult {
    let request: MaintenanceRequest = call.json()?;
    response::json(&app.backend.swarm.maintain(request).await?)
}

pub(super) async fn renew_maintenance(app: &App, call: &Call) -> HandlerResult {
    let renewal: MaintenanceRenewal = call.json()?;
    response::json(&app.backend.swarm.renew_maintenance(renewal.token).await?)
}
