//! The tasks behind one port of a service, their load, and the connections to them.
//!
//! A connection carries one request at a time, also with HTTP/2. Slow clients would otherwise use up its window or the
//! task's limit on streams, and so block the others.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use hyper::body::Incoming;
use hyper::client::conn::{TrySendError, http1, http2};
use hyper::{Request, Response};
use hyper_util::rt::{TokioExecutor, TokioIo};
use ring::digest::{SHA256, digest};
use rustix::net::sockopt;
use rustls::CertificateError;
use shoal_proto::model::{ConnectFault, TaskId};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio::task::AbortHandle;
use tokio::time::{sleep, timeout};

use crate::body::Body;
use crate::limits::{
    HEADER_BYTES_MAX, HOLD_TIME, KEEPALIVE_TIME, PENALTY_TIME, POOL_SIZE, PROBE_TIME, RESPONSE_HEADERS_MAX,
    STREAM_WINDOW, TASK_HANDSHAKE_TIME, THREADS_MAX,
};
use crate::lock;
use crate::stats::Counters;
use crate::task_tls::Trust;

/// The backends behind one port of a service, sorted by task ID.
#[derive(Debug, Default)]
pub(crate) struct Upstream {
    pub(crate) backends: ArcSwap<Vec<Arc<Backend>>>,
    /// `None` means plain HTTP.
    pub(crate) trust: Option<Arc<Trust>>,
    /// Rotates the backend that wins a tie.
    turn: AtomicUsize,
    /// While the upstream has no backends: those that it had last.
    leaving: Mutex<Vec<Arc<Backend>>>,
    pub(crate) changed: Notify,
}

impl Upstream {
    pub(crate) fn new(trust: Option<Arc<Trust>>) -> Arc<Self> {
        Arc::new(Self {
            trust,
            ..Self::default()
        })
    }

    /// Replaces the backends, and returns those that were removed. `backends` must be sorted by task ID.
    pub(crate) fn set(&self, backends: Vec<Arc<Backend>>) -> Vec<Arc<Backend>> {
        let mut removed = Vec::clone(&self.backends.load());
        removed.retain(|old| {
            backends
                .binary_search_by_key(&old.task, |backend| backend.task)
                .is_err()
        });
        for backend in &removed {
            *lock(&backend.left_at) = Some(Instant::now());
        }
        if !backends.is_empty() {
            lock(&self.leaving).clear();
        } else if !removed.is_empty() {
            lock(&self.leaving).clone_from(&removed);
        }
        self.backends.store(Arc::new(backends));
        self.changed.notify_waiters();
        removed
    }

    /// Returns until when requests should wait for a replacement of the last task: `HOLD_TIME` after that task was
    /// removed and finished its requests. Returns `None` if the upstream has tasks, or never had any.
    pub(crate) fn expects_task_until(&self) -> Option<Instant> {
        let left_at = |backend: &Arc<Backend>| {
            if backend.requests.load(Relaxed) > 0 {
                Some(Instant::now())
            } else {
                *lock(&backend.left_at)
            }
        };
        lock(&self.leaving)
            .iter()
            .filter_map(left_at)
            .max()
            .map(|at| at + HOLD_TIME)
    }

    pub(crate) fn has_session(&self, session: &str) -> bool {
        self.backends.load().iter().any(|backend| backend.session == session)
    }

    pub(crate) fn is_busy(&self) -> bool {
        self.backends.load().iter().any(|backend| backend.load() > 0)
    }

    /// Picks a task, or returns `None` if there is none. In order of importance, it prefers a task that is not in
    /// `tried`, belongs to the sticky session, has not just failed, and has the fewest open requests. A session thus
    /// stays with a task that has failed another request. Ties are broken round-robin.
    pub(crate) fn pick(&self, session: Option<&str>, tried: &[TaskId], thread: usize) -> Option<Lease> {
        let backends = self.backends.load();
        let turn = self.turn.fetch_add(1, Relaxed);
        if backends.is_empty() {
            return None;
        }
        // The first backend of the lowest rank wins, so start the search at another one each time.
        let (before_start, from_start) = backends.split_at(turn % backends.len());
        // The lowest rank wins, and `false` sorts before `true`.
        let rank = |backend: &&Arc<Backend>| {
            (
                tried.contains(&backend.task),
                session != Some(&backend.session),
                backend.has_failed.load(Relaxed),
                backend.load(),
            )
        };
        let backend = Arc::clone(from_start.iter().chain(before_start).min_by_key(rank)?);
        backend.requests.fetch_add(1, Relaxed);
        Some(Lease {
            backend,
            thread,
            sender: None,
        })
    }
}

