//! Handlers for the lifecycle of containers: start, stop, kill, pause, update, wait and remove.

use std::time::Duration;

use axum::http::{HeaderMap, StatusCode, header};
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};

use super::app::App;
use super::call::Call;
use super::params::Params;
use super::request_body::discard;
use super::response::{self, HandlerResult};
use crate::fields;
use crate::{ApiError, ContainerRemoveQuery, StopQuery, WaitCondition};

use crate::types::{
    ContainerUpdateResponse, ContainerWaitError, ContainerWaitResponse, HostConfig, NetworkConnectRequest,
    NetworkDisconnectRequest,
};

pub(super) async fn start(app: &App, call: &Call) -> HandlerResult {
    if !call.params.text("checkpoint").is_empty() {
        return Err(ApiError::not_implemented(
            "checkpoints are not supported by Shoal: start the container without one",
        ));
    }
    app.backend.lifecycle.start_container(call.object()).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn stop(app: &App, call: &Call) -> HandlerResult {
    app.backend
        .lifecycle
        .stop_container(call.object(), stop_query(&call.params)?)
        .await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn restart(app: &App, call: &Call) -> HandlerResult {
    app.backend
        .lifecycle
        .restart_container(call.object(), stop_query(&call.params)?)
        .await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn kill(app: &App, call: &Call) -> HandlerResult {
    let signal = call.params.text("signal");
    app.backend
        .lifecycle
        .kill_container(call.object(), if signal.is_empty() { "KILL" } else { signal })
        .await?;
    response::empty(StatusCode::NO_CONTENT)
}

/// Refuses all requests for checkpoints. The error names the endpoint, so that users do not look for a typo as they
/// would after a 404.
pub(super) async fn checkpoints(_: &App, call: &Call) -> HandlerResult {
    discard(call.take_body()).await;
    let method = call.request.method();
    let name = if method == "DELETE" { "/{}" } else { "" };
    Err(ApiError::not_implemented(format!(
        "{method} /containers/{{}}/checkpoints{name} is not supported by Shoal: stop the container, and keep its state in a volume"
    )))
}

pub(super) async fn pause(app: &App, call: &Call) -> HandlerResult {
    app.backend.lifecycle.pause_container(call.object()).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn unpause(app: &App, call: &Call) -> HandlerResult {
    app.backend.lifecycle.unpause_container(call.object()).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn update(app: &App, call: &Call) -> HandlerResult {
    let update: HostConfig = call.checked_json(fields::CONTAINER_UPDATE)?;
    response::json(&ContainerUpdateResponse {
        warnings: app.backend.lifecycle.update_container(call.object(), update).await?,
    })
}

pub(super) async fn rename(app: &App, call: &Call) -> HandlerResult {
    app.backend
        .lifecycle
        .rename_container(call.object(), call.params.text("name").trim_start_matches('/'))
        .await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn remove(app: &App, call: &Call) -> HandlerResult {
    if call.params.flag("link") {
        return Err(ApiError::invalid_parameter(
            "Conflict, cannot remove the default link name of the container: name the link as CONTAINER/ALIAS",
        ));
    }
    let query = ContainerRemoveQuery {
        force: call.params.flag("force"),
        volumes: call.params.flag("v"),
    };
    app.backend.lifecycle.remove_container(call.object(), query).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn remove_link(app: &App, call: &Call) -> HandlerResult {
    let id = call.object();
    let alias = call.second_object();
    if !call.params.flag("link") {
        return Err(ApiError::no_such_container(&format!("{id}/{alias}")));
    }
    app.backend.lifecycle.remove_link(id, alias).await?;
    response::empty(StatusCode::NO_CONTENT)
}

/// Sends the response headers immediately, because clients start the container only once they know that the wait is in
/// place.
pub(super) async fn wait(app: &App, call: &Call) -> HandlerResult {
    let id = call.object();
    let condition = match call.params.text("condition") {
        "" | "not-running" => WaitCondition::NotRunning,
        "next-exit" => WaitCondition::NextExit,
        "removed" => WaitCondition::Removed,
        other => {
            return Err(ApiError::invalid_parameter(format!(
                "invalid condition: {other:?}: expected not-running, next-exit or removed"
            )));
        }
    };
    let waiting = app.backend.lifecycle.wait_container(id, condition).await?;
    let shutdown = app.shutdown.clone();
    // For `docker run`, the response also waits until the container's output has reached the attached client. Other
    // clients may read the output only after their wait, and `docker wait` must not depend on any reader.
    let is_docker_run = condition != WaitCondition::NotRunning && is_cli(call.request.headers());
    let delivery = if is_docker_run {
        Some(app.deliveries.outcome(id))
    } else {
        None
    };
    let app = app.clone();
    let id = id.to_owned();
    let document = async move {
        let delivered = async {
            match delivery {
                Some(outcome) => outcome.await,
                None => Ok(()),
            }
        };
        let response = match tokio::try_join!(waiting.map(Ok), delivered) {
            Ok((status_code, ())) => {
                // A container that failed to start has one of these exit codes. Only then can it have an error.
                let error = if (126..=128).contains(&status_code) {
                    start_error(&app, &id).await
                } else {
                    None
                };
                ContainerWaitResponse { status_code, error }
            }
            Err(ApiError { message, .. }) => ContainerWaitResponse {
                status_code: EXIT_DAEMON_ERROR,
                error: Some(ContainerWaitError { message }),
            },
        };
        let document = serde_json::to_vec(&response);
        document.map(Bytes::from).map_err(|error| ApiError::from_source(&error))
    };
    Ok(response::streaming(
        "application/json",
        document.into_stream().boxed(),
        &shutdown,
    ))
}

/// The exit code of `docker run` for an error of the daemon.
const EXIT_DAEMON_ERROR: i64 = 125;

/// Returns whether the request is from the `docker` or the `shoal` command.
fn is_cli(headers: &HeaderMap) -> bool {
    let agent = headers
        .get(header::USER_AGENT)
        .and_then(|agent| agent.to_str().ok())
        .unwrap_or_default();
    agent.starts_with("Docker-Client/") || agent.starts_with("shoal/")
}

/// Returns why the container failed to start, if it did and still exists.
async fn start_error(app: &App, id: &str) -> Option<ContainerWaitError> {
    let container = app.backend.containers.inspect_container(id, false).await.ok()?;
    let message = container.state.error;
    (!message.is_empty()).then_some(ContainerWaitError { message })
}

pub(super) async fn resize(app: &App, call: &Call) -> HandlerResult {
    app.backend
        .lifecycle
        .resize_container(call.object(), call.params.terminal_size()?)
        .await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn connect(app: &App, call: &Call) -> HandlerResult {
    let request: NetworkConnectRequest = call.checked_json(fields::NETWORK_CONNECT)?;
    app.backend.lifecycle.connect_network(call.object(), request).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn disconnect(app: &App, call: &Call) -> HandlerResult {
    let request: NetworkDisconnectRequest = call.json()?;
    app.backend.lifecycle.disconnect_network(call.object(), request).await?;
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
