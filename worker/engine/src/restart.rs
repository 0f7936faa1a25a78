//! Handles the exits of standalone containers: releases their endpoints, then removes them or performs the
//! restart that `restart_policy` has decided on. At startup it also restores endpoints and handles the exits that
//! happened while the daemon was down. It owns the queue of exits and the timers of pending restarts.
//!
//! A container is restarted after the containers whose namespaces it joins or that it links to.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_network::{ContainerRef, HostNetworks};
use shoal_spawn::boxed;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::base::Base;
use crate::containers::Containers;
use crate::create::Creator;
use crate::gate::StartGate;
use crate::lifecycle::{Lifecycle, Removal, Starter};
use crate::limits::DEPENDENCY_WAIT;
use crate::networking::{Networking, endpoints};
use crate::stop::Stopper;
use crate::subsystems::Subsystems;
use crate::{ContainerError, ExitInfo, Owner, RestartPolicy, RunState};

/// The engine's background work.
#[derive(Debug)]
pub struct Supervisor {
    restarter: Arc<Restarter>,
    exits: mpsc::Receiver<String>,
}

/// A restart that the restart policy has asked for.
#[derive(Debug)]
struct PendingRestart {
    /// The exit, or the failed start, that the restart follows. It also identifies the restart.
    exit: ExitInfo,
    delay: Duration,
}

impl Supervisor {
    pub(crate) fn new(
        base: &Base,
        subsystems: &Subsystems,
        creator: Arc<Creator>,
        stopper: Arc<Stopper>,
        lifecycle: Arc<Lifecycle>,
        exits: mpsc::Receiver<String>,
    ) -> Self {
        Self {
            restarter: Arc::new(Restarter::new(base, subsystems, creator, stopper, lifecycle)),
            exits,
        }
    }

    /// Runs until the future is dropped, which leaves the containers running.
    pub async fn run(self) {
        let Self { restarter, mut exits } = self;
        let mut handlers = restarter.recover_at_startup().await;
        while let Some(id) = exits.recv().await {
            // Free the handlers that have finished.
            while handlers.try_join_next().is_some() {}
            let restarter = restarter.clone();
            handlers.spawn(boxed(async move {
                if let Some(pending) = restarter.handle_exit(&id).await {
                    restarter.restart_after_delay(id, pending).await;
                }
            }));
        }
    }
}

#[derive(Debug)]
struct Restarter {
    containers: Arc<Containers>,
    networks: HostNetworks,
    gate: Arc<StartGate>,
    networking: Arc<Networking>,
    creator: Arc<Creator>,
    stopper: Arc<Stopper>,
    lifecycle: Arc<Lifecycle>,
}

impl Restarter {
    fn new(
        base: &Base,
        subsystems: &Subsystems,
        creator: Arc<Creator>,
        stopper: Arc<Stopper>,
        lifecycle: Arc<Lifecycle>,
    ) -> Self {
        Self {
            containers: base.containers.clone(),
            networks: base.networks.clone(),
            gate: base.gate.clone(),
            networking: subsystems.networking.clone(),
            creator,
            stopper,
            lifecycle,
        }
    }

    /// Restores the networks, and handles the containers that the daemon finds exited. Returns the tasks of the
    /// restarts that this has scheduled.
    async fn recover_at_startup(self: &Arc<Self>) -> JoinSet<()> {
        let exited = self.restore_endpoints().await.unwrap_or_else(|error| {
            tracing::error!(
                error = &error as &dyn std::error::Error,
                "failed to restore the local networks"
            );
            Vec::new()
        });
        // No container can be locked before this call, and `handle_exit` takes that lock.
        self.containers.set_restored();
        let mut handlers = JoinSet::new();
        // The containers that keep their overlay addresses: those that have a process or are about to restart.
        let mut active: BTreeSet<String> = self.containers.unreadable().live().into_iter().collect();
        for id in exited {
            if let Some(pending) = self.handle_exit(&id).await {
                active.insert(id.clone());
                handlers.spawn(boxed(self.clone().restart_after_delay(id, pending)));
            }
        }
        let live = self
            .containers
            .all()
            .into_iter()
            .filter(|view| view.state.has_process());
        active.extend(live.map(|view| view.record.id.clone()));
        // Releases the overlay addresses of all other containers.
        self.networks.finish_restore(&active);
        handlers
    }

