//! Handlers for the HTTP routes of services.

use super::app::App;
use super::call::Call;
use super::response::{self, HandlerResult};
use crate::ApiError;
use crate::types::{AccessLogRequest, AccessLogSelection, NodeLogRequest, ServiceUpdateResponse};

pub(super) async fn list(app: &App, call: &Call) -> HandlerResult {
    let host = call.params.text("host");
    let path = call.params.text("path");
    let asks_nodes = call.params.flag("nodes");
    response::json(&app.backend.http_routes.routes(host, path, asks_nodes).await?)
}

pub(super) async fn pause(app: &App, call: &Call) -> HandlerResult {
    let warnings = app
        .backend
        .http_routes
        .set_pause(call.params.text("host"), Some(call.json()?))
        .await?;
    response::json(&ServiceUpdateResponse { warnings })
}

pub(super) async fn resume(app: &App, call: &Call) -> HandlerResult {
    let warnings = app
        .backend
        .http_routes
        .set_pause(call.params.text("host"), None)
        .await?;
    response::json(&ServiceUpdateResponse { warnings })
}

pub(super) async fn floating(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.http_routes.floating_status().await?)
}

pub(super) async fn ca(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.http_routes.route_ca().await?)
}

pub(super) async fn retry(app: &App, call: &Call) -> HandlerResult {
    let host = call.params.text("host");
    response::json(&app.backend.http_routes.retry_certificates(host).await?)
}

pub(super) async fn logs(app: &App, call: &Call) -> HandlerResult {
    let request: AccessLogRequest = call.json()?;
    response::json(&app.backend.http_routes.access_logs(request).await?)
}

pub(super) async fn node_traffic(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.http_routes.node_traffic().await?)
}

pub(super) async fn node_log(app: &App, call: &Call) -> HandlerResult {
    let after = call.params.number("after")?.unwrap_or(0);
    let tail = call.params.number("tail")?.unwrap_or(usize::MAX);
    let selection = match call.params.text("selection") {
        "" => AccessLogSelection::default(),
        text => serde_json::from_str(text)
            .map_err(|error| ApiError::invalid_parameter(format!("invalid selection {text:?}: {error}")))?,
    };
    let request = NodeLogRequest {
        filter: call.params.text("filter").to_owned(),
        after,
        tail,
        selection,
    };
    response::json(&app.backend.http_routes.node_access_log(request).await?)
}
