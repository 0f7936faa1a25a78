//! Handlers for standalone containers: create, start, stop, kill, wait, attach (which hijacks the connection) and
//! remove.

use std::time::Duration;

use axum::extract::{Path, State};
use axum::http::StatusCode;
use bytes::Bytes;
use futures_util::{FutureExt as _, StreamExt as _};

use super::app::App;
use super::checked_body;
use super::hijack::Hijack;
use super::params::Params;
use super::request_body::JsonBody;
use super::response::{self, HandlerResult};
use crate::error::ApiError;
use crate::fields;
use crate::lifecycle::{AttachQuery, ContainerRemoveQuery, StopQuery, WaitCondition};
use crate::process::ExecOutput;
use crate::query::TerminalSize;
use crate::types::{ContainerCreateRequest, ContainerWaitResponse, NetworkConnectRequest, NetworkDisconnectRequest};

pub(super) async fn create(State(app): State<App>, params: Params, request: axum::extract::Request) -> HandlerResult {
    let request: ContainerCreateRequest = checked_body::read(fields::CONTAINER_CREATE, request).await?;
    if request.config.image.is_empty() {
        return Err(ApiError::invalid_parameter("no image specified: set the Image field"));
    }
    let name = params.text("name").trim_start_matches('/');
    let warning = unpublished_ports_warning(&request);
    let mut created = app.backend.create_container(name, params.text("platform"), request).await?;
    created.warnings.extend(warning);
    response::json_with(StatusCode::CREATED, &created)
}

/// Like dockerd, warns instead of refusing: many Compose files list ports next to `network_mode: host`.
fn unpublished_ports_warning(request: &ContainerCreateRequest) -> Option<String> {
    let host = &request.host_config;
    let mode = if request.config.network_disabled { "none" } else { &host.network_mode };
    let publishes = host.publish_all_ports || !host.port_bindings.is_empty();
    (publishes && matches!(mode, "host" | "none"))
        .then(|| format!("HostConfig.PortBindings and PublishAllPorts have no effect in network mode {mode}"))
}

pub(super) async fn start(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    app.backend.start_container(&id).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn stop(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    app.backend.stop_container(&id, stop_query(&params)?).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn restart(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    app.backend.restart_container(&id, stop_query(&params)?).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn kill(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    let signal = params.text("signal");
    app.backend.kill_container(&id, if signal.is_empty() { "KILL" } else { signal }).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn rename(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    app.backend.rename_container(&id, params.text("name").trim_start_matches('/')).await?;
    response::empty(StatusCode::NO_CONTENT)
}

pub(super) async fn remove(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    if params.flag("link") {
        return Err(ApiError::invalid_parameter("invalid value for link: Shoal does not support container links"));
    }
    let query = ContainerRemoveQuery { force: params.flag("force"), volumes: params.flag("v") };
    app.backend.remove_container(&id, query).await?;
    response::empty(StatusCode::NO_CONTENT)
}

/// Sends the response headers immediately, because clients start the container only once they know that the wait is in
/// place.
pub(super) async fn wait(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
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
    let waiting = app.backend.wait_container(&id, condition).await?;
    let document = waiting.map(|status_code| {
        let document = serde_json::to_vec(&ContainerWaitResponse { status_code });
        document.map(Bytes::from).map_err(|error| ApiError::from_source(&error))
    });
    Ok(response::streaming("application/json", document.into_stream().boxed(), &app.shutdown))
}

pub(super) async fn attach(
    State(app): State<App>,
    Path(id): Path<String>,
    params: Params,
    mut hijack: Hijack,
) -> HandlerResult {
    if params.flag("logs") {
        return Err(ApiError::invalid_parameter(
            "invalid value for logs: request the logs separately from the logs endpoint",
        ));
    }
    let query =
        AttachQuery { stdin: params.flag("stdin"), stdout: params.flag("stdout"), stderr: params.flag("stderr") };
    hijack.check_stdin(query.stdin)?;
    let mut attached = app.backend.attach_container(&id, query).await?;
    if let ExecOutput::Pipes { stdout, stderr } = &mut attached.streams.output {
        stdout.take_if(|_| !query.stdout);
        stderr.take_if(|_| !query.stderr);
    }
    if !attached.running {
        hijack.skip_delay();
    }
    Ok(hijack.respond(&app, attached.streams, attached.tty))
}

pub(super) async fn resize(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    let required = |name| {
        params.number::<u16>(name)?.ok_or_else(|| {
            ApiError::invalid_parameter(format!("parameter {name} is missing: send the terminal's size as h and w"))
        })
    };
    app.backend.resize_container(&id, TerminalSize { rows: required("h")?, columns: required("w")? }).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn connect(
    State(app): State<App>,
    Path(network): Path<String>,
    request: axum::extract::Request,
) -> HandlerResult {
    let request: NetworkConnectRequest = checked_body::read(fields::NETWORK_CONNECT, request).await?;
    app.backend.connect_network(&network, request).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn disconnect(
    State(app): State<App>,
    Path(network): Path<String>,
    JsonBody(request): JsonBody<NetworkDisconnectRequest>,
) -> HandlerResult {
    app.backend.disconnect_network(&network, request).await?;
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
