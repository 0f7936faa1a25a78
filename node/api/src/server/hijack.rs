//! Hijacked connections, which carry a process's input in one direction and its output in the other. Output is sent in
//! stdcopy frames unless there is a terminal. This module owns the connection until the process has exited and its exit
//! code is available.
//!
//! A request with an `Upgrade` header gets a 101 response and carries both directions. One without gets a 200 response
//! and carries only output, as a body that ends when the connection closes. In both cases the process is already
//! running when the headers are sent, and its output is held back until the client has read them.

use std::io;

use axum::body::Body;
use axum::extract::FromRequestParts;
use axum::http::request::Parts;
use axum::http::{StatusCode, Version, header};
use axum::response::{IntoResponse as _, Response};
use futures_util::FutureExt as _;
use hyper::upgrade::OnUpgrade;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::io::ReaderStream;

use super::app::App;
use super::header_wait::HeaderWait;
use super::stdcopy::{FrameStream, MULTIPLEXED, RAW, frame};
use super::version::{self, ApiVersion};
use crate::error::ApiError;
use crate::limits::{EXEC_CHUNK_BYTES, HIJACK_LINGER};
use crate::process::{ByteReader, ByteWriter, ExecOutput, ExecStreams};

/// The connection of a request, before it is handed over to a process.
pub(super) struct Hijack {
    upgrade: Option<OnUpgrade>,
    header_wait: Option<HeaderWait>,
    version: ApiVersion,
}

impl<S: Sync> FromRequestParts<S> for Hijack {
    type Rejection = std::convert::Infallible;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, Self::Rejection> {
        Ok(Self {
            upgrade: parts.extensions.remove::<OnUpgrade>().filter(|_| parts.headers.contains_key(header::UPGRADE)),
            header_wait: parts.extensions.remove(),
            version: parts.extensions.remove().unwrap_or(version::MAX),
        })
    }
}

impl Hijack {
    /// Refuses a request for stdin on a connection that cannot carry it.
    pub(super) fn check_stdin(&self, stdin: bool) -> Result<(), ApiError> {
        if stdin && self.upgrade.is_none() {
            return Err(ApiError::invalid_parameter(
                "attaching stdin needs an upgraded connection: send Connection: Upgrade and Upgrade: tcp",
            ));
        }
        Ok(())
    }

    /// Drops the fixed delay over TCP, for a container that the client has yet to start. No output can be early then,
    /// and a burst during the delay could overflow the container's output queue.
    pub(super) fn skip_delay(&mut self) {
        self.header_wait.take_if(|wait| *wait == HeaderWait::Tcp);
    }

    /// Returns the response headers, and connects the client to `streams` once they are sent. With `tty`, the output
    /// has no frames.
    pub(super) fn respond(self, app: &App, streams: ExecStreams, tty: bool) -> Response {
        let content_type = (header::CONTENT_TYPE, if tty || self.version.before(42) { RAW } else { MULTIPLEXED });
        let header_wait = self.header_wait;
        let headers_read = async move {
            if let Some(header_wait) = header_wait {
                header_wait.wait().await;
            }
        };
        let Some(upgrade) = self.upgrade else {
            let (to_client, output) = tokio::io::duplex(EXEC_CHUNK_BYTES);
            let to_client = Output { to_client: Box::pin(to_client), framed: !tty };
            app.spawn(connect(streams, Box::pin(tokio::io::empty()), to_client, async {}));
            let body = async move {
                // hyper flushes the headers when the body is first pending.
                tokio::task::yield_now().await;
                headers_read.await;
                ReaderStream::with_capacity(output, EXEC_CHUNK_BYTES)
            };
            let headers = [content_type, (header::CONNECTION, "close")];
            let mut response = (headers, Body::from_stream(body.flatten_stream())).into_response();
            // Turns off chunked encoding, which clients that read the socket itself would take for output.
            *response.version_mut() = Version::HTTP_10;
            return response;
        };
        app.spawn(async move {
            let (from_client, to_client) = match upgrade.await {
                Ok(upgraded) => tokio::io::split(TokioIo::new(upgraded)),
                Err(error) => return tracing::debug!(%error, "the client disconnected before the upgrade"),
            };
            let to_client = Output { to_client: Box::pin(to_client), framed: !tty };
            connect(streams, Box::pin(from_client), to_client, headers_read).await;
        });
        let headers = [content_type, (header::CONNECTION, "Upgrade"), (header::UPGRADE, "tcp")];
        (StatusCode::SWITCHING_PROTOCOLS, headers).into_response()
    }
}

