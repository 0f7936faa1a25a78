//! Coordinates the other parts to start, restart, rename, wait for and remove a container. It has no state of its own.
//! The module `create` prepares a container's process, `stop` ends it, and `restart` handles exits. The processes
//! belong to the keeper, a separate process that outlives the daemon.
//!
//! Each change takes the container's lock. Anything that can take long happens outside it: waiting for an exit, and
//! acquiring resources from other hosts. A container that is slow to start can therefore still be removed. Methods that
//! end in `_locked` or require "the lock" must be called with the container's lock held.
//!
//! An owner is a client that supervises its own containers, such as the agent. Only the other, standalone containers
//! have a stored spec. A container is fenced while it moves to another host, and no request may then start, change or
//! remove it.

mod update;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use futures_util::future::BoxFuture;
use shoal_network::HostNetworks;
use shoal_runtime::client::{Keeper, KeeperError};
use shoal_runtime::failure::Failure;
use shoal_volume::Volumes;

use crate::base::Base;
use crate::containers::Containers;
use crate::create::Creator;
use crate::docker_files::write_metadata;
use crate::fences::Fences;
use crate::files::Files;
use crate::gate::StartGate;
use crate::health::HealthChecks;
use crate::keeper::{delete_process, runtime_id};
use crate::limits::START_WAIT;
use crate::logs::Shippers;
use crate::networking::Networking;
use crate::notifier::Notifier;
use crate::plan::parse_signal;
use crate::postgres::{PostgresServers, StartGap};
use crate::redis::{append_only_directory, check_loads_snapshot};
use crate::rootfs::RootFilesystems;
use crate::runtime_events::KeeperEvents;
use crate::spec::check_name;
use crate::stop::Stopper;
use crate::subsystems::Subsystems;
use crate::threads::Threads;
use crate::volumes::Mounts;
use crate::{ContainerDefaults, ContainerError, ContainerRecord, ExitInfo, Notification, Owner, RunState};

/// Docker's exit code for a failed start, unless the command was missing or could not be executed.
const START_FAILED_CODE: i32 = 128;

/// The condition of [`Engine::wait`](crate::Engine::wait).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaitFor {
    /// Met immediately unless the container is running, paused or restarting.
    NotRunning,
    NextExit,
    Removed,
}

/// Who starts a container.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Starter {
    Request,
    /// The restart policy. No client learns of a failure, so it is recorded and the start is tried again.
    Policy,
}

/// What a removal does with anonymous volumes, and when it is complete.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Removal {
    KeepVolumes,
    WithVolumes,
    /// Auto-removal, with the volumes. Waiters are notified before the container's files are deleted. This is safe,
    /// because after a crash the next daemon repeats the removal.
    AfterExit,
}

#[derive(Debug)]
pub(crate) struct Lifecycle {
    containers: Arc<Containers>,
    fences: Arc<Fences>,
    keeper: Keeper,
    volumes: Volumes,
    networks: HostNetworks,
    rootfs: Arc<RootFilesystems>,
    defaults: Arc<ContainerDefaults>,
    gate: Arc<StartGate>,
    notifier: Arc<Notifier>,
    threads: Threads,
    mounts: Arc<Mounts>,
    networking: Arc<Networking>,
    files: Arc<Files>,
    health: Arc<HealthChecks>,
    shippers: Arc<Shippers>,
    keeper_events: Arc<KeeperEvents>,
    creator: Arc<Creator>,
    stopper: Arc<Stopper>,
    postgres_servers: PostgresServers,
    postgres_start_gap: StartGap,
}

