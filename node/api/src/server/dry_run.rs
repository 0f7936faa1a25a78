//! Handlers for the read-only `plan` and `survive` analyses.

use super::app::App;
use super::call::Call;
use super::response::{self, HandlerResult};
use super::version_gates;
use crate::types::PlanRequest;

pub(super) async fn plan(app: &App, call: &Call) -> HandlerResult {
    let mut request: PlanRequest = call.json()?;
    if let Some(spec) = &mut request.spec {
        version_gates::service_spec(spec);
    }
    response::json(&app.backend.services.plan(request).await?)
}

pub(super) async fn survive(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.services.survive(call.params.text("by")).await?)
}