/// Copies bytes in both directions until the process's output ends and its exit code is known. EOF from the client
/// closes only the process's stdin; its output continues. Output starts when `headers_read` completes.
async fn connect(
    streams: ExecStreams,
    from_client: ByteReader,
    mut output: Output,
    headers_read: impl Future<Output = ()>,
) {
    let mut input = Input { from_client, stdin: streams.stdin };
    let copy_output = async {
        headers_read.await;
        match streams.output {
            ExecOutput::Terminal(terminal) => output.copy_one(terminal).await?,
            ExecOutput::Pipes { stdout, stderr } => output.copy_two(stdout, stderr).await?,
        }
        streams.finished.await;
        io::Result::Ok(())
    };
    let ended = tokio::select! {
        ended = copy_output => ended,
        never = input.copy() => match never {},
    };
    match ended {
        Ok(()) => hang_up(output, input.from_client, input.stdin).await,
        Err(error) => tracing::debug!(%error, "the client disconnected from the exec"),
    }
}

/// Sends EOF to the client, then drains its input. Closing a socket with unread bytes would lose the end of the output.
async fn hang_up(mut output: Output, mut from_client: ByteReader, stdin: Option<ByteWriter>) {
    drop(stdin);
    if let Err(error) = output.to_client.shutdown().await {
        return tracing::debug!(%error, "the client disconnected before the exec finished");
    }
    let mut sink = tokio::io::sink();
    let rest = tokio::io::copy(&mut from_client, &mut sink);
    if tokio::time::timeout(HIJACK_LINGER, rest).await.is_err() {
        tracing::debug!("closing the connection: the client kept sending after the exec finished");
    }
}

struct Input {
    from_client: ByteReader,
    stdin: Option<ByteWriter>,
}

impl Input {
    /// Copies the client's input to the process. Never returns, because the output side decides when the session ends.
    async fn copy(&mut self) -> std::convert::Infallible {
        let mut chunk = vec![0; EXEC_CHUNK_BYTES];
        loop {
            let read = self.from_client.read(&mut chunk).await.unwrap_or(0);
            if read == 0 {
                break;
            }
            let Some(stdin) = &mut self.stdin else { continue };
            let written = match stdin.write_all(&chunk[..read]).await {
                Ok(()) => stdin.flush().await,
                failed => failed,
            };
            if let Err(error) = written {
                tracing::debug!(%error, "the process stopped accepting input");
                self.stdin = None;
            }
        }
        if let Some(mut stdin) = self.stdin.take()
            && let Err(error) = stdin.shutdown().await
        {
            tracing::debug!(%error, "failed to close the process's stdin");
        }
        std::future::pending().await
    }
}

struct Output {
    to_client: ByteWriter,
    framed: bool,
}

impl Output {
    async fn copy_one(&mut self, mut terminal: ByteReader) -> io::Result<()> {
        let mut chunk = vec![0; EXEC_CHUNK_BYTES];
        loop {
            match read(&mut terminal, &mut chunk).await {
                0 => return Ok(()),
                length => self.send(FrameStream::Stdout, &chunk[..length]).await?,
            }
        }
    }

    /// Forwards both streams in the order in which data arrives.
    async fn copy_two(&mut self, mut stdout: Option<ByteReader>, mut stderr: Option<ByteReader>) -> io::Result<()> {
        let mut out_chunk = vec![0; EXEC_CHUNK_BYTES];
        let mut err_chunk = vec![0; EXEC_CHUNK_BYTES];
        while stdout.is_some() || stderr.is_some() {
            tokio::select! {
                length = read_some(&mut stdout, &mut out_chunk) => match length {
                    0 => stdout = None,
                    length => self.send(FrameStream::Stdout, &out_chunk[..length]).await?,
                },
                length = read_some(&mut stderr, &mut err_chunk) => match length {
                    0 => stderr = None,
                    length => self.send(FrameStream::Stderr, &err_chunk[..length]).await?,
                },
            }
        }
        Ok(())
    }

    async fn send(&mut self, stream: FrameStream, bytes: &[u8]) -> io::Result<()> {
        if self.framed {
            self.to_client.write_all(&frame(stream, bytes)).await?;
        } else {
            self.to_client.write_all(bytes).await?;
        }
        self.to_client.flush().await
    }
}

/// Reads from a stream, or waits forever if it is already closed.
async fn read_some(reader: &mut Option<ByteReader>, chunk: &mut [u8]) -> usize {
    match reader {
        Some(reader) => read(reader, chunk).await,
        None => std::future::pending().await,
    }
}

/// Treats a read error as EOF, because a terminal returns EIO once its process has exited.
async fn read(reader: &mut ByteReader, chunk: &mut [u8]) -> usize {
    match reader.read(chunk).await {
        Ok(length) => length,
        Err(error) => {
            tracing::debug!(%error, "the process's output ended with an error");
            0
        }
    }
}