impl Lifecycle {
    pub(crate) fn new(base: &Base, subsystems: &Subsystems, creator: Arc<Creator>, stopper: Arc<Stopper>) -> Self {
        Self {
            containers: base.containers.clone(),
            fences: base.fences.clone(),
            keeper: base.keeper.clone(),
            volumes: base.volumes.clone(),
            networks: base.networks.clone(),
            rootfs: base.rootfs.clone(),
            defaults: base.defaults.clone(),
            gate: base.gate.clone(),
            notifier: base.notifier.clone(),
            threads: base.threads.clone(),
            mounts: subsystems.mounts.clone(),
            networking: subsystems.networking.clone(),
            files: subsystems.files.clone(),
            health: subsystems.health.clone(),
            shippers: subsystems.shippers.clone(),
            keeper_events: subsystems.keeper_events.clone(),
            creator,
            stopper,
            postgres_servers: PostgresServers::new(base.containers.clone(), base.threads.clone()),
            postgres_start_gap: StartGap::new(base.containers.clone()),
        }
    }

    pub(crate) async fn start(self: &Arc<Self>, reference: &str) -> Result<(), ContainerError> {
        let id = self.containers.resolve(reference)?;
        self.gate.check_not_shutting_down()?;
        self.fences.check_unfenced(&id)?;
        let acquired = self.creator.acquire_remote_resources(&id).await;
        let _lock = self.containers.lock(&id).await;
        self.start_on_request(&id, acquired).await
    }

    pub(crate) async fn restart(
        self: &Arc<Self>,
        reference: &str,
        signal: Option<String>,
        timeout: Option<Duration>,
    ) -> Result<(), ContainerError> {
        let signal = signal.as_deref().map(parse_signal).transpose()?;
        let record = self.containers.inspect(reference)?.record;
        let id = &record.id;
        self.gate.check_not_shutting_down()?;
        let lock = self.fences.lock_unfenced(id).await?;
        // While a restart request is counted, the exit triggers neither the restart policy nor auto-removal.
        self.containers.with_restart(id, |restart| restart.requests += 1);
        self.containers.cancel_restart(id);
        let stopped = match self.stopper.stop_locked(id, lock, signal, timeout).await {
            Ok(()) | Err(ContainerError::Unchanged(_)) => Ok(()),
            Err(error) => Err(error),
        };
        let acquired = if stopped.is_ok() {
            self.creator.acquire_remote_resources(id).await
        } else {
            Ok(())
        };
        let _lock = self.containers.lock(id).await;
        self.containers.with_restart(id, |restart| restart.requests -= 1);
        // A failed stop is returned only now, so that the request does not stay counted.
        stopped?;
        match self.start_on_request(id, acquired).await {
            // Another request may have started it.
            Ok(()) | Err(ContainerError::Unchanged(_)) => {
                self.containers.publish_for(&record, "restart", BTreeMap::new())
            }
            failed => return failed,
        }
        Ok(())
    }

    pub(crate) async fn remove(
        self: &Arc<Self>,
        reference: &str,
        force: bool,
        volumes: bool,
    ) -> Result<(), ContainerError> {
        let id = self.containers.resolve(reference)?;
        if force {
            match self.stopper.kill(&id, "KILL").await {
                // Deleting the process kills whatever is left.
                Ok(()) | Err(ContainerError::NotRunning(_) | ContainerError::StopNotSaved(_)) => {}
                Err(error) => return Err(error),
            }
        }
        let _lock = self.fences.lock_unfenced(&id).await?;
        if let Some(view) = self.containers.get(&id)
            && view.is_active()
            && !force
        {
            let reason = if view.paused {
                "paused and must be unpaused first"
            } else if view.restarting.is_some() {
                "restarting: stop the container before removing or force remove"
            } else {
                "running: stop the container before removing or force remove"
            };
            let message = format!("cannot remove container {reference:?}: container is {reason}");
            return Err(ContainerError::Conflict(message));
        }
        let removal = if volumes {
            Removal::WithVolumes
        } else {
            Removal::KeepVolumes
        };
        self.remove_locked(&id, removal).await
    }

