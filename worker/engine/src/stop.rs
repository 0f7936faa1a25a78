//! Ends a container's process on request: stop, restart and kill.
//!
//! The container's lock is not held while waiting for the exit, so a container that is slow to stop can still be killed
//! or removed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_runtime::client::KeeperError;
use shoal_runtime::defaults::STOP_SIGNAL;
use shoal_runtime::failure::Failure;
use shoal_runtime::signal::Signal;
use tokio::sync::{OwnedMutexGuard, watch};

use crate::engine::{Inner, runtime_id};
use crate::limits::{KEEPER_KILL_DELAY, KILL_WAIT, STOP_TIMEOUT_SECONDS};
use crate::process::parse_signal;
use crate::threads::Work;
use crate::{ContainerError, Engine, RunState};

impl Engine {
    /// Sends the stop signal, and SIGKILL after `timeout`. Both default to the container's settings. Returns when the
    /// container has exited and released its ports. A restarting container stays stopped.
    ///
    /// Fails with [`ContainerError::Unchanged`] if it is not running. An unreadable container can be stopped by its ID.
    pub async fn stop(
        &self,
        reference: &str,
        signal: Option<String>,
        timeout: Option<Duration>,
    ) -> Result<(), ContainerError> {
        let signal = signal.as_deref().map(parse_signal).transpose()?;
        if let Some(state) = self.inner.unreadable.watch(reference) {
            let timeout = timeout.unwrap_or(Duration::from_secs(STOP_TIMEOUT_SECONDS));
            return self.stop_process(reference, state, signal, timeout).await;
        }
        let id = self.resolve(reference)?;
        let lock = self.lock_unfenced(&id).await?;
        let saved = self.record_stop(&id).await;
        if self.cancel_restart(&id).await? {
            self.inner.publish(&id, "stop", BTreeMap::new());
            return saved;
        }
        self.stop_locked(&id, lock, signal, timeout).await.and(saved)
    }

    /// Suspends the restart policy. If that cannot be stored, it still holds until the daemon restarts, and the caller
    /// must stop the container anyway: it may be what fills the disk. Requires the lock.
    async fn record_stop(&self, id: &str) -> Result<(), ContainerError> {
        self.inner.moves.cancel_restart(id);
        let Err(error) = self.set_should_run(id, false).await else { return Ok(()) };
        if let Some(mut stored) = self.inner.index.stored(id).map(Arc::unwrap_or_clone) {
            stored.should_run = false;
            self.inner.index.set_stored(id, stored);
        }
        Err(ContainerError::StopNotSaved(Box::new(error)))
    }

    /// Stops the container if it is running, then starts it. The exit in between triggers neither auto-removal nor the
    /// restart policy. The stop is not stored, so if the daemon or the host goes down first, the policy still applies.
    pub async fn restart(
        &self,
        reference: &str,
        signal: Option<String>,
        timeout: Option<Duration>,
    ) -> Result<(), ContainerError> {
        let signal = signal.as_deref().map(parse_signal).transpose()?;
        let record = self.inspect(reference)?.record;
        let id = &record.id;
        self.check_not_shutting_down()?;
        let lock = self.lock_unfenced(id).await?;
        self.inner.index.with_entry(id, |entry| entry.restart.requests += 1);
        self.inner.index.cancel_restart(id);
        let stopped = match self.stop_locked(id, lock, signal, timeout).await {
            Ok(()) | Err(ContainerError::Unchanged(_)) => Ok(self.acquire_remote_resources(id).await),
            Err(error) => Err(error),
        };
        let _lock = self.lock(id).await;
        self.inner.index.with_entry(id, |entry| entry.restart.requests -= 1);
        match self.start_on_request(id, stopped?).await {
            // Another request may have started it.
            Ok(()) | Err(ContainerError::Unchanged(_)) => self.inner.publish_for(&record, "restart", BTreeMap::new()),
            failed => return failed,
        }
        Ok(())
    }

