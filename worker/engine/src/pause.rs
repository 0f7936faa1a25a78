//! Pauses and unpauses containers with the cgroup freezer.
//!
//! The keeper knows which containers are frozen, so a pause outlasts the daemon. A temporary pause, for a commit, must
//! not: a marker file tells the next daemon to end it.

use std::collections::BTreeMap;
use std::fs;

use shoal_runtime::client::KeeperError;
use shoal_runtime::failure::Failure;

use crate::engine::{Inner, runtime_id};
use crate::{ContainerError, Engine};

const TEMPORARY_PAUSE_MARKER: &str = "temporary-pause";

impl Engine {
    /// Freezes all processes of a running container. Its health check is suspended.
    pub async fn pause(&self, reference: &str) -> Result<(), ContainerError> {
        let id = self.resolve(reference)?;
        let _lock = self.lock(&id).await;
        if self.set_paused(&id, true).await? {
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
            return Err(ContainerError::Failed(format!("Container {id} is not paused")));
        }
        self.set_paused(&id, false).await.map(drop)
    }

    /// Pauses a running container until `work` is done. The future must not be dropped.
    pub(crate) async fn while_paused<T>(&self, id: &str, work: impl Future<Output = T>) -> Result<T, ContainerError> {
        let (lock, container) = (self.lock(id).await, id.to_owned());
        let has_paused = self.blocking(move |inner| inner.begin_temporary_pause(&container)).await?;
        drop(lock);
        let outcome = work.await;
        if has_paused {
            let (_lock, container) = (self.lock(id).await, id.to_owned());
            self.blocking(move |inner| inner.end_temporary_pause(&container)).await?;
        }
        Ok(outcome)
    }

    async fn set_paused(&self, id: &str, paused: bool) -> Result<bool, ContainerError> {
        let id = id.to_owned();
        self.blocking(move |inner| inner.set_paused(&id, paused)).await
    }
}

impl Inner {
    /// Returns false if the container is already paused or is not running.
    fn begin_temporary_pause(&self, id: &str) -> Result<bool, ContainerError> {
        if !self.index.get(id).is_some_and(|view| view.state.is_running() && !view.paused) {
            return Ok(false);
        }
        // It needs no sync, because no pause outlasts the host.
        let marker = self.roots.dir(id).exec.join(TEMPORARY_PAUSE_MARKER);
        fs::write(&marker, "").map_err(|error| ContainerError::file("create", &marker, error))?;
        self.set_paused(id, true).map(|_| true).or_else(|error| self.end_temporary_pause(id).and(Err(error)))
    }

    /// Does nothing unless the container has a temporary pause.
    pub(crate) fn end_temporary_pause(&self, id: &str) -> Result<(), ContainerError> {
        let marker = self.roots.dir(id).exec.join(TEMPORARY_PAUSE_MARKER);
        if !marker.exists() {
            return Ok(());
        }
        self.set_paused(id, false)?;
        fs::remove_file(&marker).map_err(|error| ContainerError::file("remove", &marker, error))
    }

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