    /// Deletes an unreadable container. Returns `false` if the reference names none.
    pub(crate) async fn remove_unreadable(self: &Arc<Self>, reference: &str) -> Result<bool, ContainerError> {
        let Err(ContainerError::NotFound(_)) = self.containers.find(reference) else {
            return Ok(false);
        };
        let Some((id, _)) = self.containers.unreadable().find(reference) else {
            return Ok(false);
        };
        let _lock = self.containers.lock(&id).await;
        let standalone_id = self.threads.run(self, move |this| {
            delete_process(&this.keeper, &id)?;
            this.keeper_events.refresh_unreadable()?;
            this.rootfs.delete_files(&id)?;
            let was_standalone = this.containers.unreadable().remove(&id);
            Ok(was_standalone.then_some(id))
        });
        // An owner removes the endpoint itself.
        if let Some(id) = standalone_id.await? {
            self.networking.leave_networks(&id).await?;
        }
        Ok(true)
    }

    pub(crate) async fn rename(self: &Arc<Self>, reference: &str, name: &str) -> Result<(), ContainerError> {
        let id = self.containers.resolve(reference)?;
        check_name(name)?;
        let _lock = self.fences.lock_unfenced(&id).await?;
        let record = self.containers.inspect(&id)?.record;
        let new_name = name.to_owned();
        self.threads
            .run(self, move |this| this.rename_record(&record, &new_name))
            .await?;
        self.networks.rename(&id, name);
        self.containers
            .update_stored(&id, |stored| name.clone_into(&mut stored.spec.name))
            .await
    }