/// One port of one task, with the connections to it.
#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) task: TaskId,
    pub(crate) address: SocketAddr,
    /// The value of its sticky cookie.
    pub(crate) session: String,
    pub(crate) counters: Arc<Counters>,
    pub(crate) requests: AtomicUsize,
    /// The open WebSockets and other upgraded connections.
    pub(crate) tunnels: AtomicUsize,
    /// Set for `PENALTY_TIME` after a failed attempt.
    has_failed: AtomicBool,
    is_removed: AtomicBool,
    /// When it was removed or, if that was later, when a request to it last ended.
    left_at: Mutex<Option<Instant>>,
    /// The idle connections of each thread.
    pools: [Mutex<Vec<IdleConnection>>; THREADS_MAX],
    /// The Tokio tasks that run its connections.
    drivers: Mutex<Vec<AbortHandle>>,
}

#[derive(Debug)]
struct IdleConnection {
    sender: Sender,
    last_used: Instant,
}

#[derive(Debug)]
enum Sender {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

impl Sender {
    fn is_closed(&self) -> bool {
        match self {
            Self::Http1(sender) => sender.is_closed(),
            Self::Http2(sender) => sender.is_closed(),
        }
    }
}

/// Returns a short hash of a name, for use in cookies. It is the same on every node, and does not show the name.
pub(crate) fn opaque(text: &str) -> String {
    digest(&SHA256, text.as_bytes()).as_ref()[..6]
        .iter()
        .map(|byte| format!("{byte:02x}"))
        .collect()
}

impl Backend {
    pub(crate) fn new(task: TaskId, address: SocketAddr, counters: Arc<Counters>) -> Arc<Self> {
        Arc::new(Self {
            task,
            address,
            session: opaque(&task.to_string()),
            counters,
            requests: 0.into(),
            tunnels: 0.into(),
            has_failed: false.into(),
            is_removed: false.into(),
            left_at: Mutex::default(),
            pools: Default::default(),
            drivers: Mutex::default(),
        })
    }

    /// Returns the number of open requests and tunnels.
    fn load(&self) -> usize {
        self.requests.load(Relaxed) + self.tunnels.load(Relaxed)
    }

    /// Closes the pooled connections that have been unused for `age`.
    pub(crate) fn close_idle(&self, age: Duration) {
        for pool in &self.pools {
            lock(pool).retain(|idle| idle.last_used.elapsed() < age);
        }
        lock(&self.drivers).retain(|driver| !driver.is_finished());
    }

    /// Takes the backend out of service. Open requests go on, unless the task's host is cut off. They then fail at
    /// once, so that they can be retried.
    pub(crate) fn retire(self: Arc<Self>) {
        self.is_removed.store(true, Relaxed);
        self.close_idle(Duration::ZERO);
        shoal_spawn::spawn(async move {
            // Short requests end within this time, and then no probe is needed.
            sleep(PROBE_TIME / 10).await;
            if self.load() == 0 {
                return;
            }
            let is_host_reachable = match timeout(PROBE_TIME, TcpStream::connect(self.address)).await {
                Ok(Ok(_)) => true,
                Ok(Err(error)) => error.kind() == io::ErrorKind::ConnectionRefused,
                Err(_elapsed) => false,
            };
            if !is_host_reachable {
                for driver in lock(&self.drivers).iter() {
                    driver.abort();
                }
            }
        });
    }

    /// Makes the backend the last choice for a while.
    pub(crate) fn penalize(self: &Arc<Self>) {
        let is_penalized = self.has_failed.swap(true, Relaxed);
        if !is_penalized {
            let backend = Arc::clone(self);
            shoal_spawn::spawn(async move {
                sleep(PENALTY_TIME).await;
                backend.has_failed.store(false, Relaxed);
            });
        }
    }

