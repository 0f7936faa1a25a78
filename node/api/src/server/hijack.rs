//! Hijacked connections, which carry a process's input in one direction and its output in the other. This module takes
//! the connection over from HTTP and hands it to a [`Session`].
//!
//! A request with an `Upgrade` header gets a 101 response and carries both directions. One without gets a 200 response
//! and carries only output, as a body that ends when the connection closes. In both cases the process is already
//! running when the headers are sent, and its output is held back until the client has read them.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};

use axum::Extension;
use axum::body::Body;
use axum::http::{Request, StatusCode, Version, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, split};
use tokio::time::timeout;
use tokio_util::io::ReaderStream;

use super::app::App;
use super::header_wait::HeaderWait;
use super::session::Session;
use super::stdcopy::{Framed, MULTIPLEXED, RAW};
use super::version::{self, ApiVersion};
use crate::limits::{DISCONNECT_POLL, EXEC_CHUNK_BYTES};
use crate::{ApiError, UpgradedConnection};

/// The connection of a request, before it is handed over to a process.
pub(super) struct Hijack {
    /// `None` if the client did not ask for an upgrade.
    upgrade: Option<OnUpgrade>,
    /// How to wait for the client to read the response headers. `None` sends output at once.
    header_wait: Option<HeaderWait>,
    version: ApiVersion,
}

impl Hijack {
    pub(super) fn of<B>(request: &Request<B>) -> Self {
        let extensions = request.extensions();
        let wants_upgrade = request.headers().contains_key(header::UPGRADE);
        Self {
            upgrade: if wants_upgrade { extensions.get().cloned() } else { None },
            header_wait: extensions.get().copied(),
            version: extensions.get().copied().unwrap_or(version::MAX),
        }
    }

    /// Returns whether the client asked for an upgrade.
    pub(super) fn is_upgrade(&self) -> bool {
        self.upgrade.is_some()
    }

    /// Refuses a request for stdin on a connection that cannot carry it.
    pub(super) fn check_stdin(&self, stdin: bool) -> Result<(), ApiError> {
        if stdin && self.upgrade.is_none() {
            return Err(ApiError::invalid_parameter(
                "attaching stdin needs an upgraded connection: send Connection: Upgrade and Upgrade: tcp",
            ));
        }
        Ok(())
    }

    /// Drops the fixed delay over TCP, for a container that the client has yet to start. No output can be early then.
    pub(super) fn skip_delay(&mut self) {
        if self.header_wait == Some(HeaderWait::Tcp) {
            self.header_wait = None;
        }
    }

    /// Returns the response headers, and runs `session` once they are sent.
    pub(super) fn respond(self, app: &App, session: Session) -> Response {
        let content_type = if session.framed && !self.version.before(42) {
            MULTIPLEXED
        } else {
            RAW
        };
        let content_type = (header::CONTENT_TYPE, content_type);
        let framed = Extension(Framed(session.framed));
        let header_wait = self.header_wait;
        let Some(upgrade) = self.upgrade else {
            // Without an upgrade, the session gets no input, and writes to a pipe that feeds the response's body.
            let (to_client, output) = tokio::io::duplex(EXEC_CHUNK_BYTES);
            app.spawn(session.run(app.clone(), Box::pin(tokio::io::empty()), Box::pin(to_client), None));
            let body = async move {
                // hyper flushes the headers when the body is first pending.
                tokio::task::yield_now().await;
                if let Some(header_wait) = header_wait {
                    header_wait.wait().await;
                }
                ReaderStream::with_capacity(output, EXEC_CHUNK_BYTES)
            };
            let headers = [content_type, (header::CONNECTION, "close")];
            let mut response = (headers, framed, Body::from_stream(body.flatten_stream())).into_response();
            // Turns off chunked encoding, which clients that read the socket itself would take for output.
            *response.version_mut() = Version::HTTP_10;
            return response;
        };
        let shared = app.clone();
        app.spawn(async move {
            let (from_client, to_client) = match upgrade.await {
                Ok(upgraded) => split(TokioIo::new(upgraded)),
                Err(error) => return tracing::debug!(%error, "the client disconnected before the upgrade"),
            };
            session
                .run(shared, Box::pin(from_client), Box::pin(to_client), header_wait)
                .await;
        });
        let headers = [content_type, (header::CONNECTION, "Upgrade"), (header::UPGRADE, "tcp")];
        (StatusCode::SWITCHING_PROTOCOLS, headers, framed).into_response()
    }

    /// Returns a 101 response, and then copies bytes between the client and `server` until both have closed their
    /// writing halves, either fails or disconnects, or the daemon stops.
    pub(super) fn tunnel(self, app: &App, server: Box<dyn UpgradedConnection>) -> Response {
        let copy = async move {
            let upgrade = self.upgrade?;
            let client = upgrade.await.ok()?;
            let (from_client, to_client) = split(TokioIo::new(client));
            let (from_server, to_server) = split(server);
            let is_half_closed = AtomicBool::new(false);
            let copied = tokio::try_join!(
                copy_direction(from_client, to_server, &is_half_closed),
                copy_direction(from_server, to_client, &is_half_closed),
            );
            copied
                .inspect_err(|error| tracing::debug!(%error, "a forwarded connection was aborted"))
                .ok()
        };
        app.spawn(app.shutdown.clone().run_until_cancelled_owned(copy));
        let headers = [
            (header::CONTENT_TYPE, RAW),
            (header::CONNECTION, "Upgrade"),
            (header::UPGRADE, "tcp"),
        ];
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
    }
}

/// Copies one direction of a tunnel until EOF, and then sets `is_half_closed`.
///
/// EOF may be a half-close or a disconnect. Once the other direction has ended, this one therefore probes `to` with an
/// empty write whenever it is idle. That write fails if the peer has disconnected.
async fn copy_direction(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    is_half_closed: &AtomicBool,
) -> io::Result<()> {
    let mut chunk = vec![0; EXEC_CHUNK_BYTES];
    loop {
        match timeout(DISCONNECT_POLL, from.read(&mut chunk)).await {
            Ok(read) => {
                let length = read?;
                if length == 0 {
                    break;
                }
                to.write_all(&chunk[..length]).await?;
                to.flush().await?;
            }
            Err(_) if is_half_closed.load(Ordering::Relaxed) => to.write(&[]).await.map(drop)?,
            Err(_) => {}
        }
    }
    to.shutdown().await?;
    is_half_closed.store(true, Ordering::Relaxed);
    Ok(())
}
