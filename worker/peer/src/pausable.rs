//! A stream whose reader may pause for any length of time, for example because a user's pager has stopped reading.
//!
//! The TCP user timeout of a [`Stream`] cannot tell a closed receive window from a vanished host, so it is turned off.
//! Instead, the caller (the node that opened the stream) probes the other host with new TCP connections.
//!
//! Shutting down the writing half sends only TLS's close_notify, and TCP's FIN means that the stream was dropped.
//! Reading fails if the other end dropped the stream without shutting it down.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::pin::Pin;
use std::sync::{Arc, PoisonError};
use std::task::{Context, Poll};

use rustix::net::{Shutdown, shutdown, sockopt};
use shoal_spawn::boxed;
use tokio::io::{AsyncRead, AsyncWrite, Interest, ReadBuf};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use tokio_rustls::TlsStream;

use crate::Stream;
use crate::limits::{PROBE_INTERVAL, PROBE_TIMEOUT};

/// A byte stream to another node. Writes are buffered until they are flushed.
#[derive(Debug)]
pub struct PausableStream {
    tls: Box<TlsStream<TcpStream>>,
    /// The task that probes the other host, which ends when the stream is dropped. An accepted stream has none.
    probes: JoinSet<()>,
}

impl PausableStream {
    /// Converts a stream that this node opened. It fails within seconds once the other host stops responding.
    ///
    /// # Errors
    /// Fails if the connection is lost or file descriptors have run out.
    pub fn opened(stream: Stream) -> io::Result<Self> {
        let mut stream = Self::new(stream)?;
        let address = stream.socket().peer_addr()?;
        let socket = stream.socket().as_fd().try_clone_to_owned()?;
        stream.probes.spawn(boxed(async move {
            let probe = Probe::shared(address);
            let mut last_response = Instant::now();
            while let Ok(response) =
                timeout_at(last_response + PROBE_TIMEOUT, probe.response_after(last_response)).await
            {
                last_response = response;
            }
            // The host has stopped answering. Shutting the socket down ends the stream's pending reads and writes.
            let _already_closed = shutdown(socket, Shutdown::Both);
        }));
        Ok(stream)
    }

    /// Converts a stream that this node accepted, and moves it to the current runtime.
    ///
    /// The future completes when the caller has dropped its end. Until then it keeps the socket open, because the
    /// kernel soon discards the unsent data of a closed socket.
    ///
    /// # Errors
    /// Fails if file descriptors have run out.
    pub fn accepted(stream: Stream) -> io::Result<(Self, impl Future<Output = ()> + Send)> {
        let mut stream = Self::new(stream)?;
        // A Tokio socket is tied to the runtime that created it, so replace it with a duplicate from this runtime.
        let in_this_runtime = duplicate(stream.socket())?;
        let socket = duplicate(stream.socket())?;
        let (tls_socket, _) = stream.tls.get_mut();
        *tls_socket = in_this_runtime;
        let closed = async move {
            while socket
                .ready(Interest::READABLE)
                .await
                .is_ok_and(|ready| !ready.is_read_closed())
            {
                // Clears the readiness, and leaves the data to the stream's reader.
                let _cleared = socket.try_io(Interest::READABLE, || Err::<(), _>(io::ErrorKind::WouldBlock.into()));
            }
            let _already_closed = shutdown(&socket, Shutdown::Write);
        };
        Ok((stream, closed))
    }

    fn new(stream: Stream) -> io::Result<Self> {
        let stream = Self {
            tls: stream.0,
            probes: JoinSet::new(),
        };
        sockopt::set_tcp_user_timeout(stream.socket(), 0)?;
        Ok(stream)
    }

    pub(crate) fn socket(&self) -> &TcpStream {
        self.tls.get_ref().0
    }
}

fn duplicate(socket: &TcpStream) -> io::Result<TcpStream> {
    TcpStream::from_std(socket.as_fd().try_clone_to_owned()?.into())
}

/// Checks that a host is alive, for all streams to one address.
struct Probe {
    address: SocketAddr,
    /// The stream that holds the lock connects, and the others use its result.
    last_response: Mutex<Option<Instant>>,
}

impl Probe {
    /// Returns the probe for an address, and creates it if no stream uses one. Forgets the probes that are unused.
    fn shared(address: SocketAddr) -> Arc<Self> {
        static PROBES: std::sync::Mutex<BTreeMap<SocketAddr, Arc<Probe>>> = std::sync::Mutex::new(BTreeMap::new());
        let mut probes = PROBES.lock().unwrap_or_else(PoisonError::into_inner);
        probes.retain(|_, probe| Arc::strong_count(probe) > 1);
        Arc::clone(probes.entry(address).or_insert_with(|| {
            Arc::new(Self {
                address,
                last_response: Mutex::default(),
            })
        }))
    }

    /// Returns a time after `previous` at which the host accepted or refused a connection. Its kernel does that even if
    /// its daemon is overloaded.
    async fn response_after(&self, previous: Instant) -> Instant {
        sleep_until(previous + PROBE_INTERVAL).await;
        let mut last_response = self.last_response.lock().await;
        if let Some(time) = last_response.filter(|time| *time > previous) {
            return time;
        }
        while TcpStream::connect(self.address)
            .await
            .is_err_and(|error| error.kind() != io::ErrorKind::ConnectionRefused)
        {
            sleep(PROBE_INTERVAL).await;
        }
        *last_response.insert(Instant::now())
    }
}

impl Drop for PausableStream {
    fn drop(&mut self) {
        // Closing the descriptor sends no FIN while a duplicate is open.
        let _already_closed = shutdown(self.socket(), Shutdown::Write);
    }
}

impl AsyncRead for PausableStream {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_read(context, into)
    }
}

impl AsyncWrite for PausableStream {
    /// An empty write bypasses TLS, which would ignore it. It then fails if the other end has gone, as on a Unix
    /// socket, so the writer can detect that without sending data.
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        if bytes.is_empty() {
            return Pin::new(self.tls.get_mut().0).poll_write(context, bytes);
        }
        Pin::new(&mut self.tls).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.tls).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let (_, session) = self.tls.get_mut();
        session.send_close_notify();
        self.poll_flush(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn streams_to_one_address_share_a_probe() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let [first, second] = [listener.local_addr().unwrap(); 2].map(Probe::shared);
        let previous = Instant::now() - PROBE_INTERVAL;
        let response = first.response_after(previous).await;
        assert!(response > previous);
        assert_eq!(second.response_after(previous).await, response);
    }
}
