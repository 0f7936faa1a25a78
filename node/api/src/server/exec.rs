//! Handlers for exec: create, start (which hijacks the connection), resize and inspect.

use axum::extract::{Path, State};
use axum::http::StatusCode;

use super::app::App;
use super::hijack::Hijack;
use super::params::Params;
use super::request_body::JsonBody;
use super::response::{self, HandlerResult};
use crate::error::ApiError;
use crate::process::{ExecOutput, ExecStarted, ExecStreams};
use crate::query::TerminalSize;
use crate::types::{ExecCreateRequest, ExecStartRequest, IdResponse};

pub(super) async fn create(
    State(app): State<App>,
    Path(container): Path<String>,
    JsonBody(request): JsonBody<ExecCreateRequest>,
) -> HandlerResult {
    if request.cmd.is_empty() {
        return Err(ApiError::invalid_parameter("No exec command specified: Cmd is empty"));
    }
    let id = app.backend.create_exec(&container, request).await?;
    response::json_with(StatusCode::CREATED, &IdResponse { id })
}

/// Request errors get their own HTTP status. Once the process has been attempted, the connection belongs to it, and a
/// failure to start it is reported as its output.
pub(super) async fn start(
    State(app): State<App>,
    Path(id): Path<String>,
    hijack: Hijack,
    JsonBody(request): JsonBody<ExecStartRequest>,
) -> HandlerResult {
    let (detach, tty) = (request.detach, request.tty);
    if !detach {
        hijack.check_stdin(app.backend.inspect_exec(&id).await?.open_stdin)?;
    }
    let streams = match app.backend.start_exec(&id, request).await? {
        ExecStarted::Failed(reason) if detach => return Err(ApiError::invalid_parameter(reason)),
        ExecStarted::Failed(reason) => failure_output(&reason),
        ExecStarted::Attached(streams) => streams,
        ExecStarted::Detached => return response::empty(StatusCode::OK),
    };
    Ok(hijack.respond(&app, streams, tty))
}

fn failure_output(reason: &str) -> ExecStreams {
    let message = std::io::Cursor::new(format!("{reason}\r\n"));
    let output = ExecOutput::Pipes { stdout: Some(Box::pin(message)), stderr: None };
    ExecStreams { stdin: None, output, finished: Box::pin(async {}) }
}

pub(super) async fn resize(State(app): State<App>, Path(id): Path<String>, params: Params) -> HandlerResult {
    let required = |name| {
        params.number::<u16>(name)?.ok_or_else(|| {
            ApiError::invalid_parameter(format!("parameter {name} is missing: send the terminal's size as h and w"))
        })
    };
    let size = TerminalSize { rows: required("h")?, columns: required("w")? };
    app.backend.resize_exec(&id, size).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn inspect(State(app): State<App>, Path(id): Path<String>) -> HandlerResult {
    response::json(&app.backend.inspect_exec(&id).await?)
}
