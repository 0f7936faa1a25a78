//! Pauses and unpauses containers with the cgroup freezer.
//!
//! The keeper knows which containers are frozen, so nothing is stored here and a pause outlasts the daemon.

use std::collections::BTreeMap;

use shoal_runtime::client::KeeperError;
use shoal_runtime::failure::Failure;

use crate::engine::{Inner, runtime_id};
use crate::{ContainerError, Engine};

impl Engine {
    /// Freezes all processes of a running container. Its health check is suspended.
    pub async fn pause(&self, reference: &str) -> Result<(), ContainerError> {
        let id = self.resolve(reference)?;
        let _lock = self.lock(&id).await;
        if self.freeze(&id).await? {
            return Ok(());
        }
        Err(match self.inspect(&id)? {
            view if view.paused => ContainerError::Conflict(format!("container {id} is already paused")),
            view if view.restarting.is_some() => ContainerError::Restarting(id),
            _ => ContainerError::NotRunning(id),
        })
    }

    /// Resumes the processes of a paused container.
    pub async fn unpause(&self, reference: &str) -> Result<(), ContainerError> {
        let id = self.resolve(reference)?;
        let _lock = self.lock(&id).await;
        if !self.inspect(&id)?.paused {
            return Err(ContainerError::Conflict(format!("Container {id} is not paused")));
        }
        self.thaw(&id).await
    }

    /// Returns false if the container is already paused or is not running. Requires the lock.
    pub(crate) async fn freeze(&self, id: &str) -> Result<bool, ContainerError> {
        let id = id.to_owned();
        self.blocking(move |inner| inner.set_paused(&id, true)).await
    }

    /// Does nothing unless the container is paused.
    pub(crate) async fn thaw(&self, id: &str) -> Result<(), ContainerError> {
        let id = id.to_owned();
        self.blocking(move |inner| inner.set_paused(&id, false).map(drop)).await
    }
}

impl Inner {
    /// Returns whether anything changed.
    pub(crate) fn set_paused(&self, id: &str, paused: bool) -> Result<bool, ContainerError> {
        if !self.index.get(id).is_some_and(|view| view.state.is_running() && view.paused != paused) {
            return Ok(false);
        }
        let container = runtime_id(id)?;
        match if paused { self.keeper.pause(&container) } else { self.keeper.unpause(&container) } {
            // The container has just exited.
            Err(KeeperError::Rejected(Failure::WrongStatus { .. })) => return Ok(false),
            outcome => outcome?,
        }
        let changed = self.index.with_entry(id, |entry| {
            entry.paused = paused && entry.state.borrow().is_running();
            self.publish_for(&entry.record, if paused { "pause" } else { "unpause" }, BTreeMap::new());
        });
        Ok(changed.is_some())
    }
}
