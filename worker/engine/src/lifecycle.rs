//! The container lifecycle: start, rename, wait and remove. `stop` ends a run, and `restart` handles exits.
//!
//! Each change takes the container's lock. Anything that can take long happens outside it: waiting for an exit, and
//! acquiring resources from other hosts. A container that is slow to start can therefore still be removed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use shoal_runtime::client::KeeperError;
use shoal_runtime::failure::Failure;
use tokio::sync::{OwnedMutexGuard, watch};

use crate::engine::{Inner, runtime_id};
use crate::limits::START_WAIT;
use crate::spec::check_name;
use crate::stored::{SPEC_FILE, StoredSpec};
use crate::{ContainerError, ContainerRecord, Engine, ExitInfo, Notification, Owner, RunState};

/// The condition of [`Engine::wait`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitFor {
    /// Met immediately unless the container is running, paused or restarting.
    NotRunning,
    NextExit,
    Removed,
}

impl Engine {
    /// Starts a container. When this returns, the container is reported as running or has already exited.
    ///
    /// Fails with [`ContainerError::Unchanged`] if it is running. Any other failure releases its ports and addresses.
    pub async fn start(&self, reference: &str) -> Result<(), ContainerError> {
        let id = self.resolve(reference)?;
        self.check_not_shutting_down()?;
        self.inner.moves.check_unfenced(&id)?;
        let acquired = self.acquire_remote_resources(&id).await;
        let _lock = self.lock(&id).await;
        self.start_on_request(&id, acquired).await
    }

