//! Handlers that attach a client to a container, over a hijacked connection or a WebSocket.

use std::future::ready;

use futures_util::{StreamExt as _, stream};
use time::OffsetDateTime;

use super::app::App;
use super::call::Call;
use super::detach_keys::{DETACH_KEYS_HINT, DetachKeys};
use super::hijack::Hijack;
use super::params::Params;
use super::response::{HandlerResult, stopping};
use super::session::Session;
use super::websocket::WebSocket;
use crate::{
    ApiError, AttachQuery, AttachTarget, AttachedContainer, ErrorKind, ExecOutput, LogRecord, LogStreams, LogsQuery,
};

/// Attaches over the request's own connection.
pub(super) async fn hijacked(app: &App, call: &Call) -> HandlerResult {
    let mut hijack = Hijack::of(&call.request);
    let options = AttachOptions::parse(&call.params)?;
    hijack.check_stdin(options.query.stdin)?;
    let sends_log = options.sends_log;
    let Attachment { session, is_running } = attach(app.clone(), call.object().to_owned(), options).await?;
    // There is no output yet that could reach the client together with the response headers.
    if !is_running && !sends_log {
        hijack.skip_delay();
    }
    Ok(hijack.respond(app, session))
}

/// Attaches over a WebSocket. Before API 1.42, that always carries all three streams.
pub(super) async fn websocket(app: &App, call: &Call) -> HandlerResult {
    let socket = match WebSocket::accept(call.request.clone()) {
        Ok(socket) => socket,
        Err(error) if error.kind == ErrorKind::Forbidden => return Err(error),
        Err(error) => {
            // As in Docker, a missing container is reported first.
            app.backend.containers.inspect_container(call.object(), false).await?;
            return Err(error);
        }
    };
    let mut options = AttachOptions::parse(&call.params)?;
    if call.version.before(42) {
        options.query.stdin = true;
        options.streams = LogStreams {
            stdout: true,
            stderr: true,
        };
    }
    // Attaching can create the container's process, and must not stop halfway. It runs in its own task, because the
    // handler of a GET is cancelled when its client disconnects.
    match app.spawn(attach(app.clone(), call.object().to_owned(), options)).await {
        Ok(Some(attached)) => Ok(socket.respond(app, attached?.session)),
        Ok(None) => Err(stopping()),
        Err(error) => Err(ApiError::from_source(&error)),
    }
}

/// The query parameters of an attach.
struct AttachOptions {
    query: AttachQuery,
    streams: LogStreams,
    /// The container's log is sent before its new output.
    sends_log: bool,
    detach_keys: DetachKeys,
}

impl AttachOptions {
    fn parse(params: &Params) -> Result<Self, ApiError> {
        let keys = params.text("detachKeys");
        let detach_keys = DetachKeys::parse(keys).ok_or_else(|| {
            let keys = keys.escape_debug();
            ApiError::invalid_parameter(format!("Invalid detach keys ({keys}) provided: {DETACH_KEYS_HINT}"))
        })?;
        let sends_log = params.flag("logs");
        // `stream` defaults to true unless `logs` is set, because clients of earlier Shoal releases omit it. Docker
        // sends nothing if both parameters are absent.
        let query = AttachQuery {
            stdin: params.flag("stdin"),
            stream: params.flag_or("stream", !sends_log),
        };
        let streams = LogStreams {
            stdout: params.flag("stdout"),
            stderr: params.flag("stderr"),
        };
        Ok(Self {
            query,
            streams,
            sends_log,
            detach_keys,
        })
    }
}

/// A session with a container, which has yet to get the client's connection.
struct Attachment {
    session: Session,
    is_running: bool,
}

async fn attach(app: App, reference: String, options: AttachOptions) -> Result<Attachment, ApiError> {
    // The log is opened first, so that a failure leaves nothing behind. It is read only after the attach.
    let mut history = stream::empty().boxed();
    if options.sends_log {
        let query = LogsQuery {
            streams: options.streams,
            ..LogsQuery::default()
        };
        history = app.backend.containers.container_logs(&reference, query).await?.records;
    }
    let AttachedContainer {
        id,
        tty,
        running,
        mut streams,
    } = app
        .backend
        .lifecycle
        .attach_container(&reference, options.query)
        .await?;
    streams.output = select_output(streams.output, options.streams);
    let mut delivery = None;
    if options.query.stream {
        // The log ends at the time of the attach, because later lines arrive on the attached streams.
        let attached_at = OffsetDateTime::now_utc();
        let is_later = move |record: &LogRecord| record.time.0 > attached_at;
        history = history
            .take_while(move |record| ready(!record.as_ref().is_ok_and(is_later)))
            .boxed();
        delivery = Some(app.deliveries.begin(&id));
    }
    let target = Some(AttachTarget::Container(id));
    let detach_keys = if tty { Some(options.detach_keys) } else { None };
    let session = Session {
        target,
        streams,
        history,
        framed: !tty,
        detach_keys,
        delivery,
    };
    Ok(Attachment {
        session,
        is_running: running,
    })
}

/// Drops the streams that the client has not asked for. A terminal counts as stdout.
fn select_output(output: ExecOutput, wanted: LogStreams) -> ExecOutput {
    match output {
        ExecOutput::Terminal(terminal) if wanted.stdout => ExecOutput::Terminal(terminal),
        ExecOutput::Terminal(_) => ExecOutput::Pipes {
            stdout: None,
            stderr: None,
        },
        ExecOutput::Pipes { stdout, stderr } => ExecOutput::Pipes {
            stdout: if wanted.stdout { stdout } else { None },
            stderr: if wanted.stderr { stderr } else { None },
        },
    }
}
