//! Handles the exits of containers whose spec is stored: releases their endpoints, then removes them or performs the
//! restart that `restart_policy` has decided on. At startup it also restores endpoints and handles the exits that
//! happened while the daemon was down.
//!
//! A container is restarted after the containers whose namespaces it joins or that it links to.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_network::ContainerRef;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::limits::DEPENDENCY_WAIT;
use crate::networks::endpoints;
use crate::{ContainerError, Engine, ExitInfo, RestartPolicy, RunState};

/// The engine's background work.
#[derive(Debug)]
pub struct Supervisor {
    engine: Engine,
    exits: mpsc::Receiver<String>,
}

impl Supervisor {
    pub(crate) fn new(engine: Engine, exits: mpsc::Receiver<String>) -> Self {
        Self { engine, exits }
    }

    /// Runs until the future is dropped, which leaves the containers running.
    pub async fn run(self) {
        let Self { engine, mut exits } = self;
        let exited = engine.restore().await.unwrap_or_else(|error| {
            tracing::error!(error = &error as &dyn std::error::Error, "failed to restore the local networks");
            Vec::new()
        });
        engine.inner.restored.send_replace(true);
        let mut handlers = JoinSet::new();
        let mut active: BTreeSet<String> = engine.live_unreadable().into_iter().collect();
        for id in exited {
            if let Some((exit, delay)) = engine.handle_exit(&id).await {
                active.insert(id.clone());
                handlers.spawn(engine.clone().restart_after(id, exit, delay));
            }
        }
        let live = engine.inner.index.all().into_iter().filter(|view| view.state.has_process());
        active.extend(live.map(|view| view.record.id.clone()));
        // Releases the overlay addresses of all other containers.
        engine.inner.networks.finish_restore(&active);
        while let Some(id) = exits.recv().await {
            while handlers.try_join_next().is_some() {}
            let engine = engine.clone();
            handlers.spawn(async move {
                if let Some((exit, delay)) = engine.handle_exit(&id).await {
                    engine.restart_after(id, exit, delay).await;
                }
            });
        }
    }
}

impl Engine {
    /// Restores the endpoints of live containers, and returns the IDs of those that have exited.
    async fn restore(&self) -> Result<Vec<String>, ContainerError> {
        let (mut live, mut exited) = (self.unreadable_endpoints(), Vec::new());
        for view in self.inner.index.all() {
            let id = view.record.id.clone();
            let Some(spec) = self.spec(&id) else { continue };
            if view.state.has_process() && spec.has_endpoint() {
                live.push((id, spec.name.clone(), endpoints(&spec)));
            } else if let RunState::Exited(exit) = view.state {
                if spec.restart_policy == RestartPolicy::Always {
                    self.set_should_run(&id, true).await?;
                }
                exited.push((id, exit));
            }
        }
        self.inner.networks.restore(&live).await?;
        for (id, exit) in &exited {
            self.inner.index.with_entry(id, |entry| entry.restart.on_daemon_start(entry.restart_policy(), exit));
        }
        Ok(exited.into_iter().map(|(id, _)| id).collect())
    }

    /// Cleans up after an exit. Returns the exit and the delay if a restart is pending.
    async fn handle_exit(&self, id: &str) -> Option<(ExitInfo, Duration)> {
        let _lock = self.lock(id).await;
        let has_exited = matches!(self.inner.index.get(id)?.state, RunState::Exited(_));
        let restart = self.inner.index.with_entry(id, |entry| entry.restart.clone())?;
        let stored = self.inner.index.stored(id).filter(|_| !restart.is_suspended())?;
        let spec = &stored.spec;
        let awaits_reboot = self.check_not_shutting_down().is_err() && stored.restart_policy() != RestartPolicy::No;
        let cleaned = if !has_exited {
            Ok(())
        } else if spec.auto_remove {
            self.remove_locked(id, true).await
        } else if restart.pending.is_some() || awaits_reboot {
            let released = self.release_endpoint(id).await;
            self.inner.networks.reserve_addresses(ContainerRef { id, name: &spec.name }, &endpoints(spec));
            released
        } else {
            self.leave_networks(id).await
        };
        if let Err(error) = cleaned {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(container = id, error, "failed to clean up after a container exited");
        }
        Some((restart.pending?, restart.delay))
    }

    async fn restart_after(self, id: String, exit: ExitInfo, delay: Duration) {
        tokio::time::sleep(delay).await;
        // After a timeout, the start reports the dependency that is not running.
        let _timed_out = tokio::time::timeout(DEPENDENCY_WAIT, self.await_dependencies(&id)).await;
        // A client may start, stop or remove the container at any time until the lock is taken.
        if self.pending_restart(&id).as_ref() != Some(&exit) {
            return;
        }
        let acquired = self.acquire_remote_resources(&id).await;
        let _lock = self.lock(&id).await;
        let outcome = match self.pending_restart(&id) {
            Some(pending) if pending == exit => self.start_locked(&id, acquired).await,
            Some(_) => Ok(()),
            None => self.release_unused_resources(&id).await,
        };
        if let Err(error) = outcome {
            tracing::warn!(container = id, error = &error as &dyn std::error::Error, "failed to restart a container");
        }
    }

    async fn await_dependencies(&self, id: &str) {
        let Some(stored) = self.inner.index.stored(id) else { return };
        let linked = stored.spec.links.iter().filter_map(|link| link.split(':').next());
        let references = stored.spec.joined_containers().chain(linked);
        let dependencies: Vec<String> = references.filter_map(|reference| self.resolve(reference).ok()).collect();
        for dependency in dependencies {
            self.await_restart(&dependency).await;
        }
    }

    /// Returns when the container has no pending restart.
    pub(crate) async fn await_restart(&self, id: &str) {
        let Ok(mut state) = self.watch(id) else { return };
        while self.pending_restart(id).is_some() && state.changed().await.is_ok() {}
    }

    /// Cancels a pending restart, and returns whether there was one. Requires the lock.
    pub(crate) async fn cancel_restart(&self, id: &str) -> Result<bool, ContainerError> {
        let was_pending = self.inner.index.cancel_restart(id);
        if was_pending {
            self.release_unused_resources(id).await?;
        }
        Ok(was_pending)
    }

    /// Releases the volumes and addresses that were acquired for a restart that does not happen.
    pub(crate) async fn release_unused_resources(&self, id: &str) -> Result<(), ContainerError> {
        let is_requested = self.inner.index.with_entry(id, |entry| entry.restart.requests > 0).unwrap_or(false);
        if is_requested || self.has_process(id) {
            return Ok(());
        }
        self.inner.volumes.release(id);
        self.leave_networks(id).await
    }

    fn pending_restart(&self, id: &str) -> Option<ExitInfo> {
        self.inner.index.with_entry(id, |entry| entry.restart.pending.clone())?
    }
}
