//! Handlers for moves.

use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::app::App;
use super::params::Params;
use super::response::{self, HandlerResult};
use crate::error::ApiError;

pub(super) async fn move_container(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    response::json_with(StatusCode::CREATED, &app.backend.moves.move_container(&id, target(&params)?).await?)
}

pub(super) async fn move_task(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    response::json_with(StatusCode::CREATED, &app.backend.moves.move_task(&id, target(&params)?).await?)
}

pub(super) async fn drain(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    response::json(&app.backend.moves.drain_with_volumes(&id).await?)
}

pub(super) async fn list(State(app): State<App>) -> HandlerResult {
    response::json(&app.backend.moves.list_moves().await?)
}

pub(super) async fn inspect(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    response::json(&app.backend.moves.inspect_move(&id).await?)
}

pub(super) async fn cancel(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    response::json(&app.backend.moves.cancel_move(&id, params.flag("force")).await?)
}

fn target(params: &Params) -> Result<&str, ApiError> {
    match params.text("node") {
        "" => Err(ApiError::invalid_parameter("the parameter node is required: give the target's name or ID")),
        node => Ok(node),
    }
}
