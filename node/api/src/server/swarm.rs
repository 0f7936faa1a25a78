//! Handlers for the swarm: init, join, leave, inspect, update and unlock.

use axum::http::StatusCode;

use super::app::App;
use super::call::Call;
use super::params::Params;
use super::response::{self, HandlerResult};
use super::version_gates;
use crate::types::{InitRequest, JoinRequest, SwarmSpec, UnlockRequest};
use crate::{ApiError, SwarmUpdateQuery, TokenRotation};

pub(super) async fn inspect(app: &App, _: &Call) -> HandlerResult {
    response::json(&app.backend.swarm.inspect_swarm().await?)
}

pub(super) async fn init(app: &App, call: &Call) -> HandlerResult {
    let mut request: InitRequest = call.json()?;
    version_gates::init_request(call.version, &mut request);
    response::json(&app.backend.swarm.init_swarm(request).await?)
}

pub(super) async fn join(app: &App, call: &Call) -> HandlerResult {
    let request: JoinRequest = call.json()?;
    app.backend.swarm.join_swarm(request).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn leave(app: &App, call: &Call) -> HandlerResult {
    app.backend.swarm.leave_swarm(call.params.flag("force")).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn update(app: &App, call: &Call) -> HandlerResult {
    let spec: SwarmSpec = call.json()?;
    let params = &call.params;
    let query = SwarmUpdateQuery {
        version: params.object_version("swarm")?,
        rotate: TokenRotation {
            worker_token: rotation(params, "rotateWorkerToken")?,
            manager_token: rotation(params, "rotateManagerToken")?,
            unlock_key: rotation(params, "rotateManagerUnlockKey")?,
        },
    };
    app.backend.swarm.update_swarm(query, spec).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn unlock_key(app: &App, _: &Call) -> HandlerResult {
    response::json(&UnlockRequest {
        unlock_key: app.backend.swarm.unlock_key().await?,
    })
}

pub(super) async fn unlock(app: &App, call: &Call) -> HandlerResult {
    let request: UnlockRequest = call.json()?;
    app.backend.swarm.unlock_swarm(request.unlock_key).await?;
    response::empty(StatusCode::OK)
}

/// Parses a rotation flag. As in Docker, this is stricter than other flags, because rotating a token by mistake locks
/// nodes out.
fn rotation(params: &Params, name: &str) -> Result<bool, ApiError> {
    match params.text(name) {
        "" => Ok(false),
        text => shoal_syntax::boolean::parse(text).ok_or_else(|| {
            ApiError::invalid_parameter(format!("invalid value for {name}: {text:?}; expected true or false"))
        }),
    }
}
