//! Handlers for the lifecycle of containers: start, stop, kill, pause, update, wait and remove.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::{HeaderMap, StatusCode, header};
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};

use super::app::App;
use super::checked_body;
use super::params::Params;
use super::request_body::JsonBody;
use super::response::{self, HandlerResult};
use crate::error::ApiError;
use crate::fields;
use crate::lifecycle::{ContainerRemoveQuery, StopQuery, WaitCondition};

use crate::types::{
    ContainerUpdateResponse, ContainerWaitError, ContainerWaitResponse, HostConfig, NetworkConnectRequest,
    NetworkDisconnectRequest,
};

pub(super) async fn start(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    if !params.text("checkpoint").is_empty() {
        return Err(ApiError::not_implemented(
            "checkpoints are not supported by Shoal: start the container without one",
        ));
    }
    app.backend.lifecycle.start_container(&id).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn stop(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    app.backend.lifecycle.stop_container(&id, stop_query(&params)?).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn restart(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    app.backend.lifecycle.restart_container(&id, stop_query(&params)?).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn kill(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    let signal = params.text("signal");
    app.backend.lifecycle.kill_container(&id, if signal.is_empty() { "KILL" } else { signal }).await?;
    response::empty(StatusCode::NO_CONTENT)
}

/// Names the endpoint, so that users do not mistake the error for a typo.
pub(super) async fn checkpoints(method: axum::http::Method, body: axum::body::Body) -> ApiError {
    super::request_body::discard(body).await;
    let name = if method == "DELETE" { "/{}" } else { "" };
    ApiError::not_implemented(format!(
        "{method} /containers/{{}}/checkpoints{name} is not supported by Shoal: stop the container, and keep its state in a volume"
    ))
}

pub(super) async fn pause(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    app.backend.lifecycle.pause_container(&id).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn unpause(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    app.backend.lifecycle.unpause_container(&id).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn update(
    State(app): State<App>,
    Path(id): Path<String>,
    request: axum::extract::Request,
) -> HandlerResult {
    let update: HostConfig = checked_body::read(fields::CONTAINER_UPDATE, request).await?;
    response::json(&ContainerUpdateResponse { warnings: app.backend.lifecycle.update_container(&id, update).await? })
}

pub(super) async fn rename(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    app.backend.lifecycle.rename_container(&id, params.text("name").trim_start_matches('/')).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn remove(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    if params.flag("link") {
        return Err(ApiError::invalid_parameter(
            "Conflict, cannot remove the default link name of the container: name the link as CONTAINER/ALIAS",
        ));
    }
    let query = ContainerRemoveQuery { force: params.flag("force"), volumes: params.flag("v") };
    app.backend.lifecycle.remove_container(&id, query).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn remove_link(
    State(app): State<App>,
    Path((id, alias)): Path<(String, String)>,
    params: Params,
) -> HandlerResult {
    if !params.flag("link") {
        return Err(ApiError::not_found(format!("No such container: {id}/{alias}")));
    }
    app.backend.lifecycle.remove_link(&id, &alias).await?;
    response::empty(StatusCode::NO_CONTENT)
}

/// Sends the response headers immediately, because clients start the container only once they know that the wait is in
/// place.
pub(super) async fn wait(
    State(app): State<App>,
    Path(id): Path<String>,
    params: Params,
    headers: HeaderMap,
) -> HandlerResult {
    let condition = match params.text("condition") {
        "" | "not-running" => WaitCondition::NotRunning,
        "next-exit" => WaitCondition::NextExit,
        "removed" => WaitCondition::Removed,
        other => {
            return Err(ApiError::invalid_parameter(format!(
                "invalid condition: {other:?}: expected not-running, next-exit or removed"
            )));
        }
    };
    let waiting = app.backend.lifecycle.wait_container(&id, condition).await?;
    let shutdown = app.shutdown.clone();
    // Other clients may read the output only after their wait, and `docker wait` must not depend on any reader.
    let is_run = condition != WaitCondition::NotRunning && is_cli(&headers);
    let delivered = is_run.then(|| app.deliveries.outcome(&id));
    let document = async move {
        let delivered = async {
            match delivered {
                Some(delivered) => delivered.await,
                None => Ok(()),
            }
        };
        let response = match tokio::try_join!(waiting.map(Ok), delivered) {
            Ok((status_code, ())) => {
                // Only a failed start has an error, and these are its exit codes.
                let error = if (126..=128).contains(&status_code) { start_error(&app, &id).await } else { None };
                ContainerWaitResponse { status_code, error }
            }
            Err(ApiError { message, .. }) => {
                ContainerWaitResponse { status_code: EXIT_DAEMON_ERROR, error: Some(ContainerWaitError { message }) }
            }
        };
        let document = serde_json::to_vec(&response);
        document.map(Bytes::from).map_err(|error| ApiError::from_source(&error))
    };
    Ok(response::streaming("application/json", document.into_stream().boxed(), &shutdown))
}

/// The exit code of `docker run` for an error of the daemon.
const EXIT_DAEMON_ERROR: i64 = 125;

fn is_cli(headers: &HeaderMap) -> bool {
    let agent = headers.get(header::USER_AGENT).and_then(|agent| agent.to_str().ok()).unwrap_or_default();
    agent.starts_with("Docker-Client/") || agent.starts_with("shoal/")
}

async fn start_error(app: &App, id: &str) -> Option<ContainerWaitError> {
    let message = app.backend.containers.inspect_container(id, false).await.ok()?.state.error;
    (!message.is_empty()).then_some(ContainerWaitError { message })
}

pub(super) async fn resize(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    app.backend.lifecycle.resize_container(&id, params.terminal_size()?).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn connect(
    State(app): State<App>,
    Path(network): Path<String>,
    request: axum::extract::Request,
) -> HandlerResult {
    let request: NetworkConnectRequest = checked_body::read(fields::NETWORK_CONNECT, request).await?;
    app.backend.lifecycle.connect_network(&network, request).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn disconnect(
    State(app): State<App>,
    Path(network): Path<String>,
    JsonBody(request): JsonBody<NetworkDisconnectRequest>,
) -> HandlerResult {
    app.backend.lifecycle.disconnect_network(&network, request).await?;
    response::empty(StatusCode::OK)
}

fn stop_query(params: &Params) -> Result<StopQuery, ApiError> {
    let signal = Some(params.text("signal").to_owned()).filter(|signal| !signal.is_empty());
    let grace = params.number::<i64>("t")?.map(|seconds| match u64::try_from(seconds) {
        Ok(seconds) => Duration::from_secs(seconds),
        // In Docker's API, a negative timeout means "never kill".
        Err(_) => Duration::MAX,
    });
    Ok(StopQuery { signal, grace })
}
