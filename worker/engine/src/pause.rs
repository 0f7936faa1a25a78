//! Pauses and unpauses containers with the cgroup freezer. It owns the marker files of temporary pauses, and marks a
//! container as paused only after the keeper has frozen it.
//!
//! The keeper knows which containers are frozen, so a pause outlasts the daemon. A temporary pause, for a commit, must
//! not: a marker file tells the next daemon to end it.

use std::fs;
use std::sync::Arc;

use shoal_runtime::client::{Keeper, KeeperError};
use shoal_runtime::failure::Failure;

use crate::ContainerError;
use crate::base::Base;
use crate::containers::Containers;
use crate::keeper::runtime_id;
use crate::threads::Threads;

const TEMPORARY_PAUSE_MARKER: &str = "temporary-pause";

#[derive(Debug)]
pub(crate) struct Freezer {
    containers: Arc<Containers>,
    keeper: Keeper,
    threads: Threads,
}

impl Freezer {
    pub(crate) fn new(base: &Base) -> Self {
        Self {
            containers: base.containers.clone(),
            keeper: base.keeper.clone(),
            threads: base.threads.clone(),
        }
    }

    pub(crate) async fn pause(self: &Arc<Self>, reference: &str) -> Result<(), ContainerError> {
        let id = self.containers.resolve(reference)?;
        let _lock = self.containers.lock(&id).await;
        let has_paused = self.set_paused_on_thread(&id, true).await?;
        if has_paused {
            return Ok(());
        }
        let view = self.containers.inspect(&id)?;
        if view.paused {
            return Err(ContainerError::Conflict(format!("container {id} is already paused")));
        }
        if view.restarting.is_some() {
            return Err(ContainerError::Restarting(id));
        }
        Err(ContainerError::NotRunning(id))
    }

    pub(crate) async fn unpause(self: &Arc<Self>, reference: &str) -> Result<(), ContainerError> {
        let id = self.containers.resolve(reference)?;
        let _lock = self.containers.lock(&id).await;
        if !self.containers.inspect(&id)?.paused {
            return Err(ContainerError::Failed(format!("Container {id} is not paused")));
        }
        self.set_paused_on_thread(&id, false).await.map(drop)
    }

    /// Pauses a running container until `work` is done. The future must not be dropped.
    pub(crate) async fn while_paused<T>(
        self: &Arc<Self>,
        id: &str,
        work: impl Future<Output = T>,
    ) -> Result<T, ContainerError> {
        let lock = self.containers.lock(id).await;
        let container = id.to_owned();
        let has_paused = self
            .threads
            .run(self, move |this| this.begin_temporary_pause(&container))
            .await?;
        drop(lock);
        let outcome = work.await;
        if has_paused {
            let _lock = self.containers.lock(id).await;
            let container = id.to_owned();
            self.threads
                .run(self, move |this| this.end_temporary_pause(&container))
                .await?;
        }
        Ok(outcome)
    }

    async fn set_paused_on_thread(self: &Arc<Self>, id: &str, paused: bool) -> Result<bool, ContainerError> {
        let id = id.to_owned();
        self.threads.run(self, move |this| this.set_paused(&id, paused)).await
    }

    /// Returns false if the container is already paused or is not running.
    fn begin_temporary_pause(&self, id: &str) -> Result<bool, ContainerError> {
        if !self
            .containers
            .get(id)
            .is_some_and(|view| view.state.is_running() && !view.paused)
        {
            return Ok(false);
        }
        // The marker needs no sync, because no pause outlasts the host.
        let marker = self.containers.dir(id).exec.join(TEMPORARY_PAUSE_MARKER);
        fs::write(&marker, "").map_err(|error| ContainerError::file("create", &marker, error))?;
        if let Err(error) = self.set_paused(id, true) {
            self.end_temporary_pause(id)?;
            return Err(error);
        }
        Ok(true)
    }

    /// Does nothing unless the container has a temporary pause.
    pub(crate) fn end_temporary_pause(&self, id: &str) -> Result<(), ContainerError> {
        let marker = self.containers.dir(id).exec.join(TEMPORARY_PAUSE_MARKER);
        if !marker.exists() {
            return Ok(());
        }
        self.set_paused(id, false)?;
        fs::remove_file(&marker).map_err(|error| ContainerError::file("remove", &marker, error))
    }

    /// Ends the freeze of a snapshot that the previous daemon has left unfinished. Until its limit, the keeper would
    /// refuse the container's health checks, which would count as failures. A pause stays.
    pub(crate) fn end_inherited_freeze(&self, id: &str) -> Result<(), ContainerError> {
        match self.keeper.thaw(&runtime_id(id)?) {
            // The keeper refuses that if the container is not frozen.
            Ok(()) | Err(KeeperError::Rejected(_)) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Pauses or unpauses a running container. Returns false if it is not running, or is already in that state.
    pub(crate) fn set_paused(&self, id: &str, paused: bool) -> Result<bool, ContainerError> {
        if !self
            .containers
            .get(id)
            .is_some_and(|view| view.state.is_running() && view.paused != paused)
        {
            return Ok(false);
        }
        let container = runtime_id(id)?;
        let outcome = if paused {
            self.keeper.pause(&container)
        } else {
            self.keeper.unpause(&container)
        };
        match outcome {
            // The container has just exited.
            Err(KeeperError::Rejected(Failure::WrongStatus { .. })) => return Ok(false),
            outcome => outcome?,
        }
        Ok(self.containers.record_pause(id, paused))
    }
}
