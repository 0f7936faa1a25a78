//! Handlers for the read-only `plan` and `survive` analyses.

use axum::extract::State;

use super::app::App;
use super::params::Params;
use super::request_body::JsonBody;
use super::response::{self, HandlerResult};
use super::version_gates;
use crate::types::PlanRequest;

pub(super) async fn plan(State(app): State<App>, JsonBody(mut request): JsonBody<PlanRequest>) -> HandlerResult {
    if let Some(spec) = &mut request.spec {
        version_gates::service_spec(spec);
    }
    response::json(&app.backend.services.plan(request).await?)
}

pub(super) async fn survive(State(app): State<App>, params: Params) -> HandlerResult {
    response::json(&app.backend.services.survive(params.text("by")).await?)
}
