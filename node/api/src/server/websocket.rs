//! Carries a [`Session`] over a WebSocket. Output is sent in binary messages without stdcopy frames, and input is taken
//! from binary and text messages.
//!
//! Browsers let any page open a WebSocket to any host, so a request from another origin is refused.

use axum::body::Body;
use axum::http::{HeaderMap, Request, header};
use axum::response::Response;
use futures_util::{SinkExt as _, StreamExt as _};
use hyper::upgrade::{OnUpgrade, Upgraded};
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncWriteExt as _, DuplexStream};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::handshake::server::create_response_with_body;
use tokio_tungstenite::tungstenite::protocol::{Role, WebSocketConfig};
use tokio_util::io::ReaderStream;

use super::app::App;
use super::session::Session;
use crate::ApiError;
use crate::limits::{EXEC_CHUNK_BYTES, HIJACK_LINGER, WEBSOCKET_MESSAGE_BYTES_MAX};

/// A valid WebSocket handshake that has not been answered yet.
pub(super) struct WebSocket {
    upgrade: OnUpgrade,
    response: Response,
}

impl WebSocket {
    pub(super) fn accept(mut request: Request<()>) -> Result<Self, ApiError> {
        check_origin(request.headers())?;
        let response = create_response_with_body(&request, Body::empty)
            .map_err(|error| ApiError::invalid_parameter(format!("invalid WebSocket handshake: {error}")))?;
        Ok(Self {
            upgrade: hyper::upgrade::on(&mut request),
            response,
        })
    }

    /// Returns the response headers, and runs `session` once they are sent.
    pub(super) fn respond(self, app: &App, session: Session) -> Response {
        let upgrade = self.upgrade;
        let shared = app.clone();
        app.spawn(async move {
            let upgraded = match upgrade.await {
                Ok(upgraded) => upgraded,
                Err(error) => return tracing::debug!(%error, "the client disconnected before the upgrade"),
            };
            // The session reads and writes bytes on an in-memory pipe, and `relay` converts them to and from messages.
            let (relay_end, session_end) = tokio::io::duplex(EXEC_CHUNK_BYTES);
            let (from_client, to_client) = tokio::io::split(session_end);
            let session = Session {
                framed: false,
                ..session
            };
            let run = session.run(shared, Box::pin(from_client), Box::pin(to_client), None);
            tokio::join!(run, relay(upgraded, relay_end));
        });
        self.response
    }
}

/// Converts between messages and bytes until either side closes.
async fn relay(connection: Upgraded, session: DuplexStream) {
    let limit = Some(WEBSOCKET_MESSAGE_BYTES_MAX);
    let config = WebSocketConfig::default().max_message_size(limit).max_frame_size(limit);
    let socket = WebSocketStream::from_raw_socket(TokioIo::new(connection), Role::Server, Some(config)).await;
    let (mut to_client, mut from_client) = socket.split();
    let (output, mut input) = tokio::io::split(session);
    let receive = async {
        while let Some(Ok(message)) = from_client.next().await {
            if !message.is_binary() && !message.is_text() {
                continue;
            }
            if input.write_all(&message.into_data()).await.is_err() {
                break;
            }
        }
    };
    let send = async {
        let mut chunks = ReaderStream::with_capacity(output, EXEC_CHUNK_BYTES);
        while let Some(Ok(chunk)) = chunks.next().await {
            if to_client.send(Message::Binary(chunk)).await.is_err() {
                return;
            }
        }
        // Give the client time to answer the close message. Its answer ends `receive`, and with it this wait.
        if to_client.close().await.is_ok() {
            tokio::time::sleep(HIJACK_LINGER).await;
        }
    };
    tokio::select! {
        () = receive => {}
        () = send => {}
    }
}

/// Refuses a request whose `Origin` is not the daemon itself. Browsers always send that header, and a page cannot forge
/// it. Other clients leave it out or name the daemon.
fn check_origin(headers: &HeaderMap) -> Result<(), ApiError> {
    let Some(origin) = headers.get(header::ORIGIN) else {
        return Ok(());
    };
    let authority = origin
        .to_str()
        .ok()
        .and_then(|origin| origin.split_once("://"))
        .map(|(_, authority)| authority);
    match authority.zip(headers.get(header::HOST)) {
        Some((authority, host)) if host.as_bytes().eq_ignore_ascii_case(authority.as_bytes()) => Ok(()),
        _ => Err(ApiError::forbidden(format!(
            "cross-origin WebSocket request from {origin:?} refused: the Origin header must match the Host header"
        ))),
    }
}
