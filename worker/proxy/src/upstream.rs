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
use shoal_proto::model::TaskId;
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

#[derive(Debug, Default)]
pub(crate) struct Upstream {
    pub(crate) backends: ArcSwap<Vec<Arc<Backend>>>,
    /// `None` means plain HTTP.
    pub(crate) trust: Option<Arc<Trust>>,
    turn: AtomicUsize,
    /// While it has no backends, the last ones.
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

    /// Replaces the backends, and returns those that were removed.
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

    /// Returns until when a replacement for the last task may be about to start.
    pub(crate) fn expects_task_until(&self) -> Option<Instant> {
        let left_at = |it: &Arc<Backend>| {
            if it.requests.load(Relaxed) > 0 {
                Some(Instant::now())
            } else {
                *lock(&it.left_at)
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
        self.backends
            .load()
            .iter()
            .any(|backend| backend.requests.load(Relaxed) + backend.tunnels.load(Relaxed) > 0)
    }

    /// Picks the task of the sticky session, or else the one with the fewest open requests. Ties go round.
    pub(crate) fn pick(&self, session: Option<&str>, tried: &[TaskId], thread: usize) -> Option<Lease> {
        let backends = self.backends.load();
        let (before, after) = backends.split_at(self.turn.fetch_add(1, Relaxed).checked_rem(backends.len())?);
        let rank = |it: &&Arc<Backend>| {
            (
                tried.contains(&it.task),
                session != Some(&it.session),
                it.has_failed.load(Relaxed),
                it.requests.load(Relaxed) + it.tunnels.load(Relaxed),
            )
        };
        let backend = Arc::clone(after.iter().chain(before).min_by_key(rank)?);
        backend.requests.fetch_add(1, Relaxed);
        Some(Lease {
            backend,
            thread,
            sender: None,
        })
    }
}

#[derive(Debug)]
pub(crate) struct Backend {
    pub(crate) task: TaskId,
    pub(crate) address: SocketAddr,
    /// The value of its sticky cookie.
    pub(crate) session: String,
    pub(crate) counters: Arc<Counters>,
    pub(crate) requests: AtomicUsize,
    pub(crate) tunnels: AtomicUsize,
    has_failed: AtomicBool,
    is_removed: AtomicBool,
    /// When it was removed or, if that was later, when a request to it last ended.
    left_at: Mutex<Option<Instant>>,
    /// By thread, with the time of the last use.
    pools: [Mutex<Vec<(Sender, Instant)>>; THREADS_MAX],
    /// The Tokio tasks that run its connections.
    drivers: Mutex<Vec<AbortHandle>>,
}

#[derive(Debug)]
enum Sender {
    Http1(http1::SendRequest<Body>),
    Http2(http2::SendRequest<Body>),
}

/// Returns a short name that is the same on every node and reveals nothing.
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

    pub(crate) fn close_idle(&self, age: Duration) {
        for pool in &self.pools {
            lock(pool).retain(|(_, used)| used.elapsed() < age);
        }
        lock(&self.drivers).retain(|driver| !driver.is_finished());
    }

    /// Open requests go on, unless the task's host is cut off. They then fail at once, so that they can be retried.
    pub(crate) fn retire(self: Arc<Self>) {
        self.is_removed.store(true, Relaxed);
        self.close_idle(Duration::ZERO);
        shoal_spawn::spawn(async move {
            sleep(PROBE_TIME / 10).await;
            if self.requests.load(Relaxed) + self.tunnels.load(Relaxed) == 0 {
                return;
            }
            let probe = timeout(PROBE_TIME, TcpStream::connect(self.address)).await;
            if !probe.is_ok_and(|outcome| {
                outcome
                    .err()
                    .is_none_or(|error| error.kind() == io::ErrorKind::ConnectionRefused)
            }) {
                lock(&self.drivers).iter().for_each(AbortHandle::abort);
            }
        });
    }

    pub(crate) fn penalize(self: &Arc<Self>) {
        if !self.has_failed.swap(true, Relaxed) {
            let backend = Arc::clone(self);
            shoal_spawn::spawn(async move {
                sleep(PENALTY_TIME).await;
                backend.has_failed.store(false, Relaxed);
            });
        }
    }

    pub(crate) fn drive(&self, connection: impl Future + Send + 'static) {
        let mut drivers = lock(&self.drivers);
        if drivers.len() == drivers.capacity() {
            drivers.retain(|driver| !driver.is_finished());
        }
        drivers.push(
            shoal_spawn::spawn(async {
                drop(connection.await);
            })
            .abort_handle(),
        );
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
    /// Takes a connection that has been in use since `since`.
    pub(crate) fn reuse(&self, is_http2: bool, since: Option<Instant>) -> Option<Connection> {
        let mut pool = lock(&self.backend.pools[self.thread]);
        for index in (0..pool.len()).rev() {
            match &pool[index] {
                (Sender::Http1(sender), _) if sender.is_closed() => drop(pool.remove(index)),
                (Sender::Http2(sender), _) if sender.is_closed() => drop(pool.remove(index)),
                (Sender::Http1(sender), used) if !is_http2 && sender.is_ready() && Some(*used) >= since => {
                    return Some(Connection(pool.remove(index).0));
                }
                (Sender::Http2(_), _) if is_http2 => return Some(Connection(pool.remove(index).0)),
                (Sender::Http1(_) | Sender::Http2(_), _) => {}
            }
        }
        None
    }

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
        self.handshake(timeout(TASK_HANDSHAKE_TIME, secured).await??, is_http2)
            .await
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
        // hyper closes an HTTP/1 connection whose response was abandoned, so that one never becomes ready again.
        if let Some(sender) = self.sender.take() {
            let mut pool = lock(&self.backend.pools[self.thread]);
            if pool.len() < POOL_SIZE && !self.backend.is_removed.load(Relaxed) {
                pool.push((sender, Instant::now()));
            }
        }
        if self.backend.is_removed.load(Relaxed) {
            *lock(&self.backend.left_at) = Some(Instant::now());
        }
        self.backend.requests.fetch_sub(1, Relaxed);
    }
}

/// Accepted connections inherit these options from their listener.
pub(crate) fn tune(socket: impl std::os::fd::AsFd) -> io::Result<()> {
    sockopt::set_tcp_nodelay(&socket, true)?;
    sockopt::set_socket_keepalive(&socket, true)?;
    sockopt::set_tcp_keepidle(&socket, KEEPALIVE_TIME)?;
    Ok(sockopt::set_tcp_keepintvl(&socket, KEEPALIVE_TIME / 6)?)
}
