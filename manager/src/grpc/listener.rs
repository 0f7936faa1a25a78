//! Accepts TCP connections, performs the TLS handshake and identifies the caller.
//!
//! Each handshake runs in its own task with a timeout, and concurrency is limited, so no caller can block others. The
//! handshake verifies the certificate against the swarm's root CA. The caller's identity is read from it once per
//! connection.

use std::future::poll_fn;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use rustls::ServerConfig;
use rustls::server::NoServerSessionStorage;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{Semaphore, mpsc};
use tokio::time::timeout;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::{CancellationToken, PollSemaphore};
use tonic::transport::server::Connected;

use super::auth::Caller;
use super::log_dedup::RejectionLog;
use crate::config::ManagerConfig;
use crate::limits::{ACCEPT_QUEUE, ACCEPT_RETRY, HANDSHAKE_TIMEOUT, HANDSHAKES_COMPUTED, HANDSHAKES_MAX};
use crate::tls::{OtherProtocol, SwarmClock};

/// Accepts connections for as long as it runs.
#[derive(Debug)]
pub(crate) struct Listener {
    listener: TcpListener,
    tls: Arc<ServerConfig>,
    other_protocol: Option<OtherProtocol>,
    clock: SwarmClock,
    rejections: Arc<RejectionLog>,
    /// The runtime that serves connections from managers.
    peers: Handle,
    accepted: Queues,
    stop: CancellationToken,
}

/// A queue of accepted connections.
pub(super) type Accepted = mpsc::Receiver<io::Result<Connection>>;

/// Accepted connections, split by the caller's role.
#[derive(Debug)]
pub(super) struct Connections {
    /// Callers with a manager certificate.
    pub(super) managers: Accepted,
    /// Workers, and callers that have no certificate yet.
    pub(super) others: Accepted,
}

/// The sending ends of [`Connections`].
#[derive(Debug, Clone)]
struct Queues {
    managers: mpsc::Sender<io::Result<Connection>>,
    others: mpsc::Sender<io::Result<Connection>>,
}

/// A TLS connection and its caller.
pub(crate) struct Connection {
    stream: TlsStream<TcpStream>,
    caller: Caller,
}

impl Listener {
    /// Creates a listener on a bound socket, and the queues that receive its connections until `stop` is cancelled.
    pub(crate) fn new(
        listener: TcpListener,
        config: &ManagerConfig,
        rejections: Arc<RejectionLog>,
        peers: Handle,
        stop: CancellationToken,
    ) -> (Self, Connections) {
        let mut tls = ServerConfig::clone(&config.tls.server);
        tls.alpn_protocols = vec![b"h2".to_vec()];
        let other_protocol = config.other_protocol.clone();
        if let Some(other) = &other_protocol {
            tls.alpn_protocols.push(other.alpn.to_vec());
        }
        // Disable resumption: a resumed session would keep its original certificate, whose role may be stale.
        tls.session_storage = Arc::new(NoServerSessionStorage {});
        tls.send_tls13_tickets = 0;
        let (managers, manager_queue) = mpsc::channel(ACCEPT_QUEUE);
        let (others, other_queue) = mpsc::channel(ACCEPT_QUEUE);
        let listener = Self {
            listener,
            tls: Arc::new(tls),
            other_protocol,
            clock: config.tls.clock.clone(),
            rejections,
            peers,
            accepted: Queues { managers, others },
            stop,
        };
        let connections = Connections {
            managers: manager_queue,
            others: other_queue,
        };
        (listener, connections)
    }

