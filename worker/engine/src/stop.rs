//! Ends a container's process: on a stop or kill request, or when the host shuts down. It has no state of its own. A
//! container's ports and DNS names are free before a request returns.
//!
//! The container's lock is not held while waiting for the exit, so a container that is slow to stop can still be killed
//! or removed.
//!
//! The keeper, the separate process that runs the containers, sends the signals. `lock_unfenced` takes a container's
//! lock, but fails while the container is moving to another host.
//!
//! A shutdown is not a stop request of the user: nothing on disk changes, so the next daemon applies each container's
//! restart policy.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::{FuturesUnordered, StreamExt};
use shoal_runtime::client::{Keeper, KeeperError};
use shoal_runtime::defaults::STOP_SIGNAL;
use shoal_runtime::failure::Failure;
use shoal_runtime::signal::Signal;
use shoal_volume::Volumes;
use tokio::sync::{OwnedMutexGuard, watch};

use crate::base::Base;
use crate::containers::Containers;
use crate::fences::Fences;
use crate::gate::StartGate;
use crate::keeper::runtime_id;
use crate::limits::{KEEPER_KILL_DELAY, KILL_WAIT, STOP_TIMEOUT_SECONDS};
use crate::networking::Networking;
use crate::pause::Freezer;
use crate::plan::parse_signal;
use crate::subsystems::Subsystems;
use crate::threads::{Threads, Work};
use crate::volumes::Mounts;
use crate::{ContainerError, Owner, RunState};

#[derive(Debug)]
pub(crate) struct Stopper {
    containers: Arc<Containers>,
    fences: Arc<Fences>,
    keeper: Keeper,
    volumes: Volumes,
    gate: Arc<StartGate>,
    threads: Threads,
    mounts: Arc<Mounts>,
    networking: Arc<Networking>,
    freezer: Arc<Freezer>,
}

impl Stopper {
    pub(crate) fn new(base: &Base, subsystems: &Subsystems) -> Self {
        Self {
            containers: base.containers.clone(),
            fences: base.fences.clone(),
            keeper: base.keeper.clone(),
            volumes: base.volumes.clone(),
            gate: base.gate.clone(),
            threads: base.threads.clone(),
            mounts: subsystems.mounts.clone(),
            networking: subsystems.networking.clone(),
            freezer: subsystems.freezer.clone(),
        }
    }

    pub(crate) async fn stop(
        self: &Arc<Self>,
        reference: &str,
        signal: Option<String>,
        timeout: Option<Duration>,
    ) -> Result<(), ContainerError> {
        let signal = signal.as_deref().map(parse_signal).transpose()?;
        // A container whose files cannot be read has no known stop timeout or restart policy.
        if let Some(state) = self.containers.unreadable().watch(reference) {
            let timeout = timeout.unwrap_or(Duration::from_secs(STOP_TIMEOUT_SECONDS));
            return self.stop_process(reference, state, signal, timeout).await;
        }
        let id = self.containers.resolve(reference)?;
        let lock = self.fences.lock_unfenced(&id).await?;
        let save_result = self.suspend_restart_policy(&id).await;
        let was_awaiting_restart = self.cancel_restart(&id).await?;
        if was_awaiting_restart {
            self.containers.publish(&id, "stop", BTreeMap::new());
            return save_result;
        }
        self.stop_locked(&id, lock, signal, timeout).await.and(save_result)
    }

    /// Saves that the container should not run. The caller must hold the container's lock.
    ///
    /// If the change cannot be saved, it still applies in memory until the daemon restarts. The caller must then stop
    /// the container despite the error, because the container may be what fills the disk.
    async fn suspend_restart_policy(&self, id: &str) -> Result<(), ContainerError> {
        // An aborted move may still be trying to start the container.
        self.fences.cancel_restart(id);
        let Err(error) = self.containers.set_should_run(id, false).await else {
            return Ok(());
        };
        if let Some(mut stored) = self.containers.stored(id).map(Arc::unwrap_or_clone) {
            stored.should_run = false;
            self.containers.set_stored(id, stored);
        }
        Err(ContainerError::StopNotSaved(Box::new(error)))
    }

