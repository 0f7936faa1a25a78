//! Questions about what would be. They change nothing.

use axum::extract::State;

use super::answer::{self, Answer};
use super::app::App;
use super::params::Params;
use super::request_body::JsonBody;
use super::version_gates;
use crate::types::PlanRequest;

pub(super) async fn plan(State(app): State<App>, JsonBody(mut request): JsonBody<PlanRequest>) -> Answer {
    if let Some(spec) = &mut request.spec {
        version_gates::service_spec(spec);
    }
    answer::json(&app.backend.plan(request).await?)
}

pub(super) async fn survive(State(app): State<App>, params: Params) -> Answer {
    answer::json(&app.backend.survive(params.text("by")).await?)
}
