//! An open stream to another node: a byte stream that can also carry length-prefixed MessagePack messages.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::task::{Context, Poll};

use rustix::net::sockopt;
use serde::Serialize;
use serde::de::DeserializeOwned;
use shoal_proto::codec;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::TcpStream;
use tokio_rustls::TlsStream;

use crate::limits::{KEEP_ALIVE_INTERVAL, MESSAGE_BYTES_MAX, SILENCE_TIMEOUT};

/// A stream to another node. Raw writes are buffered until they are flushed.
#[derive(Debug)]
pub struct Stream(pub(crate) Box<TlsStream<TcpStream>>);

impl Stream {
    /// Wraps a connection, and makes the kernel end it if the peer vanishes.
    pub(crate) fn new(stream: impl Into<TlsStream<TcpStream>>) -> io::Result<Self> {
        let stream = stream.into();
        let (socket, _) = stream.get_ref();
        sockopt::set_socket_keepalive(socket, true)?;
        sockopt::set_tcp_keepidle(socket, KEEP_ALIVE_INTERVAL)?;
        sockopt::set_tcp_keepintvl(socket, KEEP_ALIVE_INTERVAL)?;
        sockopt::set_tcp_user_timeout(socket, SILENCE_TIMEOUT.as_millis() as u32)?;
        Ok(Self(Box::new(stream)))
    }

    /// Returns the peer's DER certificate, which the handshake verified, if it presented one.
    pub(crate) fn certificate(&self) -> Option<&[u8]> {
        let (_, session) = self.0.get_ref();
        Some(session.peer_certificates()?.first()?)
    }

    /// Returns the address of the other end of the connection.
    ///
    /// # Errors
    /// Fails if the connection is lost.
    pub fn peer_address(&self) -> io::Result<SocketAddr> {
        self.0.get_ref().0.peer_addr()
    }

    /// Sends one message and flushes the stream.
    ///
    /// # Errors
    /// Fails if the message is larger than 4 MiB or the connection is lost.
    pub async fn send<T: Serialize + ?Sized>(&mut self, message: &T) -> io::Result<()> {
        let body = codec::encode(message).map_err(io::Error::other)?;
        check_length(body.len())?;
        self.write_all(&[&(body.len() as u32).to_be_bytes()[..], &body].concat())
            .await?;
        self.flush().await
    }

    /// Receives one message. If the future is dropped, the stream must be dropped too.
    ///
    /// # Errors
    /// Fails if the message is too large or of another type, or the connection is lost.
    pub async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let length = self.read_u32().await.map_err(describe_end)? as usize;
        check_length(length)?;
        let mut body = vec![0; length];
        self.read_exact(&mut body).await.map_err(describe_end)?;
        codec::decode(&body).map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))
    }
}

fn check_length(length: usize) -> io::Result<()> {
    if length > MESSAGE_BYTES_MAX {
        let text = format!("a message of {length} bytes exceeds the limit of {MESSAGE_BYTES_MAX} between nodes");
        return Err(io::Error::new(io::ErrorKind::InvalidData, text));
    }
    Ok(())
}

/// Replaces the TLS library's text for a closed connection, which is addressed to programmers.
fn describe_end(error: io::Error) -> io::Error {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => io::Error::new(error.kind(), "the other node closed the connection"),
        _ => error,
    }
}

impl AsyncRead for Stream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, into).map_err(describe_end)
    }
}

impl AsyncWrite for Stream {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.0).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