    /// Sends a signal. After SIGKILL, it waits up to [`KILL_WAIT`] for the exit.
    pub(crate) async fn kill(self: &Arc<Self>, reference: &str, signal: &str) -> Result<(), ContainerError> {
        let signal = parse_signal(signal)?;
        let view = self.containers.inspect(reference)?;
        let id = view.record.id.clone();
        if !view.is_active() {
            return self.reject_kill(id).await;
        }
        let stop_signal = Signal::parse(&view.record.config.stop_signal).ok();
        let mut save_result = Ok(());
        if counts_as_stop(signal, stop_signal, view.record.owner) {
            let _lock = self.fences.lock_unfenced(&id).await?;
            save_result = self.suspend_restart_policy(&id).await;
            let was_awaiting_restart = self.cancel_restart(&id).await?;
            if was_awaiting_restart {
                return save_result;
            }
        } else if view.restarting.is_some() {
            // Between two runs, there is no process to signal.
            return Ok(());
        }
        // As in Docker, a paused container stays paused only if it has a stop signal and this is a different one.
        let unpauses = signal == Signal::KILL || stop_signal.is_none_or(|stop_signal| stop_signal == signal);
        let sent = self.threads.run_as(Work::Signal, self, move |this| {
            this.send_signal(&view.record.id, signal, unpauses)
        });
        match sent.await {
            // The container has just exited.
            Err(ContainerError::Keeper(KeeperError::Rejected(
                Failure::WrongStatus { .. } | Failure::NotFound { .. },
            ))) => {
                self.containers
                    .await_state(&id, KILL_WAIT, |state| !state.is_running())
                    .await;
                self.reject_kill(id).await
            }
            Ok(()) if signal == Signal::KILL => {
                self.mounts.abort_hung_volumes(&id);
                self.containers.await_state(&id, KILL_WAIT, RunState::is_finished).await;
                let _lock = self.containers.lock(&id).await;
                self.networking.release_endpoint(&id).await.and(save_result)
            }
            sent => sent.and(save_result),
        }
    }

    fn send_signal(&self, id: &str, signal: Signal, unpauses: bool) -> Result<(), ContainerError> {
        self.publish_kill(id, signal);
        if unpauses {
            self.freezer.set_paused(id, false)?;
        }
        Ok(self.keeper.signal(&runtime_id(id)?, signal)?)
    }

    /// Answers a kill request for a container that is not running. It frees the ports, which the caller may reuse at
    /// once, and then fails with [`ContainerError::NotRunning`].
    async fn reject_kill(&self, id: String) -> Result<(), ContainerError> {
        let _lock = self.containers.lock(&id).await;
        self.networking.release_endpoint(&id).await?;
        Err(ContainerError::NotRunning(id))
    }

    /// Stops a container whose `lock` the caller has taken. The lock is released while this waits for the exit.
    pub(crate) async fn stop_locked(
        self: &Arc<Self>,
        id: &str,
        lock: OwnedMutexGuard<()>,
        signal: Option<Signal>,
        timeout: Option<Duration>,
    ) -> Result<(), ContainerError> {
        // Read under the lock: the restart policy may have been starting the container.
        let view = self.containers.inspect(id)?;
        let state = self.containers.watch(id)?;
        // A client that supervises the container may stop it before the recorded state shows its start.
        let has_owner = self.containers.stored(id).is_none();
        let may_be_running = view.state.is_running() || (has_owner && !view.state.is_finished());
        if !may_be_running {
            self.networking.release_endpoint(id).await?;
            return Err(ContainerError::Unchanged(id.to_owned()));
        }
        drop(lock);
        let timeout = timeout.unwrap_or(Duration::from_secs(view.record.stop_timeout_s));
        self.stop_process(id, state, signal, timeout).await?;
        let _lock = self.containers.lock(id).await;
        self.networking.release_endpoint(id).await
    }

    /// Sends `signal` or the container's stop signal, then SIGKILL after `timeout`, and waits for the exit.
    async fn stop_process(
        self: &Arc<Self>,
        id: &str,
        mut state: watch::Receiver<RunState>,
        signal: Option<Signal>,
        timeout: Duration,
    ) -> Result<(), ContainerError> {
        let record = self.containers.get(id).map(|view| view.record);
        // Another request can start the next run before this one sees the exit, so any other state also ends the wait.
        let initial = state.borrow().clone();
        let has_ended = |state: &RunState| {
            let has_moved_on = initial.is_running() && *state != initial;
            state.is_finished() || has_moved_on
        };
        let request = |signal, grace| {
            let id = id.to_owned();
            self.threads
                .run_as(Work::Signal, self, move |this| this.request_stop(&id, signal, grace))
        };
        // This function sends SIGKILL itself. The keeper's later deadline applies if the daemon dies meanwhile.
        request(signal, timeout.saturating_add(KEEPER_KILL_DELAY)).await?;
        // The wait's own result is ignored: it fails only if the container has been removed, which also ends the run.
        let timed_out = tokio::time::timeout(timeout, state.wait_for(has_ended)).await.is_err();
        if timed_out {
            request(Some(Signal::KILL), Duration::ZERO).await?;
            self.mounts.abort_hung_volumes(id);
            drop(state.wait_for(has_ended).await);
        }
        if let Some(record) = record {
            self.containers.publish_for(&record, "stop", BTreeMap::new());
        }
        Ok(())
    }

