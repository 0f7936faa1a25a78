//! Handles the exits of containers whose spec is stored: releases their endpoints, then applies auto-removal or the
//! restart policy. At startup it also restores endpoints and handles the exits that happened while the daemon was down.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_network::ContainerRef;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use crate::limits::{RESTART_DELAY_MAX, RESTART_DELAY_MIN, RESTART_DELAY_RESET};
use crate::{ContainerError, Engine, ExitInfo, RestartPolicy, RunState};

/// The engine's background work.
#[derive(Debug)]
pub struct Supervisor {
    engine: Engine,
    exits: mpsc::Receiver<String>,
}

/// The data that a container's lock protects.
#[derive(Debug, Default)]
pub(crate) struct RestartState {
    /// A restart request is between its stop and its start.
    pub(crate) requested: bool,
    /// Consecutive automatic restarts.
    count: u32,
    /// The delay before the latest of them.
    delay: Duration,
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
            if let Some(delay) = engine.handle_exit(&id).await {
                active.insert(id.clone());
                handlers.spawn(engine.clone().restart_after(id, delay));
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
                if let Some(delay) = engine.handle_exit(&id).await {
                    engine.restart_after(id, delay).await;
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
            if view.state.has_process() && spec.network_mode != "host" {
                live.push((id, spec.name, spec.networks));
            } else if matches!(view.state, RunState::Exited(_)) {
                if spec.restart_policy == RestartPolicy::Always {
                    self.set_should_run(&id, true).await?;
                }
                exited.push(id);
            }
        }
        self.inner.networks.restore(&live).await?;
        Ok(exited)
    }

    /// Cleans up after an exit. Returns the delay before the restart, if the policy asks for one.
    async fn handle_exit(&self, id: &str) -> Option<Duration> {
        let mut restart = self.lock(id).await;
        let stored = self.inner.index.stored(id).filter(|_| !restart.requested)?;
        let RunState::Exited(exit) = self.inner.index.get(id)?.state else { return None };
        let spec = &stored.spec;
        let policy = if stored.should_run && !spec.auto_remove { spec.restart_policy } else { RestartPolicy::No };
        let delay = restart.next_delay(policy, &exit);
        let cleaned = if spec.auto_remove {
            self.remove_locked(id, true).await
        } else if delay.is_some() {
            let released = self.release_endpoint(id).await;
            self.inner.networks.reserve_addresses(ContainerRef { id, name: &spec.name }, &spec.networks);
            released
        } else {
            self.leave_networks(id).await
        };
        if let Err(error) = cleaned {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(container = id, error, "failed to clean up after a container exited");
        }
        delay
    }

    async fn restart_after(self, id: String, delay: Duration) {
        tokio::time::sleep(delay).await;
        if self.check_not_shutting_down().is_err() {
            return;
        }
        let acquired = self.acquire_remote_resources(&id).await;
        let _lock = self.lock(&id).await;
        // The user may have started, stopped or removed the container in the meantime.
        if self.has_process(&id) {
            return;
        }
        if !self.should_run(&id) {
            return self.inner.volumes.release(&id);
        }
        if let Err(error) = self.start_locked(&id, acquired).await {
            tracing::warn!(container = id, error = &error as &dyn std::error::Error, "failed to restart a container");
        }
    }
}

impl RestartState {
    /// Counts an exit, and returns the delay before the restart. `None` means no restart, and resets the backoff.
    fn next_delay(&mut self, policy: RestartPolicy, exit: &ExitInfo) -> Option<Duration> {
        let restarts = match policy {
            RestartPolicy::No => false,
            RestartPolicy::Always | RestartPolicy::UnlessStopped => true,
            RestartPolicy::OnFailure(limit) => exit.code != 0 && (limit == 0 || self.count < limit),
        };
        if !restarts {
            *self = Self::default();
            return None;
        }
        self.count += 1;
        self.delay = if exit.finished_at.since(exit.started_at) > RESTART_DELAY_RESET {
            RESTART_DELAY_MIN
        } else {
            (self.delay * 2).clamp(RESTART_DELAY_MIN, RESTART_DELAY_MAX)
        };
        Some(self.delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_until_the_retry_limit_and_a_long_run_resets_it() {
        let long = ExitInfo::unobserved("");
        let short = ExitInfo { started_at: long.finished_at, ..long.clone() };
        let mut state = RestartState::default();
        let delays = [&short, &short, &long, &short]
            .map(|exit| state.next_delay(RestartPolicy::OnFailure(3), exit).map(|delay| delay.as_millis()));
        assert_eq!(delays, [Some(100), Some(200), Some(100), None]);
        assert_eq!(state.next_delay(RestartPolicy::OnFailure(0), &ExitInfo { code: 0, ..short }), None);
    }
}