    /// Removes a container, and its anonymous volumes if `volumes` is set. An active container requires `force`.
    pub async fn remove(&self, reference: &str, force: bool, volumes: bool) -> Result<(), ContainerError> {
        let id = self.resolve(reference)?;
        if force {
            match self.kill(&id, "KILL").await {
                // Deleting the process kills whatever is left.
                Ok(()) | Err(ContainerError::NotRunning(_) | ContainerError::StopNotSaved(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let _lock = self.lock_unfenced(&id).await?;
        if let Some(view) = self.inner.index.get(&id).filter(|view| view.is_active() && !force) {
            let reason = match (view.paused, view.restarting) {
                (true, _) => "paused and must be unpaused first",
                (_, Some(_)) => "restarting: stop the container before removing or force remove",
                (_, None) => "running: stop the container before removing or force remove",
            };
            let message = format!("cannot remove container {reference:?}: container is {reason}");
            return Err(ContainerError::Conflict(message));
        }
        self.remove_locked(&id, volumes).await
    }

    /// Renames a container. The new name resolves on its networks immediately.
    pub async fn rename(&self, reference: &str, name: &str) -> Result<(), ContainerError> {
        let id = self.resolve(reference)?;
        check_name(name)?;
        let _lock = self.lock_unfenced(&id).await?;
        let (record, new_name) = (self.inspect(&id)?.record, name.to_owned());
        self.blocking(move |inner| inner.rename(&record, &new_name)).await?;
        self.inner.networks.rename(&id, name);
        self.update_stored(&id, |stored| name.clone_into(&mut stored.spec.name)).await
    }

    /// Starts to watch a container. The future returns its exit code when `condition` is met or it is removed.
    pub fn wait(&self, reference: &str, condition: WaitFor) -> Result<BoxFuture<'static, i32>, ContainerError> {
        let (engine, view) = (self.clone(), self.inspect(reference)?);
        let id = view.record.id.clone();
        let mut state = self.watch(&id)?;
        // A short run can begin and end between two polls, so exits are compared instead of watching for the start.
        let initial = state.borrow().clone();
        let is_met = move |state: &RunState| match (condition, state) {
            (_, RunState::Removed { .. }) => true,
            (WaitFor::NotRunning, state) => !state.is_running(),
            (WaitFor::NextExit, state) => state.is_finished() && *state != initial,
            (WaitFor::Removed, _) => false,
        };
        let wait = async move {
            if condition == WaitFor::NotRunning && view.restarting.is_some() {
                engine.await_restart(&id).await;
            }
            let code = state.wait_for(is_met).await.map_or(0, |state| state.exit_code());
            // The caller may reuse the ports at once. The supervisor does the same, and logs any failure.
            let _lock = engine.lock(&id).await;
            let _released = engine.release_endpoint(&id).await;
            code
        };
        Ok(wait.boxed())
    }

    pub(crate) fn resolve(&self, reference: &str) -> Result<String, ContainerError> {
        Ok(self.inspect(reference)?.record.id.clone())
    }

    pub(crate) fn watch(&self, id: &str) -> Result<watch::Receiver<RunState>, ContainerError> {
        self.inner.index.watch(id).ok_or_else(|| ContainerError::NotFound(id.to_owned()))
    }

    /// Takes the container's lock. Waits until the endpoints are restored, because that removes all unknown endpoints.
    pub(crate) async fn lock(&self, id: &str) -> OwnedMutexGuard<()> {
        drop(self.inner.restored.subscribe().wait_for(|restored| *restored).await);
        self.inner.index.lock_of(id).lock_owned().await
    }

    /// Changes and saves the stored spec, if the container has one. Requires the lock.
    pub(crate) async fn update_stored(
        &self,
        id: &str,
        change: impl FnOnce(&mut StoredSpec),
    ) -> Result<(), ContainerError> {
        let Some(mut stored) = self.inner.index.stored(id).map(Arc::unwrap_or_clone) else { return Ok(()) };
        change(&mut stored);
        let id = id.to_owned();
        self.blocking(move |inner| {
            stored.save(&inner.roots.dir(&id).file(SPEC_FILE))?;
            inner.index.set_stored(&id, stored);
            Ok(())
        })
        .await
    }

    pub(crate) async fn set_should_run(&self, id: &str, should_run: bool) -> Result<(), ContainerError> {
        if self.should_run(id) == should_run {
            return Ok(());
        }
        self.update_stored(id, |stored| stored.should_run = should_run).await
    }

    /// Like [`Self::start_locked`], but also resets the restart count and delay.
    pub(crate) async fn start_on_request(
        &self,
        id: &str,
        acquired: Result<(), ContainerError>,
    ) -> Result<(), ContainerError> {
        let view = self.inspect(id)?;
        if view.paused {
            return Err(ContainerError::Conflict("cannot start a paused container, try unpause instead".to_owned()));
        }
        if !view.state.is_running() {
            self.inner.index.with_entry(id, |entry| entry.restart.reset());
        }
        self.start_locked(id, acquired).await
    }

    /// `acquired` is the result of [`Self::acquire_remote_resources`]. Its failure is handled like a failed start.
    pub(crate) async fn start_locked(
        &self,
        id: &str,
        acquired: Result<(), ContainerError>,
    ) -> Result<(), ContainerError> {
        if self.inspect(id).is_ok_and(|view| view.state.is_running()) {
            return Err(ContainerError::Unchanged(id.to_owned()));
        }
        // This is not a failed start, which would keep the restart policy from applying after the reboot.
        self.check_not_shutting_down()?;
        self.inner.moves.check_unfenced(id)?;
        let started = async {
            acquired?;
            self.save_start(id).await?;
            self.prepare(id).await?;
            self.restart_shipper(id).await?;
            let (_permit, container) = (self.inner.start_permits.acquire().await, id.to_owned());
            self.blocking(move |inner| inner.start_process(&container)).await?;
            self.spawn_monitor(id, false);
            Ok::<_, ContainerError>(())
        };
        if let Err(error) = started.await {
            self.abandon_start(id).await?;
            return Err(error);
        }
        self.await_state(id, START_WAIT, |state| !matches!(state, RunState::Created { .. })).await;
        Ok(())
    }

    /// Stores that the container should run, and its restart count.
    async fn save_start(&self, id: &str) -> Result<(), ContainerError> {
        let count = self.inspect(id)?.restart_count;
        if self.inner.index.stored(id).is_some_and(|stored| stored.should_run && stored.restart_count == count) {
            return Ok(());
        }
        self.update_stored(id, |stored| (stored.should_run, stored.restart_count) = (true, count)).await
    }

    async fn abandon_start(&self, id: &str) -> Result<(), ContainerError> {
        self.inner.index.cancel_restart(id);
        self.inner.volumes.release(id);
        self.set_should_run(id, false).await?;
        if self.inner.index.stored(id).is_some_and(|stored| stored.spec.auto_remove)
            && !self.inner.moves.has_stopped(id)
        {
            return self.remove_locked(id, true).await;
        }
        let released = self.release_endpoint(id).await;
        self.inner.networks.release_addresses(id, None);
        released
    }

    pub(crate) async fn remove_locked(&self, id: &str, volumes: bool) -> Result<(), ContainerError> {
        self.inner.index.with_entry(id, |entry| entry.removing = true);
        // A copy that does not end must not keep the container from being removed.
        let _stuck = self.close_files(id).await;
        // The network goes first, so that the ports are free when waiters learn of the removal.
        let disconnected = if self.inner.index.stored(id).is_some() { self.leave_networks(id).await } else { Ok(()) };
        let container = id.to_owned();
        let removed = self.blocking(move |inner| inner.remove(&container, volumes)).await;
        // The entry still exists if the removal failed.
        self.inner.index.with_entry(id, |entry| entry.removing = false);
        removed.and(disconnected)
    }

    /// Waits until the container's recorded state is `reached`. The state follows the keeper's events, which another
    /// thread handles, so it can lag behind the keeper's reply to a request.
    pub(crate) async fn await_state(&self, id: &str, limit: Duration, reached: fn(&RunState) -> bool) {
        let Ok(mut state) = self.watch(id) else { return };
        if tokio::time::timeout(limit, state.wait_for(reached)).await.is_err() {
            tracing::warn!(container = id, ?limit, "timed out waiting for the container's state to change");
        }
    }
}

impl Inner {
    fn start_process(&self, id: &str) -> Result<(), ContainerError> {
        let Err(error) = self.keeper.start(&runtime_id(id)?) else { return Ok(()) };
        self.release_mounts(id);
        let code = match &error {
            KeeperError::Rejected(Failure::Start(failure)) => i32::from(failure.exit_code()),
            _ => 128,
        };
        let exit = ExitInfo { code, ..ExitInfo::unobserved(&shoal_fs::chain(&error)) };
        self.save_exit(id, &exit);
        let never_ran = |state: &RunState| matches!(state, RunState::Created { .. } | RunState::Exited(_));
        self.index.transition(id, never_ran, RunState::Exited(exit));
        Err(error.into())
    }

    fn remove(&self, id: &str, volumes: bool) -> Result<(), ContainerError> {
        self.delete_process(id)?;
        // The keeper's event for this exit may arrive when the container is no longer in the index.
        if let Some(view) = self.index.get(id).filter(|view| view.record.owner == Owner::Client)
            && let RunState::Running { started_at, .. } = view.state
        {
            let exit = ExitInfo { started_at, ..ExitInfo::unobserved("the container was removed") };
            self.notify(view.record.key, Notification::Exited(exit));
        }
        self.delete_files(id)?;
        self.volumes.release(id);
        // A standalone container must not return after a power failure. An owner would remove its container again.
        if self.index.stored(id).is_some() {
            let directory = self.roots.dir(id).data;
            shoal_fs::sync_parent(&directory).map_err(|error| ContainerError::file("sync", directory, error))?;
        }
        if volumes && let Some(view) = self.index.get(id) {
            self.remove_anonymous_volumes(&view.record)?;
        }
        self.health.remove(id);
        self.networks.dns_sockets().remove(id);
        if let Some(record) = self.index.remove(id) {
            self.publish_for(&record, "destroy", BTreeMap::new());
        }
        Ok(())
    }

    fn rename(&self, record: &ContainerRecord, name: &str) -> Result<(), ContainerError> {
        if record.name == name {
            let message = "Renaming a container with the same name as its current name";
            return Err(ContainerError::InvalidRequest(message.to_owned()));
        }
        self.unreadable.check_name(name)?;
        let _reservation = self.index.reserve_name(name, &record.id)?;
        self.update_record(&record.id, |record| name.clone_into(&mut record.name))?;
        self.publish(&record.id, "rename", BTreeMap::from([("oldName".to_owned(), format!("/{}", record.name))]));
        Ok(())
    }

    /// Changes and saves the record.
    pub(crate) fn update_record(
        &self,
        id: &str,
        change: impl FnOnce(&mut ContainerRecord),
    ) -> Result<(), ContainerError> {
        let view = self.index.update_record(id, change).ok_or_else(|| ContainerError::NotFound(id.to_owned()))?;
        self.roots.dir(id).save(&view)
    }
}
