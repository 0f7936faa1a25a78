//! Handlers for the swarm: init, join, leave, inspect, update and unlock.

use axum::Extension;
use axum::extract::State;
use axum::http::StatusCode;

use super::app::App;
use super::params::Params;
use super::request_body::JsonBody;
use super::response::{self, HandlerResult};
use super::version::ApiVersion;
use super::version_gates;
use crate::error::ApiError;
use crate::query::{SwarmUpdateQuery, TokenRotation};
use crate::types::{InitRequest, JoinRequest, SwarmSpec, UnlockRequest};

pub(super) async fn inspect(State(app): State<App>) -> HandlerResult {
    response::json(&app.backend.swarm.inspect_swarm().await?)
}

pub(super) async fn init(
    State(app): State<App>,
    Extension(version): Extension<ApiVersion>,
    JsonBody(mut request): JsonBody<InitRequest>,
) -> HandlerResult {
    version_gates::init_request(version, &mut request);
    response::json(&app.backend.swarm.init_swarm(request).await?)
}

pub(super) async fn join(State(app): State<App>, JsonBody(request): JsonBody<JoinRequest>) -> HandlerResult {
    app.backend.swarm.join_swarm(request).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn leave(State(app): State<App>, params: Params) -> HandlerResult {
    app.backend.swarm.leave_swarm(params.flag("force")).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn update(
    State(app): State<App>,
    params: Params,
    JsonBody(spec): JsonBody<SwarmSpec>,
) -> HandlerResult {
    let query = SwarmUpdateQuery {
        version: params.object_version("swarm")?,
        rotate: TokenRotation {
            worker_token: rotation(&params, "rotateWorkerToken")?,
            manager_token: rotation(&params, "rotateManagerToken")?,
            unlock_key: rotation(&params, "rotateManagerUnlockKey")?,
        },
    };
    app.backend.swarm.update_swarm(query, spec).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn unlock_key(State(app): State<App>) -> HandlerResult {
    response::json(&UnlockRequest { unlock_key: app.backend.swarm.unlock_key().await? })
}

pub(super) async fn unlock(State(app): State<App>, JsonBody(request): JsonBody<UnlockRequest>) -> HandlerResult {
    app.backend.swarm.unlock_swarm(request.unlock_key).await?;
    response::empty(StatusCode::OK)
}

/// Parses a rotation flag. As in Docker, this is stricter than other flags, because rotating a token by mistake locks
/// nodes out.
fn rotation(params: &Params, name: &str) -> Result<bool, ApiError> {
    match params.text(name) {
        "1" | "t" | "T" | "true" | "TRUE" | "True" => Ok(true),
        "" | "0" | "f" | "F" | "false" | "FALSE" | "False" => Ok(false),
        other => {
            Err(ApiError::invalid_parameter(format!("invalid value for {name}: {other:?}; expected true or false")))
        }
    }
}
