//! Stops the containers when the host shuts down.
//!
//! This is not a stop request of the user: nothing on disk changes, so the next daemon applies each container's restart
//! policy. This daemon starts no container afterwards.

use std::sync::atomic::Ordering;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};

use crate::limits::KILL_WAIT;
use crate::{ContainerError, Engine, Owner};

impl Engine {
    /// From now on, every start fails with [`ContainerError::ShuttingDown`], and no restart policy applies.
    pub fn begin_shutdown(&self) {
        self.inner.shutting_down.store(true, Ordering::SeqCst);
    }

    /// Begins the shutdown, and stops the containers without an owner in parallel, each with its own signal and timeout.
    /// Returns when they have exited.
    pub async fn stop_standalone_containers(&self) {
        self.begin_shutdown();
        let standalone = self.inner.index.all().into_iter().filter(|view| view.record.owner != Owner::Client);
        self.stop_for_shutdown(standalone.map(|view| view.record.id.clone()).collect()).await;
    }

    /// Like [`Self::stop_standalone_containers`], but also for unreadable containers and those that their owner has not
    /// stopped.
    pub async fn stop_all_containers(&self) {
        self.begin_shutdown();
        let mut ids = self.live_unreadable();
        ids.extend(self.inner.index.all().into_iter().map(|view| view.record.id.clone()));
        self.stop_for_shutdown(ids).await;
    }

    pub(crate) fn check_not_shutting_down(&self) -> Result<(), ContainerError> {
        if self.inner.shutting_down.load(Ordering::SeqCst) { Err(ContainerError::ShuttingDown) } else { Ok(()) }
    }

    async fn stop_for_shutdown(&self, ids: Vec<String>) {
        let mut stops: FuturesUnordered<_> = ids.into_iter().map(|id| self.stop_one_for_shutdown(id)).collect();
        while stops.next().await.is_some() {}
    }

    async fn stop_one_for_shutdown(&self, id: String) {
        // A start that began before the shutdown holds the lock until the container runs.
        drop(self.lock(&id).await);
        self.inner.index.cancel_restart(&id);
        let stopped = match (self.inner.index.get(&id), self.watch(&id)) {
            (Some(view), Ok(state)) if view.state.is_running() => {
                let grace = Duration::from_secs(view.record.stop_timeout_s);
                tokio::time::timeout(grace.saturating_add(KILL_WAIT), self.stop_process(&id, state, None, grace)).await
            }
            _ if self.inner.unreadable.contains(&id) => Ok(self.stop(&id, None, None).await),
            _ => return,
        };
        match stopped {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(container = id, error = &error as &dyn std::error::Error, "failed to stop a container");
            }
            Err(_) => tracing::warn!(container = id, "a container is still running after SIGKILL"),
        }
    }
}