    /// Returns a future that yields the container's exit code once the condition is met.
    pub(crate) fn wait(
        self: &Arc<Self>,
        reference: &str,
        condition: WaitFor,
    ) -> Result<BoxFuture<'static, i32>, ContainerError> {
        let this = self.clone();
        let view = self.containers.inspect(reference)?;
        let id = view.record.id.clone();
        let mut state = self.containers.watch(&id)?;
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
                this.containers.await_restart(&id).await;
            }
            let code = state.wait_for(is_met).await.map_or(0, |state| state.exit_code());
            // Release the endpoint, because the caller may reuse the ports at once. A failure is ignored here, because
            // the supervisor also releases the endpoint and logs it.
            let _lock = this.containers.lock(&id).await;
            let _released = this.networking.release_endpoint(&id).await;
            code
        };
        Ok(wait.boxed())
    }

    /// Like [`Self::start_locked`], but also resets the restart count and delay.
    pub(crate) async fn start_on_request(
        self: &Arc<Self>,
        id: &str,
        acquired: Result<(), ContainerError>,
    ) -> Result<(), ContainerError> {
        let view = self.containers.inspect(id)?;
        if view.paused {
            return Err(ContainerError::Conflict(
                "cannot start a paused container, try unpause instead".to_owned(),
            ));
        }
        if !view.state.is_running() {
            self.containers.with_restart(id, |restart| restart.reset());
        }
        self.start_locked(id, acquired, Starter::Request).await
    }

    /// Starts a container. `acquired` is the result of [`Creator::acquire_remote_resources`], whose failure is handled
    /// like a failed start.
    pub(crate) async fn start_locked(
        self: &Arc<Self>,
        id: &str,
        acquired: Result<(), ContainerError>,
        starter: Starter,
    ) -> Result<(), ContainerError> {
        if self.containers.inspect(id).is_ok_and(|view| view.state.is_running()) {
            return Err(ContainerError::Unchanged(id.to_owned()));
        }
        // Refuse before the attempt begins. A recorded failure would keep the restart policy from applying after the
        // reboot.
        self.gate.check_not_shutting_down()?;
        self.fences.check_unfenced(id)?;
        let started = match acquired {
            Ok(()) => self.attempt_start(id).await,
            Err(error) => Err(error),
        };
        match started {
            Ok(()) => Ok(()),
            // The process still waits, so that its owner can try again.
            Err(error @ ContainerError::DataInUse { .. }) if !self.is_standalone(id) => Err(error),
            Err(error) => {
                self.handle_failed_start(id, &error, starter).await?;
                Err(error)
            }
        }
    }

    /// Records a failed start and releases its resources. Only a start by the restart policy may be tried again.
    async fn handle_failed_start(
        self: &Arc<Self>,
        id: &str,
        error: &ContainerError,
        starter: Starter,
    ) -> Result<(), ContainerError> {
        let will_retry = match starter {
            Starter::Policy => self.schedule_retry(id, error).await,
            Starter::Request => false,
        };
        if will_retry {
            self.volumes.release(id);
            self.networking.release_endpoint(id).await
        } else {
            self.record_failed_start(id, error).await;
            self.abandon_start(id).await
        }
    }

    /// Fails if the container is a Redis that would discard its data.
    async fn check_redis(self: &Arc<Self>, record: &ContainerRecord) -> Result<(), ContainerError> {
        let Some(directory) = append_only_directory(&record.config, &record.mounts) else {
            return Ok(());
        };
        let check = move |(): &()| check_loads_snapshot(&directory);
        let Err(error) = self.threads.run(&(), check).await else {
            return Ok(());
        };
        // A task's process already waits for its start, and would keep the volume from being restored.
        if record.owner == Owner::Client {
            self.fail_waiting_process(&record.id, &error).await?;
        }
        Err(error)
    }

    /// Performs the steps of a start, and waits until its state shows that. The caller cleans up after a failure.
    async fn attempt_start(self: &Arc<Self>, id: &str) -> Result<(), ContainerError> {
        let record = self.containers.inspect(id)?.record;
        let _claim = self.postgres_servers.claim(&record).await?;
        self.check_redis(&record).await?;
        self.save_start(id).await?;
        self.creator.prepare(id).await?;
        self.start_log_shipper(id).await?;
        let _script_start = self.postgres_start_gap.wait(id).await;
        let permit = self.gate.permit().await;
        let container = id.to_owned();
        self.threads
            .run(self, move |this| this.start_process(&container))
            .await?;
        let known_healthy = false;
        self.health.spawn_monitor(id, known_healthy);
        drop(permit);
        self.containers
            .await_state(id, START_WAIT, |state| !matches!(state, RunState::Created { .. }))
            .await;
        Ok(())
    }

    /// Stores that the container should run, and its restart count.
    async fn save_start(&self, id: &str) -> Result<(), ContainerError> {
        let count = self.containers.inspect(id)?.restart_count;
        if self
            .containers
            .stored(id)
            .is_some_and(|stored| stored.should_run && stored.restart_count == count)
        {
            return Ok(());
        }
        self.containers
            .update_stored(id, |stored| {
                stored.should_run = true;
                stored.restart_count = count;
            })
            .await
    }

    /// Starts to ship the container's log. If its log plugin does not accept the stream, the waiting process is deleted
    /// and the container is recorded as exited.
    async fn start_log_shipper(self: &Arc<Self>, id: &str) -> Result<(), ContainerError> {
        let restarted = self.shippers.restart_shipper(id).await;
        if let Err(error @ ContainerError::Failed(_)) = &restarted {
            self.fail_waiting_process(id, error).await?;
        }
        restarted
    }

    pub(crate) async fn give_up_start(
        self: &Arc<Self>,
        reference: &str,
        error: &ContainerError,
    ) -> Result<(), ContainerError> {
        let id = self.containers.resolve(reference)?;
        let _lock = self.containers.lock(&id).await;
        self.fail_waiting_process(&id, error).await
    }

    /// Deletes a process that has not been started, and records the error as the container's exit. Requires the lock.
    async fn fail_waiting_process(self: &Arc<Self>, id: &str, error: &ContainerError) -> Result<(), ContainerError> {
        let id = id.to_owned();
        let exit = ExitInfo {
            code: START_FAILED_CODE,
            ..ExitInfo::unobserved(&error.to_string())
        };
        self.threads
            .run(self, move |this| {
                this.mounts.release_mounts(&id);
                this.containers.save_exit(&id, &exit);
                this.containers.transition(
                    &id,
                    |state| matches!(state, RunState::Created { .. }),
                    RunState::Exited(exit),
                );
                delete_process(&this.keeper, &id)
            })
            .await
    }

    /// Records a failed automatic restart, and returns whether the restart policy allows another attempt.
    async fn schedule_retry(self: &Arc<Self>, id: &str, error: &ContainerError) -> bool {
        let failure = exit_of_failed_start(error);
        self.containers.record_failed_restart(
            id,
            ExitInfo {
                started_at: failure.finished_at,
                ..failure
            },
        );
        self.save_exit_status(id).await;
        self.containers.pending_restart(id).is_some()
    }

    /// Keeps the reason in a standalone container's state. As in Docker, the times of an earlier run stay, and so does
    /// its exit code unless that is zero.
    async fn record_failed_start(&self, id: &str, error: &ContainerError) {
        let Some(view) = self.containers.get(id) else { return };
        if view.record.owner == Owner::Client {
            return;
        }
        let failure = exit_of_failed_start(error);
        let exit = match view.state {
            // The container has never had a process.
            RunState::Created { pid: 0 } => failure,
            RunState::Exited(earlier) => {
                let code = if earlier.code == 0 { failure.code } else { earlier.code };
                ExitInfo {
                    code,
                    error: failure.error,
                    ..earlier
                }
            }
            RunState::Created { .. } | RunState::Running { .. } | RunState::Lost | RunState::Removed { .. } => return,
        };
        self.containers
            .transition(id, |state| !state.has_process(), RunState::Exited(exit));
        self.save_exit_status(id).await;
    }

    /// Writes the container's record again, with the exit status that its state now holds.
    async fn save_exit_status(&self, id: &str) {
        let container = id.to_owned();
        // Errors are ignored: the start may have failed on a full disk, which must not end the retries or the cleanup.
        let _unsaved = self
            .threads
            .run(&self.containers, move |containers| {
                containers.update_record(&container, |_| ())
            })
            .await;
    }

    /// Releases what a failed start has acquired, when no retry follows. An auto-removed container is removed, unless a
    /// move has yet to start it.
    async fn abandon_start(self: &Arc<Self>, id: &str) -> Result<(), ContainerError> {
        self.containers.cancel_restart(id);
        self.volumes.release(id);
        self.containers.set_should_run(id, false).await?;
        let auto_remove = self.containers.stored(id).is_some_and(|stored| stored.spec.auto_remove);
        if auto_remove && !self.fences.has_stopped(id) {
            return self.remove_locked(id, Removal::WithVolumes).await;
        }
        let released = self.networking.release_endpoint(id).await;
        self.networks.release_addresses(id, None);
        released
    }

    pub(crate) async fn remove_locked(self: &Arc<Self>, id: &str, removal: Removal) -> Result<(), ContainerError> {
        self.containers.set_removing(id, true);
        // A stuck `docker cp` must not keep the container from being removed.
        let _stuck = self.files.close_files(id).await;
        // The network goes first, so that the ports are free when waiters learn of the removal.
        let disconnected = if self.is_standalone(id) {
            self.networking.leave_networks(id).await
        } else {
            Ok(())
        };
        let container = id.to_owned();
        let removed = self
            .threads
            .run(self, move |this| this.remove_blocking(&container, removal))
            .await;
        // The entry still exists if the removal failed.
        self.containers.set_removing(id, false);
        removed.and(disconnected)
    }

    /// Makes a stopped container look newly created, so that neither a restart policy nor auto-removal applies to it,
    /// also after a restart of the daemon. Requires the lock.
    pub(crate) async fn park(self: &Arc<Self>, id: &str) -> Result<(), ContainerError> {
        if !self.containers.get(id).is_some_and(|view| view.state.is_finished()) {
            return Ok(());
        }
        self.containers.set_should_run(id, false).await?;
        let id = id.to_owned();
        self.threads
            .run(self, move |this| {
                delete_process(&this.keeper, &id)?;
                this.containers
                    .transition(&id, RunState::is_finished, RunState::Created { pid: 0 });
                this.containers
                    .update_record(&id, |record| record.owner = Owner::User { prepared: false })
            })
            .await
    }

    /// Has the keeper start the waiting process. After a failure, the container is recorded as exited.
    fn start_process(&self, id: &str) -> Result<(), ContainerError> {
        let Err(error) = self.keeper.start(&runtime_id(id)?) else {
            return Ok(());
        };
        self.mounts.release_mounts(id);
        let error = ContainerError::from(error);
        let exit = exit_of_failed_start(&error);
        self.containers.save_exit(id, &exit);
        let never_ran = |state: &RunState| matches!(state, RunState::Created { .. } | RunState::Exited(_));
        self.containers.transition(id, never_ran, RunState::Exited(exit));
        Err(error)
    }

    /// The blocking part of a removal: deletes the container's process, and then everything that it holds.
    fn remove_blocking(&self, id: &str, removal: Removal) -> Result<(), ContainerError> {
        delete_process(&self.keeper, id)?;
        // Notify the owner of the exit here, because the keeper's event may arrive when the container is no longer in
        // the table.
        if let Some(view) = self.containers.get(id)
            && view.record.owner == Owner::Client
            && let RunState::Running { started_at, .. } = view.state
        {
            let exit = ExitInfo {
                started_at,
                ..ExitInfo::unobserved("the container was removed")
            };
            self.notifier
                .notify(view.record.key, Notification::Exited { exit, log: None });
        }
        if removal != Removal::AfterExit {
            return self.free_resources(id, removal);
        }
        // Rename the directories first, so that `free_resources` wakes the waiters before the slow deletion. Every
        // step runs even if an earlier one fails.
        let aside = self.rootfs.set_aside(id);
        let released = self.free_resources(id, removal);
        let synced = self.sync_removal(id);
        self.rootfs.delete_files(&aside).and(synced).and(released)
    }

    fn is_standalone(&self, id: &str) -> bool {
        self.containers.stored(id).is_some()
    }

    /// Makes it durable that the container's directory is gone.
    fn sync_removal(&self, id: &str) -> Result<(), ContainerError> {
        let directory = self.containers.dir(id).data;
        shoal_fs::sync_parent(&directory).map_err(|error| ContainerError::file("sync", directory, error))
    }

    /// Frees the files, images, volumes and name of a container that has no process, and wakes its waiters.
    fn free_resources(&self, id: &str, removal: Removal) -> Result<(), ContainerError> {
        self.rootfs.delete_files(id)?;
        self.volumes.release(id);
        // Sync, so that a standalone container does not return after a power failure. Other containers need no sync,
        // because their owner would remove them again.
        if removal != Removal::AfterExit && self.is_standalone(id) {
            self.sync_removal(id)?;
        }
        if removal != Removal::KeepVolumes
            && let Some(view) = self.containers.get(id)
        {
            self.mounts.remove_anonymous_volumes(&view.record)?;
        }
        self.health.remove(id);
        self.networks.dns_sockets().remove(id);
        if let Some(record) = self.containers.remove(id) {
            self.containers.publish_for(&record, "destroy", BTreeMap::new());
        }
        Ok(())
    }

    fn rename_record(&self, record: &ContainerRecord, name: &str) -> Result<(), ContainerError> {
        if record.name == name {
            let message = "Renaming a container with the same name as its current name";
            return Err(ContainerError::InvalidRequest(message.to_owned()));
        }
        self.containers.unreadable().check_name(name)?;
        let _reservation = self.containers.reserve_name(name, &record.id)?;
        self.containers
            .update_record(&record.id, |record| name.clone_into(&mut record.name))?;
        let renamed = self.containers.inspect(&record.id)?.record;
        write_metadata(&self.containers.dir(&record.id), &renamed);
        self.containers.publish(
            &record.id,
            "rename",
            BTreeMap::from([("oldName".to_owned(), format!("/{}", record.name))]),
        );
        Ok(())
    }
}

fn exit_of_failed_start(error: &ContainerError) -> ExitInfo {
    let code = match error {
        ContainerError::Keeper(KeeperError::Rejected(Failure::Start(failure))) => i32::from(failure.exit_code()),
        _ => START_FAILED_CODE,
    };
    ExitInfo {
        code,
        ..ExitInfo::unobserved(&shoal_fs::chain(error))
    }
}