    /// Restores the endpoints of live containers. Applies the restart policies of those that have exited, so that the
    /// ones that will restart keep their addresses. Returns the IDs of the exited containers.
    async fn restore_endpoints(&self) -> Result<Vec<String>, ContainerError> {
        let mut live = self.networking.unreadable_endpoints();
        let mut exited = Vec::new();
        for view in self.containers.all() {
            let id = view.record.id.clone();
            let Some(spec) = self.containers.spec(&id) else {
                continue;
            };
            if view.state.has_process() && spec.has_endpoint() {
                live.push((id, spec.name.clone(), endpoints(&spec)));
            } else if let RunState::Exited(exit) = view.state {
                // No restart policy applies to a container whose first start has failed.
                let was_never_prepared = view.record.owner == Owner::User { prepared: false };
                if was_never_prepared && !self.containers.may_run(&id) {
                    continue;
                }
                // With `always`, a new daemon also starts a container that the user has stopped.
                if spec.restart_policy == RestartPolicy::Always
                    && let Err(error) = self.containers.set_should_run(&id, true).await
                {
                    // The other containers still need their endpoints and restarts.
                    let error = &error as &dyn std::error::Error;
                    tracing::warn!(
                        container = id.as_str(),
                        error,
                        "failed to mark a stopped container for restart; it stays stopped"
                    );
                }
                exited.push((id, exit));
            }
        }
        self.networks.restore(&live).await?;
        for (id, exit) in &exited {
            self.containers.on_daemon_start(id, exit);
            // Reserve the container's fixed addresses before anything starts, so that no other container takes them.
            if self.containers.pending_restart(id).is_some()
                && let Some(spec) = self.containers.spec(id)
            {
                self.networks
                    .reserve_addresses(ContainerRef { id, name: &spec.name }, &endpoints(&spec));
            }
        }
        Ok(exited.into_iter().map(|(id, _)| id).collect())
    }

    /// Cleans up after an exit. Returns the restart that is to follow, if any.
    async fn handle_exit(&self, id: &str) -> Option<PendingRestart> {
        let _lock = self.containers.lock(id).await;
        let has_exited = matches!(self.containers.get(id)?.state, RunState::Exited(_));
        let restart_state = self.containers.with_restart(id, |state| state.clone())?;
        let stored = self.containers.stored(id)?;
        // A restart request or a move is in progress, and decides what happens to the container.
        if restart_state.is_suspended() {
            return None;
        }
        let spec = &stored.spec;
        // During a host shutdown, the restart policy is left to the next daemon.
        let awaits_reboot =
            self.gate.check_not_shutting_down().is_err() && stored.restart_policy() != RestartPolicy::No;
        let cleaned = if !has_exited {
            Ok(())
        } else if spec.auto_remove {
            self.lifecycle.remove_locked(id, Removal::AfterExit).await
        } else if restart_state.pending.is_some() || awaits_reboot {
            // The container will run again, so it keeps its addresses.
            let released = self.networking.release_endpoint(id).await;
            self.networks
                .reserve_addresses(ContainerRef { id, name: &spec.name }, &endpoints(spec));
            released
        } else {
            self.networking.leave_networks(id).await
        };
        if let Err(error) = cleaned {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(container = id, error, "failed to clean up after a container exited");
        }
        let delay = restart_state.delay();
        restart_state.pending.map(|exit| PendingRestart { exit, delay })
    }

    /// Restarts the container after the delay, and tries again for as long as the restart policy asks for that.
    async fn restart_after_delay(self: Arc<Self>, id: String, pending: PendingRestart) {
        let mut next = Some(pending);
        while let Some(PendingRestart { exit, delay }) = next {
            tokio::time::sleep(delay).await;
            next = self.restart(&id, &exit).await;
        }
    }

    /// Performs the restart that is pending for `exit`. Returns the next attempt if it fails and is to be retried.
    async fn restart(&self, id: &str, exit: &ExitInfo) -> Option<PendingRestart> {
        // After a timeout, the start reports the dependency that is not running.
        let _timed_out = tokio::time::timeout(DEPENDENCY_WAIT, self.await_dependencies(id)).await;
        // A client may start, stop or remove the container at any time until the lock is taken.
        if self.containers.pending_restart(id).as_ref() != Some(exit) {
            return None;
        }
        let acquired = self.creator.acquire_remote_resources(id).await;
        let _lock = self.containers.lock(id).await;
        let outcome = match self.containers.pending_restart(id) {
            Some(pending) if pending == *exit => self.lifecycle.start_locked(id, acquired, Starter::Policy).await,
            // The container has run and exited again, and the handler of that exit restarts it.
            Some(_) => Ok(()),
            // A client has cancelled the restart.
            None => self.stopper.release_unused_resources(id).await,
        };
        let error = outcome.err()?;
        tracing::warn!(
            container = id,
            error = &error as &dyn std::error::Error,
            "failed to restart a container"
        );
        let restart_state = self.containers.with_restart(id, |state| state.clone())?;
        let delay = restart_state.delay();
        // A failed start that is to be retried has replaced `exit` as the pending one.
        let failure = restart_state.pending.filter(|pending| pending != exit)?;
        Some(PendingRestart { exit: failure, delay })
    }

    async fn await_dependencies(&self, id: &str) {
        let Some(stored) = self.containers.stored(id) else {
            return;
        };
        let linked = stored.spec.links.iter().filter_map(|link| link.split(':').next());
        let references = stored.spec.joined_containers().chain(linked);
        let dependencies: Vec<String> = references
            .filter_map(|reference| self.containers.resolve(reference).ok())
            .collect();
        for dependency in dependencies {
            self.containers.await_restart(&dependency).await;
        }
    }
}