    /// Sends a signal. After SIGKILL, returns when the container has exited and released its ports, as Docker does.
    /// SIGKILL and a stop signal that the container or its image sets suspend the restart policy, like a stop.
    pub async fn kill(&self, reference: &str, signal: &str) -> Result<(), ContainerError> {
        let signal = parse_signal(signal)?;
        let view = self.inspect(reference)?;
        let id = view.record.id.clone();
        if !view.is_active() {
            return self.kill_exited(id).await;
        }
        let own = Signal::parse(&view.record.config.stop_signal).ok();
        let mut saved = Ok(());
        // Other signals, such as SIGHUP for a reload, leave the restart policy in force.
        if signal == Signal::KILL || own == Some(signal) {
            let _lock = self.lock_unfenced(&id).await?;
            saved = self.record_stop(&id).await;
            if self.cancel_restart(&id).await? {
                return saved;
            }
        } else if view.restarting.is_some() {
            return Ok(());
        }
        // As in Docker, a paused container stays paused only if it has a stop signal and this is a different one.
        let thaws = signal == Signal::KILL || own.is_none_or(|own| own == signal);
        let sent = self.blocking_as(Work::Signal, move |inner| {
            let id = &view.record.id;
            inner.publish_kill(id, signal);
            if thaws {
                inner.set_paused(id, false)?;
            }
            Ok(inner.keeper.signal(&runtime_id(id)?, signal)?)
        });
        match sent.await {
            // The container has just exited.
            Err(ContainerError::Keeper(KeeperError::Rejected(
                Failure::WrongStatus { .. } | Failure::NotFound { .. },
            ))) => {
                self.await_state(&id, KILL_WAIT, |state| !state.is_running()).await;
                self.kill_exited(id).await
            }
            Ok(()) if signal == Signal::KILL => {
                self.abort_hung_volumes(&id);
                self.await_state(&id, KILL_WAIT, RunState::is_finished).await;
                let _lock = self.lock(&id).await;
                self.release_endpoint(&id).await.and(saved)
            }
            sent => sent.and(saved),
        }
    }

    /// Fails with [`ContainerError::NotRunning`] once the ports are free, because the caller may reuse them at once.
    async fn kill_exited(&self, id: String) -> Result<(), ContainerError> {
        let _lock = self.lock(&id).await;
        self.release_endpoint(&id).await?;
        Err(ContainerError::NotRunning(id))
    }

    pub(crate) async fn stop_locked(
        &self,
        id: &str,
        lock: OwnedMutexGuard<()>,
        signal: Option<Signal>,
        timeout: Option<Duration>,
    ) -> Result<(), ContainerError> {
        // Read under the lock: the restart policy may have been starting the container.
        let (view, state) = (self.inspect(id)?, self.watch(id)?);
        // An owner may stop a container whose start the recorded state does not show yet.
        let has_owner = self.inner.index.stored(id).is_none();
        if view.state.is_finished() || !(has_owner || view.state.is_running()) {
            self.release_endpoint(id).await?;
            return Err(ContainerError::Unchanged(id.to_owned()));
        }
        drop(lock);
        let timeout = timeout.unwrap_or(Duration::from_secs(view.record.stop_timeout_s));
        self.stop_process(id, state, signal, timeout).await?;
        let _lock = self.lock(id).await;
        self.release_endpoint(id).await
    }

    /// Sends `signal` or the container's stop signal, then SIGKILL after `timeout`, and waits for the exit.
    pub(crate) async fn stop_process(
        &self,
        id: &str,
        mut state: watch::Receiver<RunState>,
        signal: Option<Signal>,
        timeout: Duration,
    ) -> Result<(), ContainerError> {
        let record = self.inner.index.get(id).map(|view| view.record);
        // Another request can start the next run before this one sees the exit.
        let run = state.borrow().clone();
        let has_ended = |state: &RunState| state.is_finished() || (run.is_running() && *state != run);
        let request = |signal, grace| {
            let id = id.to_owned();
            self.blocking_as(Work::Signal, move |inner| inner.request_stop(&id, signal, grace))
        };
        request(signal, timeout.saturating_add(KEEPER_KILL_DELAY)).await?;
        // An error from the watch means that the container has been removed.
        if tokio::time::timeout(timeout, state.wait_for(has_ended)).await.is_err() {
            request(Some(Signal::KILL), Duration::ZERO).await?;
            self.abort_hung_volumes(id);
            drop(state.wait_for(has_ended).await);
        }
        if let Some(record) = record {
            self.inner.publish_for(&record, "stop", BTreeMap::new());
        }
        Ok(())
    }
}

impl Inner {
    fn request_stop(&self, id: &str, signal: Option<Signal>, grace: Duration) -> Result<(), ContainerError> {
        let own = || Signal::parse(&self.index.get(id)?.record.config.stop_signal).ok();
        self.publish_kill(id, signal.or_else(own).unwrap_or(STOP_SIGNAL));
        self.set_paused(id, false)?;
        match self.keeper.stop(&runtime_id(id)?, signal, Some(grace)) {
            Err(KeeperError::Rejected(Failure::NotFound { .. })) => {
                self.release_mounts(id);
                self.index.transition(id, |state| !state.is_finished(), RunState::Lost);
                Ok(())
            }
            outcome => Ok(outcome?),
        }
    }

    fn publish_kill(&self, id: &str, signal: Signal) {
        self.publish(id, "kill", BTreeMap::from([("signal".to_owned(), signal.number().to_string())]));
    }
}
