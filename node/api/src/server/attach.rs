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
use crate::error::{ApiError, ErrorKind};
use crate::lifecycle::{AttachQuery, AttachedContainer};
use crate::process::{AttachTarget, ExecOutput};
use crate::query::{LogStreams, LogsQuery};

pub(super) async fn hijacked(app: &App, call: &Call) -> HandlerResult {
    let mut hijack = Hijack::of(&call.request);
    let options = AttachOptions::parse(&call.params)?;
    hijack.check_stdin(options.query.stdin)?;
    let logs = options.logs;
    let (session, running) = options.open(app.clone(), call.object().to_owned()).await?;
    if !running && !logs {
        hijack.skip_delay();
    }
    Ok(hijack.respond(app, session))
}

pub(super) async fn websocket(app: &App, call: &Call) -> HandlerResult {
    let id = call.object();
    let socket = match WebSocket::accept(call.request.clone()) {
        Ok(socket) => socket,
        Err(error) if error.kind == ErrorKind::Forbidden => return Err(error),
        // As in Docker, a missing container is reported first.
        Err(error) => return Err(app.backend.containers.inspect_container(id, false).await.err().unwrap_or(error)),
    };
    let mut options = AttachOptions::parse(&call.params)?;
    if call.version.before(42) {
        (options.query.stdin, options.streams) = (true, LogStreams { stdout: true, stderr: true });
    }
    // A GET is cancelled when its client disconnects, but attaching can create the container's process.
    let opened =
        app.spawn(options.open(app.clone(), id.to_owned())).await.map_err(|error| ApiError::from_source(&error))?;
    let (session, _) = opened.ok_or_else(stopping)??;
    Ok(socket.respond(app, session))
}

struct AttachOptions {
    query: AttachQuery,
    streams: LogStreams,
    /// Send the container's log first.
    logs: bool,
    detach_keys: DetachKeys,
}

impl AttachOptions {
    fn parse(params: &Params) -> Result<Self, ApiError> {
        let (logs, keys) = (params.flag("logs"), params.text("detachKeys"));
        let detach_keys = DetachKeys::parse(keys).ok_or_else(|| {
            let keys = keys.escape_debug();
            ApiError::invalid_parameter(format!("Invalid detach keys ({keys}) provided: {DETACH_KEYS_HINT}"))
        })?;
        // Docker sends nothing if both parameters are absent. Clients of earlier Shoal releases expect the stream.
        let query = AttachQuery { stdin: params.flag("stdin"), stream: params.flag_or("stream", !logs) };
        let streams = LogStreams { stdout: params.flag("stdout"), stderr: params.flag("stderr") };
        Ok(Self { query, streams, logs, detach_keys })
    }

    /// Also returns whether the container is running.
    async fn open(self, app: App, reference: String) -> Result<(Session, bool), ApiError> {
        // The log is opened first, so that a failure leaves nothing behind. It is read only after the attach.
        let log = if self.logs {
            let query = LogsQuery { streams: self.streams, ..LogsQuery::default() };
            app.backend.containers.container_logs(&reference, query).await?.records
        } else {
            stream::empty().boxed()
        };
        let AttachedContainer { id, tty, running, mut streams } =
            app.backend.lifecycle.attach_container(&reference, self.query).await?;
        // Later lines arrive on the attached streams.
        let attached_at = self.query.stream.then(OffsetDateTime::now_utc);
        let history = log.take_while(move |record| {
            ready(
                record.as_ref().ok().zip(attached_at).is_none_or(|(record, attached_at)| record.time.0 <= attached_at),
            )
        });
        streams.output = match streams.output {
            ExecOutput::Terminal(terminal) if self.streams.stdout => ExecOutput::Terminal(terminal),
            ExecOutput::Terminal(_) => ExecOutput::Pipes { stdout: None, stderr: None },
            ExecOutput::Pipes { stdout, stderr } => ExecOutput::Pipes {
                stdout: stdout.filter(|_| self.streams.stdout),
                stderr: stderr.filter(|_| self.streams.stderr),
            },
        };
        let delivery = self.query.stream.then(|| app.deliveries.begin(&id));
        let (target, detach_keys) = (AttachTarget::Container(id), tty.then_some(self.detach_keys));
        Ok((
            Session { target: Some(target), streams, history: history.boxed(), framed: !tty, detach_keys, delivery },
            running,
        ))
    }
}
