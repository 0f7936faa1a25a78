//! Forwards a request for a task's container, an exec in it or a volume's files to their node, and relays the response.
//!
//! The other node does all the work, at the client's API version up to [`version::RELAYED_MAX`]. Only known headers
//! pass in either direction. If the connection is lost, logs and execs end with a message that names the node, and other
//! responses are aborted.
//!
//! Clients use the IDs in a response for their next request, so a compromised node could redirect them to another
//! object. The relay therefore replaces a container's ID with the one that it knows, and validates a new exec's ID.

use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use axum::body::Body;
use axum::http::{HeaderMap, HeaderValue, Request, StatusCode, header};
use axum::response::Response;
use bytes::{Bytes, BytesMut};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use hyper::upgrade::Upgraded;
use hyper_util::rt::TokioIo;
use serde_json::{Map, Value};
use shoal_syntax::reason::ErrorCode;
use tokio::time::timeout;
use tokio_util::codec::{BytesCodec, FramedRead};
use tokio_util::io::StreamReader;

use super::app::App;
use super::endpoint::{Endpoint, Exchange, Target};
use super::hijack::Hijack;
use super::image_transfer::upload;
use super::logs;
use super::node_client::{self, connection_lost};
use super::remote_execs::RemoteExec;
use super::response::{self, Chunks, HandlerResult};
use super::session::Session;
use super::stdcopy::{self, FRAMED_HEADER, FrameStream};
use super::version::{self, ApiVersion};
use crate::limits::{EXEC_CHUNK_BYTES, FORWARDED_RESPONSE_TIMEOUT};
use crate::types::{ExecInspect, IdResponse, PathStat, Task};
use crate::{ApiError, ByteReader, ByteWriter, ExecOutput, ExecStreams, RemoteNode};

/// A request that belongs to another node.
pub(super) struct Relay {
    node: Arc<dyn RemoteNode>,
    /// The path to request from the other node, with the container's full ID. `None` keeps the client's path.
    path: Option<String>,
    action: Exchange,
    /// Set if the request is for an exec that was created through this manager.
    exec: Option<Arc<RemoteExec>>,
    /// The full ID of the container or exec. Empty if the request names neither.
    id: String,
    /// Set if a container is inspected by the name that it shares with its task.
    named_task: Option<NamedTask>,
}

/// A task, and the name by which the client has asked for its container.
struct NamedTask {
    name: String,
    task: Task,
}

impl Relay {
    /// Finds the node of the container or exec that `reference` names. Returns `None` if the request is for this node.
    pub(super) async fn find(app: &App, endpoint: &Endpoint, reference: &str) -> Result<Option<Self>, ApiError> {
        match endpoint.target {
            Target::Container(action) => {
                let Some(container) = app.backend.remote.locate_container(reference).await? else {
                    return Ok(None);
                };
                let mut relay = Self::to_node(container.node, action);
                relay.path = Some(endpoint.path.replace("{id}", &container.id));
                relay.id = container.id;
                if action == Exchange::Inspect
                    && let Some(task) = container.named_task
                {
                    let name = reference.to_owned();
                    relay.named_task = Some(NamedTask { name, task });
                }
                Ok(Some(relay))
            }
            Target::Exec(action) => {
                let Some(exec) = app.remote_execs.get(reference) else {
                    return Ok(None);
                };
                let mut relay = Self::to_node(Arc::clone(&exec.node), action);
                relay.exec = Some(exec);
                relay.id = reference.to_owned();
                Ok(Some(relay))
            }
            _ => Ok(None),
        }
    }

    /// Creates a relay to a known node, without a container or an exec.
    pub(super) fn to_node(node: Arc<dyn RemoteNode>, action: Exchange) -> Self {
        Self {
            node,
            path: None,
            action,
            exec: None,
            id: String::new(),
            named_task: None,
        }
    }

