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
    pub(super) tasks: TaskTracker,
    pub(super) remote_execs: RemoteExecs,
    pub(super) deliveries: Deliveries,
    pub(super) origin: Origin,
}

/// The sender of the requests. Those of other nodes are restricted, and are not forwarded again.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Origin {
    Client,
    Manager,
    /// A worker that forwards the discovery requests of its tasks.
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

    /// Runs `work` to completion even if the request that started it is gone. It is aborted only at the shutdown
    /// deadline.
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
