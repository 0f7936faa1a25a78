//! The state shared by all request handlers.

use std::sync::Arc;

use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::backend::Backend;

/// What every request can reach.
#[derive(Clone)]
pub(super) struct App {
    pub(super) backend: Arc<dyn Backend>,
    /// Begin to stop: accept nothing, end endless streams.
    pub(super) shutdown: CancellationToken,
    /// Stop now.
    pub(super) cut: CancellationToken,
    pub(super) tasks: TaskTracker,
}

impl App {
    /// Runs work to its end even when the request that began it is gone; cut only when the daemon must stop.
    pub(super) fn spawn<T: Send + 'static>(
        &self,
        work: impl Future<Output = T> + Send + 'static,
    ) -> tokio::task::JoinHandle<Option<T>> {
        let cut = self.cut.clone();
        self.tasks.spawn(async move { cut.run_until_cancelled(work).await })
    }
}