    pub(crate) async fn run(self) {
        let handshakes = Arc::new(Semaphore::new(HANDSHAKES_MAX));
        let cpu_permits = Arc::new(Semaphore::new(HANDSHAKES_COMPUTED));
        let stop = self.stop.clone();
        let accept = async {
            loop {
                // The semaphore is never closed, so this cannot fail.
                let Ok(permit) = Arc::clone(&handshakes).acquire_owned().await else {
                    return;
                };
                let (stream, remote) = match self.listener.accept().await {
                    Ok(accepted) => accepted,
                    Err(error) => {
                        // The client disconnected or file descriptors ran out; both are transient.
                        tracing::warn!(
                            error = &error as &dyn std::error::Error,
                            "failed to accept a connection"
                        );
                        tokio::time::sleep(ACCEPT_RETRY).await;
                        continue;
                    }
                };
                let handshake = Handshake {
                    acceptor: TlsAcceptor::from(Arc::clone(&self.tls)),
                    other_protocol: self.other_protocol.clone(),
                    clock: self.clock.clone(),
                    cpu_permits: Arc::clone(&cpu_permits),
                    remote,
                    rejections: Arc::clone(&self.rejections),
                    peers: self.peers.clone(),
                    accepted: self.accepted.clone(),
                };
                shoal_spawn::spawn(async move {
                    handshake.run(stream).await;
                    drop(permit);
                });
            }
        };
        tokio::select! {
            () = stop.cancelled() => {}
            () = accept => {}
        }
    }
}

/// The TLS handshake of one accepted connection.
struct Handshake {
    acceptor: TlsAcceptor,
    other_protocol: Option<OtherProtocol>,
    clock: SwarmClock,
    /// Limits how many handshakes compute at once.
    cpu_permits: Arc<Semaphore>,
    remote: SocketAddr,
    rejections: Arc<RejectionLog>,
    peers: Handle,
    accepted: Queues,
}

impl Handshake {
    async fn run(self, stream: TcpStream) {
        let ip = self.remote.ip();
        let Ok(accepted) = timeout(HANDSHAKE_TIMEOUT, self.accept_tls(stream)).await else {
            return self.reject(ip, "the TLS handshake timed out");
        };
        let connection = match accepted {
            Ok(Some(connection)) => connection,
            Ok(None) => return,
            Err(error) => return self.reject(ip, &error.to_string()),
        };
        let Queues { managers, others } = &self.accepted;
        let queue = if connection.caller.is_manager() {
            managers
        } else {
            others
        };
        // Fails only if the server has stopped, and then the connection is not needed.
        let _ = queue.send(Ok(connection)).await;
    }

    /// Performs the handshake and identifies the caller. Returns `None` if the client closed the connection without
    /// sending anything, as a port probe does, or if it chose the [`OtherProtocol`], which has then taken the
    /// connection.
    async fn accept_tls(&self, stream: TcpStream) -> io::Result<Option<Connection>> {
        if stream.peek(&mut [0]).await? == 0 {
            return Ok(None);
        }
        stream.set_nodelay(true)?;
        let mut accepting = std::pin::pin!(self.acceptor.accept(stream));
        let mut cpu_permits = PollSemaphore::new(Arc::clone(&self.cpu_permits));
        // Hold a permit only while computing, not while waiting for the client.
        let stream = poll_fn(|context| {
            let _permit = ready!(cpu_permits.poll_acquire(context));
            accepting.as_mut().poll(context)
        });
        let stream = stream.await?;
        let (_, session) = stream.get_ref();
        if let Some(other) = &self.other_protocol
            && session.alpn_protocol() == Some(other.alpn)
        {
            (other.accept)(stream);
            return Ok(None);
        }
        let certificates = session.peer_certificates().unwrap_or_default();
        let caller = Caller::new(self.remote, certificates.first().map(AsRef::as_ref), self.clock.now());
        let mut connection = Connection { stream, caller };
        if caller.is_manager() {
            connection.move_to(&self.peers)?;
        }
        Ok(Some(connection))
    }

    fn reject(&self, ip: IpAddr, reason: &str) {
        self.rejections.log(ip, reason, "rejected a connection");
    }
}

impl Connection {
    /// Registers the socket with another runtime's I/O driver, because this runtime's threads may be busy with workers.
    fn move_to(&mut self, runtime: &Handle) -> io::Result<()> {
        let (stream, _) = self.stream.get_mut();
        let socket = std::net::TcpStream::from(stream.as_fd().try_clone_to_owned()?);
        let _entered = runtime.enter();
        *stream = TcpStream::from_std(socket)?;
        Ok(())
    }
}

impl Connected for Connection {
    type ConnectInfo = Caller;

    fn connect_info(&self) -> Caller {
        self.caller
    }
}

impl AsyncRead for Connection {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_read(context, into)
    }
}

impl AsyncWrite for Connection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}