    /// Runs a connection in the background, until it ends or the backend is found to be cut off.
    pub(crate) fn drive(&self, connection: impl Future + Send + 'static) {
        let mut drivers = lock(&self.drivers);
        // Forget the finished connections only when the list would have to grow, which keeps the average cost constant.
        if drivers.len() == drivers.capacity() {
            drivers.retain(|driver| !driver.is_finished());
        }
        let driver = shoal_spawn::spawn(async {
            drop(connection.await);
        });
        drivers.push(driver.abort_handle());
    }
}

/// One request's use of a backend. Dropping it returns the connection to the pool.
#[derive(Debug)]
pub(crate) struct Lease {
    pub(crate) backend: Arc<Backend>,
    thread: usize,
    sender: Option<Sender>,
}

/// A connection that is ready for a request.
#[derive(Debug)]
pub(crate) struct Connection(Sender);

impl Lease {
    /// Takes the newest idle connection of the protocol. An HTTP/1 connection must have been in use since `since`.
    pub(crate) fn reuse(&self, is_http2: bool, since: Option<Instant>) -> Option<Connection> {
        let mut pool = lock(&self.backend.pools[self.thread]);
        for index in (0..pool.len()).rev() {
            let idle = &pool[index];
            if idle.sender.is_closed() {
                pool.remove(index);
                continue;
            }
            let is_usable = match &idle.sender {
                Sender::Http1(sender) => {
                    !is_http2 && sender.is_ready() && since.is_none_or(|since| idle.last_used >= since)
                }
                Sender::Http2(_) => is_http2,
            };
            if is_usable {
                return Some(Connection(pool.remove(index).sender));
            }
        }
        None
    }

    /// Opens a new connection, with TLS if `trust` is set. `limit` is the timeout of the TCP connect alone.
    pub(crate) async fn connect(
        &self,
        trust: Option<&Trust>,
        is_http2: bool,
        limit: Duration,
    ) -> io::Result<Connection> {
        let stream = timeout(limit, TcpStream::connect(self.backend.address)).await??;
        tune(&stream)?;
        let Some(trust) = trust else {
            return self.handshake(stream, is_http2).await;
        };
        let secured = Box::pin(trust.connect(stream, self.backend.address, is_http2));
        let tls_stream = timeout(TASK_HANDSHAKE_TIME, secured).await??;
        self.handshake(tls_stream, is_http2).await
    }

    async fn handshake(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        is_http2: bool,
    ) -> io::Result<Connection> {
        if is_http2 {
            let (sender, connection) = http2::Builder::new(TokioExecutor::new())
                .initial_stream_window_size(STREAM_WINDOW)
                .max_header_list_size(HEADER_BYTES_MAX as u32)
                .handshake(TokioIo::new(stream))
                .await
                .map_err(io::Error::other)?;
            self.backend.drive(connection);
            return Ok(Connection(Sender::Http2(sender)));
        }
        let (sender, connection) = http1::Builder::new()
            .title_case_headers(true)
            .max_headers(RESPONSE_HEADERS_MAX)
            .handshake(TokioIo::new(stream))
            .await
            .map_err(io::Error::other)?;
        self.backend.drive(connection.with_upgrades());
        Ok(Connection(Sender::Http1(sender)))
    }

    #[expect(
        clippy::result_large_err,
        reason = "hyper's error returns the request, so that it can be retried"
    )]
    pub(crate) async fn send(
        &mut self,
        connection: Connection,
        request: Request<Body>,
    ) -> Result<Response<Incoming>, TrySendError<Request<Body>>> {
        match self.sender.insert(connection.0) {
            Sender::Http1(sender) => sender.try_send_request(request).await,
            Sender::Http2(sender) => sender.try_send_request(request).await,
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        // It is safe to pool an HTTP/1 connection whose response was abandoned: hyper closes it, so it is never reused.
        if let Some(sender) = self.sender.take() {
            let mut pool = lock(&self.backend.pools[self.thread]);
            if pool.len() < POOL_SIZE && !self.backend.is_removed.load(Relaxed) {
                pool.push(IdleConnection {
                    sender,
                    last_used: Instant::now(),
                });
            }
        }
        if self.backend.is_removed.load(Relaxed) {
            *lock(&self.backend.left_at) = Some(Instant::now());
        }
        self.backend.requests.fetch_sub(1, Relaxed);
    }
}

/// Sets `TCP_NODELAY` and keepalive. Accepted connections inherit these options from their listener.
pub(crate) fn tune(socket: impl std::os::fd::AsFd) -> io::Result<()> {
    sockopt::set_tcp_nodelay(&socket, true)?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_TIME)?;
    Ok(sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_TIME / 6)?)
}

/// Classifies an error of [`Lease::connect`]. Returns `None` if it tells nothing about the task, as a timeout does.
pub(crate) fn connect_fault(error: &io::Error) -> Option<ConnectFault> {
    if error.kind() == io::ErrorKind::ConnectionRefused {
        return Some(ConnectFault::Refused);
    }
    let rustls::Error::InvalidCertificate(defect) = error.get_ref()?.downcast_ref()? else {
        return Some(ConnectFault::Handshake);
    };
    match defect {
        CertificateError::Expired | CertificateError::ExpiredContext { .. } => Some(ConnectFault::ExpiredCertificate),
        _ => Some(ConnectFault::UntrustedCertificate),
    }
}
