//! Accepts connections and, on shutdown, lets in-flight requests finish until a deadline.
//!
//! Invariants: a connection is served to completion or aborted at the deadline. Endless streams (followed logs, events)
//! end with an error as soon as shutdown starts. A request that changes state is not cancelled when its client
//! disconnects.

use std::io;

use std::os::fd::AsRawFd as _;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use nix::sys::socket::{setsockopt, sockopt};
use shoal_spawn::boxed;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::TcpStream;
use tokio_util::sync::CancellationToken;

use super::app::App;
use super::dispatch::Dispatcher;
use super::header_wait::HeaderWait;
use super::idle::{Activity, Admission, ClientLimit, ConnectionLimit};
use super::listen::Listener;
use super::request_line::LenientRequestLine;
use super::tls::ServerTls;
use crate::limits::{ACCEPT_RETRY_PAUSE, DRAIN_DEADLINE, IDLE_TIMEOUT, TCP_KEEPALIVE_SECONDS};
use crate::{AccessBackend, Backend, Caller, CallerKind, Credential, Identity};

/// Serves `backend` on all `listeners` until `shutdown` is cancelled, then drains. Returns within a few seconds of
/// that.
pub async fn serve(listeners: Vec<Listener>, backend: Arc<Backend>, shutdown: CancellationToken) {
    serve_with_idle_timeout(listeners, backend, shutdown, IDLE_TIMEOUT).await;
}

/// Like [`serve`], but closes a connection that sends no request for `idle_timeout`.
pub async fn serve_with_idle_timeout(
    listeners: Vec<Listener>,
    backend: Arc<Backend>,
    shutdown: CancellationToken,
    idle_timeout: Duration,
) {
    let app = App::new(backend, shutdown, CancellationToken::new());
    let dispatcher = Dispatcher::new(app.clone());
    for listener in listeners {
        let acceptor = Acceptor {
            listener,
            dispatcher: dispatcher.clone(),
            app: app.clone(),
            limit: ConnectionLimit::new(),
            idle_timeout,
        };
        app.tasks.spawn(boxed(acceptor.run()));
    }
    app.shutdown.cancelled().await;
    app.tasks.close();
    if tokio::time::timeout(DRAIN_DEADLINE, app.tasks.wait()).await.is_err() {
        tracing::warn!(
            open = app.tasks.len(),
            "aborting requests that did not finish before the shutdown deadline"
        );
        app.abort.cancel();
        app.tasks.wait().await;
    }
}

/// Accepts the connections of one listener.
struct Acceptor {
    listener: Listener,
    dispatcher: Dispatcher,
    app: App,
    limit: ConnectionLimit,
    idle_timeout: Duration,
}

impl Acceptor {
    async fn run(self) {
        let shutdown = self.app.shutdown.clone();
        shutdown.run_until_cancelled(self.accept_all()).await;
    }

    async fn accept_all(mut self) {
        let clients = ClientLimit::default();
        loop {
            let Some(admission) = self.limit.admit().await else {
                return;
            };
            match self.listener.accept().await {
                Ok((accepted, header_wait)) => self.spawn_connection(accepted, header_wait, admission, &clients),
                Err(error) => {
                    tracing::warn!(%error, "failed to accept a connection");
                    tokio::time::sleep(ACCEPT_RETRY_PAUSE).await;
                }
            }
        }
    }

    /// Identifies the client and serves it, in a task of its own. The connection is closed instead if the client
    /// already has too many. On the port for users, they are counted by IP address, and on the read-only socket by
    /// container.
    fn spawn_connection(
        &self,
        accepted: Accepted,
        header_wait: HeaderWait,
        admission: Admission,
        clients: &ClientLimit,
    ) {
        let dispatcher = self.dispatcher.clone();
        let shutdown = self.app.shutdown.clone();
        let idle_timeout = self.idle_timeout;
        let backend = Arc::clone(&self.app.backend);
        let address_slot = match (&self.listener, &accepted) {
            (Listener::Users(..), Accepted::Tls { address, .. }) => clients.admit(address),
            // Other listeners have no limit by address, so this token counts toward nothing.
            _ => Some(Arc::default()),
        };
        let clients = clients.clone();
        self.app.spawn(async move {
            let Some(_address_slot) = address_slot else { return };
            let handshake = shutdown.run_until_cancelled(accepted.handshake(&*backend.access));
            let Some((socket, caller)) = handshake.await.flatten() else {
                return;
            };
            let _task_slot = if caller.kind == CallerKind::Task {
                let Some(slot) = clients.admit(&caller.name) else {
                    return;
                };
                Some(slot)
            } else {
                None
            };
            let connection = Connection {
                socket,
                caller: Arc::new(caller),
                header_wait,
                dispatcher,
                shutdown,
                idle_timeout,
            };
            connection.run(&admission).await;
        });
    }
}

/// A connection whose client has been identified.
struct Connection {
    socket: Socket,
    caller: Arc<Caller>,
    header_wait: HeaderWait,
    dispatcher: Dispatcher,
    shutdown: CancellationToken,
    idle_timeout: Duration,
}

