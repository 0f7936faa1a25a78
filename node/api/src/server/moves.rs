//! Handlers for moves.

use axum::http::StatusCode;

use super::app::App;
use super::call::Call;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::ApiError;

pub(super) async fn move_container(app: &App, call: &Call) -> HandlerResult {
    let node = target(&call.params)?;
    let started = app.backend.moves.move_container(call.object(), node).await?;
    response::json_with(StatusCode::CREATED, &started)
}

pub(super) async fn move_task(app: &App, call: &Call) -> HandlerResult {
    let node = target(&call.params)?;
    let started = app.backend.moves.move_task(call.object(), node).await?;
    response::json_with(StatusCode::CREATED, &started)
}

pub(super) async fn drain(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.moves.drain_with_volumes(call.object()).await?)
}

pub(super) async fn list(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.moves.list_moves().await?)
}

pub(super) async fn inspect(app: &App, call: &Call) -> HandlerResult {
    response::json(&app.backend.moves.inspect_move(call.object()).await?)
}

pub(super) async fn cancel(app: &App, call: &Call) -> HandlerResult {
    let force = call.params.flag("force");
    response::json(&app.backend.moves.cancel_move(call.object(), force).await?)
}

fn target(params: &Params) -> Result<&str, ApiError> {
    match params.text("node") {
        "" => Err(ApiError::invalid_parameter(
            "the parameter node is required: give the target's name or ID",
        )),
        node => Ok(node),
    }
}