    /// Forwards the request, and returns the response for the client.
    pub(super) async fn run(self, app: &App, request: Request<Body>) -> HandlerResult {
        let is_exec_lost = self
            .exec
            .as_ref()
            .is_some_and(|exec| exec.is_lost.load(Ordering::Relaxed));
        if is_exec_lost {
            // The exec's stream has already told the client that the node was lost. Inspect reports exit code 1 instead
            // of failing, because the client would print that error as well.
            return match self.action {
                Exchange::InspectExec => response::json(&ExecInspect {
                    id: self.id,
                    exit_code: Some(1),
                    ..ExecInspect::default()
                }),
                _ => Err(connection_lost(&*self.node)),
            };
        }
        // An upload has no timeout, because its response follows the last byte, however slow the client is.
        if self.action == Exchange::Upload {
            return self.exchange(app, request).await;
        }
        let node = Arc::clone(&self.node);
        let name = self.named_task.as_ref().map(|named| named.name.clone());
        let result = timeout(FORWARDED_RESPONSE_TIMEOUT, self.exchange(app, request))
            .await
            .unwrap_or_else(|_| {
                Err(ApiError::unavailable(format!(
                    "node {} did not respond within {} seconds: check its daemon",
                    node.name(),
                    FORWARDED_RESPONSE_TIMEOUT.as_secs()
                )))
            });
        result.map_err(|error| match name {
            // Report a 404, so that `docker inspect` falls back to the task of the same name.
            Some(name) => ApiError::no_such_container(&format!("{name}: {error}")),
            None => error,
        })
    }

    async fn exchange(self, app: &App, request: Request<Body>) -> HandlerResult {
        let (request, hijack) = self.rewrite(app, request)?;
        let response = node_client::send(&*self.node, request).await?;
        let status = response.status();
        let action = self.action;
        let mut headers = HeaderMap::new();
        copy_headers(
            response.headers(),
            &mut headers,
            &["content-type", PathStat::HEADER, ErrorCode::HEADER, crate::GREP_HEADER],
        );
        // Framed output is Docker's multiplexed stream, in which a header marks each chunk as stdout or stderr.
        let is_framed = response.headers().contains_key(FRAMED_HEADER);
        let respond = |body: Body| {
            let mut response = Response::new(body);
            *response.status_mut() = status;
            response
        };
        // IDs are checked in every response that is not an error, because Docker's client decodes all of those.
        let is_error = status >= StatusCode::BAD_REQUEST;
        let mut relayed = match (action, status) {
            (Exchange::PortForward, StatusCode::SWITCHING_PROTOCOLS) => {
                hijack.tunnel(app, Box::new(self.upgrade(response).await?))
            }
            (Exchange::Attach, StatusCode::SWITCHING_PROTOCOLS) => {
                let (output, stdin) = tokio::io::split(self.upgrade(response).await?);
                hijack.respond(app, self.session(Some(Box::pin(stdin)), Box::pin(output), is_framed))
            }
            // The node sends output without an upgrade. A detached exec also gets status 200, but no content type.
            (Exchange::Attach, StatusCode::OK) if headers.contains_key(header::CONTENT_TYPE) => {
                hijack.respond(app, self.session(None, body_reader(response), is_framed))
            }
            (Exchange::Inspect, _) if !is_error => respond(self.inspect(response).await?.into()),
            (Exchange::CreateExec, _) if !is_error => respond(self.record_exec(app, response).await?.into()),
            (Exchange::Logs, StatusCode::OK) => {
                let lines = self.output(body_reader(response), is_framed);
                respond(logs::body(lines, is_framed, &app.shutdown))
            }
            (Exchange::Stats, StatusCode::OK) => {
                let has_frames = false;
                let samples = self.output(body_reader(response), has_frames);
                respond(response::body(response::until_shutdown(samples, &app.shutdown)))
            }
            _ => respond(Body::new(response.into_body())),
        };
        relayed.headers_mut().extend(headers);
        Ok(relayed)
    }

    /// Returns the request for the other node, and the client's connection.
    fn rewrite(&self, app: &App, request: Request<Body>) -> Result<(Request<Body>, Hijack), ApiError> {
        let hijack = Hijack::of(&request);
        let (parts, body) = request.into_parts();
        let version = parts.extensions.get::<ApiVersion>().copied().unwrap_or(version::MAX);
        let version = version.min(version::RELAYED_MAX);
        let body = if self.action == Exchange::Upload {
            Body::from_stream(upload(app, body))
        } else {
            body
        };
        let uri = format!(
            "/v{version}{}?{}",
            self.path.as_deref().unwrap_or(parts.uri.path()),
            parts.uri.query().unwrap_or_default()
        );
        let request = Request::builder().method(parts.method).uri(uri).body(body);
        let mut request = request.map_err(|error| ApiError::from_source(&error))?;
        copy_headers(&parts.headers, request.headers_mut(), &["content-type"]);
        node_client::add_caller(request.headers_mut())?;
        if hijack.is_upgrade() && matches!(self.action, Exchange::Attach | Exchange::PortForward) {
            request
                .headers_mut()
                .insert(header::CONNECTION, HeaderValue::from_static("Upgrade"));
            request
                .headers_mut()
                .insert(header::UPGRADE, HeaderValue::from_static("tcp"));
        }
        Ok((request, hijack))
    }