    /// Unpauses the container and has the keeper send the signal, and SIGKILL after `grace`. If the keeper does not
    /// know the container, it is recorded as lost.
    fn request_stop(&self, id: &str, signal: Option<Signal>, grace: Duration) -> Result<(), ContainerError> {
        let configured_signal = || Signal::parse(&self.containers.get(id)?.record.config.stop_signal).ok();
        self.publish_kill(id, signal.or_else(configured_signal).unwrap_or(STOP_SIGNAL));
        self.freezer.set_paused(id, false)?;
        match self.keeper.stop(&runtime_id(id)?, signal, Some(grace)) {
            Err(KeeperError::Rejected(Failure::NotFound { .. })) => {
                self.mounts.release_mounts(id);
                self.containers
                    .transition(id, |state| !state.is_finished(), RunState::Lost);
                Ok(())
            }
            outcome => Ok(outcome?),
        }
    }

    fn publish_kill(&self, id: &str, signal: Signal) {
        self.containers.publish(
            id,
            "kill",
            BTreeMap::from([("signal".to_owned(), signal.number().to_string())]),
        );
    }

    /// Cancels a pending restart, and returns whether there was one. Requires the lock.
    pub(crate) async fn cancel_restart(&self, id: &str) -> Result<bool, ContainerError> {
        let was_pending = self.containers.cancel_restart(id);
        if was_pending {
            self.release_unused_resources(id).await?;
        }
        Ok(was_pending)
    }

    /// Releases the volumes and addresses that were acquired for a restart that does not happen.
    pub(crate) async fn release_unused_resources(&self, id: &str) -> Result<(), ContainerError> {
        let has_restart_request = self
            .containers
            .with_restart(id, |restart| restart.requests > 0)
            .unwrap_or(false);
        if has_restart_request || self.containers.has_process(id) {
            return Ok(());
        }
        self.volumes.release(id);
        self.networking.leave_networks(id).await
    }

    pub(crate) async fn stop_standalone_containers(self: &Arc<Self>) {
        self.gate.begin_shutdown();
        let standalone = self
            .containers
            .all()
            .into_iter()
            .filter(|view| view.record.owner != Owner::Client);
        self.stop_for_shutdown(standalone.map(|view| view.record.id.clone()).collect())
            .await;
    }

    pub(crate) async fn stop_all_containers(self: &Arc<Self>) {
        self.gate.begin_shutdown();
        let mut ids = self.containers.unreadable().live();
        ids.extend(self.containers.all().into_iter().map(|view| view.record.id.clone()));
        self.stop_for_shutdown(ids).await;
    }

    async fn stop_for_shutdown(self: &Arc<Self>, ids: Vec<String>) {
        let mut stops: FuturesUnordered<_> = ids.into_iter().map(|id| self.stop_one_for_shutdown(id)).collect();
        while stops.next().await.is_some() {}
    }

    async fn stop_one_for_shutdown(self: &Arc<Self>, id: String) {
        // A start that began before the shutdown holds the lock until the container runs, so wait for it.
        drop(self.containers.lock(&id).await);
        self.containers.cancel_restart(&id);
        let stopped = if let Some(view) = self.containers.get(&id)
            && let Ok(state) = self.containers.watch(&id)
            && view.state.is_running()
        {
            let grace = Duration::from_secs(view.record.stop_timeout_s);
            let limit = grace.saturating_add(KILL_WAIT);
            tokio::time::timeout(limit, self.stop_process(&id, state, None, grace)).await
        } else if self.containers.unreadable().contains(&id) {
            Ok(self.stop(&id, None, None).await)
        } else {
            return;
        };
        match stopped {
            Ok(Ok(())) => {}
            Ok(Err(error)) => {
                tracing::warn!(
                    container = id,
                    error = &error as &dyn std::error::Error,
                    "failed to stop a container"
                );
            }
            Err(_) => tracing::warn!(container = id, "a container is still running after SIGKILL"),
        }
    }
}

/// Returns whether a kill with `signal` suspends the restart policy, like a stop request. Watchtower stops containers in
/// this way. Other signals, such as SIGHUP for a reload, leave the policy in force.
fn counts_as_stop(signal: Signal, stop_signal: Option<Signal>, owner: Owner) -> bool {
    if signal == Signal::KILL {
        return true;
    }
    match stop_signal {
        Some(stop_signal) => signal == stop_signal,
        // A supervised container has no restart policy here, so its signal need not wait for the lock.
        None => signal == STOP_SIGNAL && owner != Owner::Client,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sigterm_is_the_default_stop_signal() {
        for (signal, stop_signal, expected) in [
            ("TERM", "", true),
            ("HUP", "", false),
            ("KILL", "QUIT", true),
            ("QUIT", "QUIT", true),
            ("TERM", "QUIT", false),
        ] {
            let sent = Signal::parse(signal).unwrap();
            let is_stop = counts_as_stop(sent, Signal::parse(stop_signal).ok(), Owner::User { prepared: true });
            assert_eq!(is_stop, expected, "{signal} with the stop signal {stop_signal:?}");
        }
        assert!(!counts_as_stop(STOP_SIGNAL, None, Owner::Client));
    }
}
