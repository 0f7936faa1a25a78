//! Handlers for the HTTP routes of services.

use axum::extract::State;

use super::app::App;
use super::params::Params;
use super::request_body::JsonBody;
use super::response::{self, HandlerResult};
use crate::types::AccessLogRequest;

pub(super) async fn list(State(app): State<App>, params: Params) -> HandlerResult {
    response::json(
        &app.backend.http_routes.routes(params.text("host"), params.text("path"), params.flag("nodes")).await?,
    )
}

pub(super) async fn ca(State(app): State<App>) -> HandlerResult {
    response::json(&app.backend.http_routes.route_ca().await?)
}

pub(super) async fn retry(State(app): State<App>, params: Params) -> HandlerResult {
    response::json(&app.backend.http_routes.retry_certificates(params.text("host")).await?)
}

pub(super) async fn logs(State(app): State<App>, JsonBody(request): JsonBody<AccessLogRequest>) -> HandlerResult {
    response::json(&app.backend.http_routes.access_logs(request).await?)
}

pub(super) async fn node_traffic(State(app): State<App>) -> HandlerResult {
    response::json(&app.backend.http_routes.node_traffic().await?)
}

pub(super) async fn node_log(State(app): State<App>, params: Params) -> HandlerResult {
    let after = params.number("after")?.unwrap_or(0);
    let tail = params.number("tail")?.unwrap_or(usize::MAX);
    response::json(&app.backend.http_routes.node_access_log(params.text("filter"), after, tail).await?)
}