    async fn upgrade(&self, response: Response<Incoming>) -> Result<TokioIo<Upgraded>, ApiError> {
        hyper::upgrade::on(response)
            .await
            .map(TokioIo::new)
            .map_err(|_| connection_lost(&*self.node))
    }

    /// Remembers which node has a new exec, so that later requests for its ID go there. Returns the response's body.
    async fn record_exec(&self, app: &App, response: Response<Incoming>) -> Result<Bytes, ApiError> {
        let document = node_client::read_whole(&*self.node, response.into_body()).await?;
        let IdResponse { id } = node_client::decode(&*self.node, &document)?;
        if id.len() != 64 || !id.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Err(node_client::invalid_response(&*self.node, "the exec ID is malformed"));
        }
        app.remote_execs
            .insert(id.clone(), self.id.clone(), Arc::clone(&self.node));
        response::json_line(&IdResponse { id })
    }

    /// Returns the node's description of the container, with the ID that this manager knows.
    ///
    /// A client that inspects by name may expect the task, so the task's fields are merged in. They come first: Go
    /// ignores the case of keys and keeps the last of the task's `ID` and the container's `Id`.
    async fn inspect(&self, response: Response<Incoming>) -> Result<Bytes, ApiError> {
        let container = node_client::read_whole(&*self.node, response.into_body()).await?;
        let container: Map<String, Value> = node_client::decode(&*self.node, &container)?;
        let mut document = match self.named_task.as_ref().map(|named| serde_json::to_value(&named.task)) {
            Some(Ok(Value::Object(task))) => task,
            _ => Map::new(),
        };
        document.insert("Id".to_owned(), self.id.clone().into());
        for (key, value) in container {
            // Drop every key that Go could read as `Id`. It also folds the case of some non-ASCII letters.
            if key.is_ascii() && !key.eq_ignore_ascii_case("id") {
                document.entry(key).or_insert(value);
            }
        }
        response::json_line(&document)
    }

    /// Returns a session that passes bytes on unchanged: the other node adds the frames and looks for the detach keys.
    fn session(self, stdin: Option<ByteWriter>, output: ByteReader, is_framed: bool) -> Session {
        let chunks = self.output(output, is_framed);
        // A lost connection becomes a last message in the output, so reading it never fails.
        let chunks = chunks.map(move |chunk| {
            let bytes = chunk.unwrap_or_else(|error| self.report_loss(&error, is_framed));
            io::Result::Ok(bytes)
        });
        let stdout: ByteReader = Box::pin(StreamReader::new(chunks));
        let output = ExecOutput::Pipes {
            stdout: Some(stdout),
            stderr: None,
        };
        let streams = ExecStreams {
            stdin,
            output,
            finished: Box::pin(async { Ok(()) }),
        };
        Session {
            target: None,
            streams,
            history: stream::empty().boxed(),
            framed: false,
            detach_keys: None,
            delivery: None,
        }
    }

    /// Returns the node's output, followed by an error if the connection is lost. Frames are passed on only when they
    /// are complete, so that a message can follow at a frame boundary.
    fn output(&self, reader: ByteReader, is_framed: bool) -> Chunks {
        // Both streams end after their first error.
        let chunks = if is_framed {
            FramedRead::with_capacity(reader, stdcopy::frame_codec(), EXEC_CHUNK_BYTES).left_stream()
        } else {
            FramedRead::with_capacity(reader, BytesCodec::new(), EXEC_CHUNK_BYTES).right_stream()
        };
        let node = Arc::clone(&self.node);
        chunks
            .map_ok(BytesMut::freeze)
            .map_err(move |_| connection_lost(&*node))
            .boxed()
    }

    /// Marks the exec, if any, as lost. Returns the message that ends the client's output.
    fn report_loss(&self, error: &ApiError, is_framed: bool) -> Bytes {
        if let Some(exec) = &self.exec {
            exec.is_lost.store(true, Ordering::Relaxed);
        }
        stdcopy::notice(is_framed, FrameStream::Stderr, &error.message)
    }
}

pub(super) fn body_reader(response: Response<Incoming>) -> ByteReader {
    Box::pin(StreamReader::new(
        response.into_body().into_data_stream().map_err(io::Error::other),
    ))
}

fn copy_headers(from: &HeaderMap, to: &mut HeaderMap, names: &[&str]) {
    for (name, value) in from {
        if names.iter().any(|wanted| name.as_str().eq_ignore_ascii_case(wanted)) {
            to.insert(name, value.clone());
        }
    }
}
