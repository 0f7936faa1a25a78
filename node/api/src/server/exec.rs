//! Handlers for exec: create, start (which hijacks the connection), resize and inspect.

use axum::http::StatusCode;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use futures_util::{StreamExt as _, stream};
use shoal_syntax::access::Right;

use super::app::App;
use super::call::Call;
use super::detach_keys::{DETACH_KEYS_HINT, DetachKeys};
use super::hijack::Hijack;
use super::response::{self, HandlerResult};
use super::session::Session;
use crate::{ApiError, AttachTarget, Caller, ExecOutput, ExecStarted, ExecStreams};

use crate::types::{ExecCreateRequest, ExecStartRequest, IdResponse};

pub(super) async fn create(app: &App, call: &Call) -> HandlerResult {
    let request: ExecCreateRequest = call.json()?;
    if request.privileged {
        Caller::current().require(Right::Administer, "a privileged exec")?;
    }
    if request.cmd.is_empty() {
        return Err(ApiError::invalid_parameter("No exec command specified: Cmd is empty"));
    }
    if DetachKeys::parse(&request.detach_keys).is_none() {
        let keys = request.detach_keys.escape_debug();
        // Docker has status 500 here, and 400 for an attach.
        return Err(ApiError::system(format!(
            "Invalid escape keys ({keys}) provided: {DETACH_KEYS_HINT}"
        )));
    }
    let id = app.backend.containers.create_exec(call.object(), request).await?;
    response::json_with(StatusCode::CREATED, &IdResponse { id })
}

/// Starts an exec and, unless it is detached, hijacks the connection for its streams. An invalid request gets an HTTP
/// error. If the command itself cannot be run, an attached client gets the reason as the command's output.
pub(super) async fn start(app: &App, call: &Call) -> HandlerResult {
    let request: ExecStartRequest = call.json()?;
    let id = call.object();
    let hijack = Hijack::of(&call.request);
    let ExecStartRequest { detach, tty, .. } = request;
    let mut detach_keys = None;
    if !detach {
        let exec = app.backend.containers.inspect_exec(id).await?;
        let has_started = exec.running || exec.exit_code.is_some();
        hijack.check_stdin(exec.open_stdin && !has_started)?;
        detach_keys = DetachKeys::parse(&exec.detach_keys);
    }
    let started = app.backend.containers.start_exec(id, request).await?;
    if !matches!(started, ExecStarted::Failed(_)) {
        app.backend.access.track_exec(id);
    }
    let streams = match started {
        ExecStarted::Failed(reason) if detach => return Err(ApiError::invalid_parameter(reason)),
        ExecStarted::Failed(reason) => failure_output(&reason),
        ExecStarted::Attached(streams) => streams,
        ExecStarted::Detached => return response::empty(StatusCode::OK),
    };
    if !matches!(streams.output, ExecOutput::Terminal(_)) {
        detach_keys = None;
    }
    let session = Session {
        target: Some(AttachTarget::Exec(id.to_owned())),
        streams,
        history: stream::empty().boxed(),
        framed: !tty,
        detach_keys,
        delivery: None,
    };
    Ok(hijack.respond(app, session))
}

/// Returns streams whose only output is the reason why the command could not be run.
fn failure_output(reason: &str) -> ExecStreams {
    let message = std::io::Cursor::new(format!("{reason}\r\n"));
    let output = ExecOutput::Pipes {
        stdout: Some(Box::pin(message)),
        stderr: None,
    };
    ExecStreams {
        stdin: None,
        output,
        finished: Box::pin(async { Ok(()) }),
    }
}

pub(super) async fn resize(app: &App, call: &Call) -> HandlerResult {
    let size = call.params.terminal_size()?;
    app.backend.containers.resize_exec(call.object(), size).await?;
    response::empty(StatusCode::OK)
}

pub(super) async fn inspect(app: &App, call: &Call) -> HandlerResult {
    let mut exec = app.backend.containers.inspect_exec(call.object()).await?;
    // Docker reports the keys as bytes, which Go encodes in base64.
    if !exec.detach_keys.is_empty()
        && let Some(keys) = DetachKeys::parse(&exec.detach_keys)
    {
        exec.detach_keys = BASE64_STANDARD.encode(keys.sequence());
    }
    response::json(&exec)
}