impl Connection {
    async fn run(self, admission: &Admission) {
        let dispatcher = self.dispatcher;
        let activity = admission.activity.clone();
        let service = service_fn(move |mut request: hyper::Request<_>| {
            request.extensions_mut().insert(self.header_wait);
            let dispatcher = dispatcher.clone();
            let guard = activity.start_request();
            let caller = Arc::clone(&self.caller);
            async move {
                // A request is in progress until its response has ended, so the body must own the guard. This closure
                // changes nothing, and only carries the guard into the body.
                let keep_guard = move |error: axum::Error| {
                    let _guard = &guard;
                    error
                };
                let response = dispatcher.handle(caller, request).await;
                Ok::<_, std::convert::Infallible>(response.map(|body| body.map_err(keep_guard)))
            }
        });
        let socket = TokioIo::new(LenientRequestLine::new(self.socket));
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            .header_read_timeout(self.idle_timeout)
            .serve_connection(socket, service)
            .with_upgrades();
        tokio::pin!(connection);
        let ended = tokio::select! {
            ended = connection.as_mut() => ended,
            activity = admission.evicted() => {
                // A connection that has never sent a request has no response to flush.
                if activity == Activity::Unused {
                    return;
                }
                connection.as_mut().graceful_shutdown();
                connection.await
            }
            () = self.shutdown.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = ended {
            tracing::debug!(%error, "connection error");
        }
    }
}

impl Listener {
    async fn accept(&self) -> io::Result<(Accepted, HeaderWait)> {
        Ok(match self {
            Self::Unix(listener) | Self::Tasks(listener) => {
                let (stream, _) = listener.accept().await?;
                let header_wait = HeaderWait::Unix(stream.as_raw_fd());
                let peer = stream.peer_cred()?;
                let credential = if matches!(self, Self::Unix(_)) {
                    Credential::Unix(peer.uid())
                } else {
                    Credential::Task(peer.pid())
                };
                (
                    Accepted::Plain {
                        socket: Box::new(stream),
                        address: "local".to_owned(),
                        credential,
                    },
                    header_wait,
                )
            }
            Self::Tcp(listener, _) | Self::Users(listener, _) => {
                let (stream, peer) = listener.accept().await?;
                stream.set_nodelay(true)?;
                setsockopt(&stream, sockopt::KeepAlive, &true)?;
                setsockopt(&stream, sockopt::TcpKeepIdle, &TCP_KEEPALIVE_SECONDS)?;
                setsockopt(&stream, sockopt::TcpKeepInterval, &TCP_KEEPALIVE_SECONDS)?;
                let address = peer.ip().to_canonical().to_string();
                let accepted = match self {
                    Self::Users(_, tls) => Accepted::Tls {
                        stream,
                        address,
                        tls: tls.clone(),
                        to_credential: Credential::User,
                    },
                    Self::Tcp(_, Some(tls)) => Accepted::Tls {
                        stream,
                        address,
                        tls: tls.clone(),
                        to_credential: Credential::Tcp,
                    },
                    Self::Tcp(_, None) | Self::Unix(_) | Self::Tasks(_) => Accepted::Plain {
                        socket: Box::new(stream),
                        address,
                        credential: Credential::Tcp(None),
                    },
                };
                (accepted, HeaderWait::Tcp)
            }
        })
    }
}

/// A new connection. Its handshake runs in its own task, so that a slow client does not block the listener.
enum Accepted {
    Plain {
        socket: Socket,
        /// The client's IP address, or `local`.
        address: String,
        credential: Credential,
    },
    Tls {
        stream: TcpStream,
        /// The client's IP address.
        address: String,
        tls: ServerTls,
        /// Wraps the client's certificate in the listener's kind of credential.
        to_credential: fn(Option<Vec<u8>>) -> Credential,
    },
}

impl Accepted {
    /// Performs the TLS handshake, if any, and identifies the client. Returns `None` if the client was rejected.
    async fn handshake(self, access: &dyn AccessBackend) -> Option<(Socket, Caller)> {
        match self {
            Self::Plain {
                socket,
                address,
                credential,
            } => {
                let caller = access.identify(credential).await.caller;
                Some((socket, Caller { address, ..caller }))
            }
            Self::Tls {
                stream,
                address: peer,
                tls,
                to_credential,
            } => match tls.accept(stream).await {
                Ok(mut stream) => {
                    let Identity { caller, revoked } = access.identify(to_credential(stream.certificate())).await;
                    if let Some(revoked) = revoked {
                        stream.close_when(revoked).ok()?;
                    }
                    let caller = Caller {
                        address: peer,
                        ..caller
                    };
                    Some((Box::new(stream), caller))
                }
                // This is the port for users. Anyone may be able to reach it, so its failures must not fill the log.
                Err(error) if to_credential(None) == Credential::User(None) => {
                    tracing::debug!(%peer, %error, "TLS handshake with a user failed");
                    None
                }
                Err(error) => {
                    tracing::warn!(%peer, %error, "TLS handshake with an API client failed");
                    None
                }
            },
        }
    }
}

type Socket = Box<dyn Duplex>;

trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}
