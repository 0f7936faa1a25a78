//! The state shared by all request handlers.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use shoal_spawn::boxed;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use super::deliveries::Deliveries;
use super::remote_execs::RemoteExecs;
use crate::{Backend, Caller};

/// The state shared by all request handlers.
#[derive(Clone)]
pub(super) struct App {
    pub(super) backend: Arc<Backend>,
    /// Starts a graceful shutdown: stop accepting connections and end endless streams.
    pub(super) shutdown: CancellationToken,
    /// Aborts all remaining work immediately.
    pub(super) abort: CancellationToken,
    /// The tasks that a graceful shutdown waits for.
    pub(super) tasks: TaskTracker,
    pub(super) remote_execs: RemoteExecs,
    pub(super) deliveries: Deliveries,
    pub(super) origin: Origin,
}

/// Who sends the requests that this server handles. Requests from other nodes are limited to some endpoints, and are
/// never forwarded again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    /// A client that is connected to this daemon.
    Client,
    /// A manager that relays a client's request, or asks for itself.
    Manager,
    /// A worker that forwards the requests that its containers send to the read-only socket.
    Worker,
}

impl App {
    pub(super) fn new(backend: Arc<Backend>, shutdown: CancellationToken, abort: CancellationToken) -> Self {
        Self {
            backend,
            shutdown,
            abort,
            tasks: TaskTracker::new(),
            remote_execs: RemoteExecs::default(),
            deliveries: Deliveries::default(),
            origin: Origin::Client,
        }
    }

    /// Runs `work` as the current caller, and to completion even if the request that started it is gone. It is aborted
    /// only at the shutdown deadline, and the result is then `None`.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> JoinHandle<Option<T>> {
        self.spawn_boxed(Box::pin(work))
    }

    /// This function is compiled once for each type of result, instead of once for each future.
    fn spawn_boxed<T: Send + 'static>(&self, work: BoxFuture<'static, T>) -> JoinHandle<Option<T>> {
        let abort = self.abort.clone();
        let work = Caller::current().scope(work);
        self.tasks
            .spawn(boxed(async move { abort.run_until_cancelled(work).await }))
    }
}
