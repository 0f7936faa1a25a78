//! Serves the requests that other nodes forward to this one. A connection carries only one request, because the daemon
//! authenticates and authorizes the other node only when it connects.

use std::convert::Infallible;
use std::fmt;
use std::sync::Arc;

use axum::http::HeaderValue;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, TryFutureExt as _};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use tokio_util::sync::CancellationToken;

use super::app::{App, Origin};
use super::dispatch::Dispatcher;
use super::node_client::caller_in;
use super::stdcopy::{FRAMED_HEADER, Framed};
use crate::limits::FORWARDED_REQUEST_TIMEOUT;
use crate::{Backend, Caller, UpgradedConnection};

/// The part of the API that managers may use on this node: the containers of tasks, the node's usage and its volumes.
#[derive(Clone)]
pub struct PeerServer {
    dispatcher: Dispatcher,
    origin: Origin,
    stop: CancellationToken,
}

impl PeerServer {
    /// Creates the server for requests from managers. `stop` aborts all connections at once. There is no graceful
    /// shutdown, because a stream that ended gracefully would look complete to its client.
    #[must_use]
    pub fn new(backend: Arc<Backend>, stop: CancellationToken) -> Self {
        Self::for_origin(Origin::Manager, backend, stop)
    }

    /// Like [`Self::new`], but serves only the requests that workers forward from their read-only sockets.
    #[must_use]
    pub fn for_workers(backend: Arc<Backend>, stop: CancellationToken) -> Self {
        Self::for_origin(Origin::Worker, backend, stop)
    }

    fn for_origin(origin: Origin, backend: Arc<Backend>, stop: CancellationToken) -> Self {
        let app = App {
            origin,
            ..App::new(backend, CancellationToken::new(), stop.clone())
        };
        Self {
            dispatcher: Dispatcher::new(app),
            origin,
            stop,
        }
    }

    /// Serves one request. A connection that is upgraded stays in use after the future completes.
    pub fn serve(self, connection: Box<dyn UpgradedConnection>) -> BoxFuture<'static, ()> {
        let Self {
            dispatcher,
            origin,
            stop,
        } = self;
        let service = service_fn(move |request: hyper::Request<_>| {
            let caller = if origin == Origin::Manager {
                caller_in(request.headers())
            } else {
                Caller::task("remote")
            };
            let dispatcher = dispatcher.clone();
            async move {
                let mut response = dispatcher.handle(Arc::new(caller), request).await;
                if response.extensions().get() == Some(&Framed(true)) {
                    response
                        .headers_mut()
                        .insert(FRAMED_HEADER, HeaderValue::from_static("1"));
                }
                Ok::<_, Infallible>(response)
            }
        });
        let connection = http1::Builder::new()
            .keep_alive(false)
            .timer(TokioTimer::new())
            .header_read_timeout(FORWARDED_REQUEST_TIMEOUT)
            .serve_connection(TokioIo::new(connection), service)
            .with_upgrades()
            .unwrap_or_else(|error| tracing::debug!(%error, "connection error in a forwarded request"));
        stop.run_until_cancelled_owned(connection).map(drop).boxed()
    }
}

impl fmt::Debug for PeerServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("PeerServer")
    }
}
