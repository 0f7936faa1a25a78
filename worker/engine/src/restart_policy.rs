//! Decides whether and when a restart policy starts a container again. This module does no I/O.

use std::time::Duration;

use crate::limits::{RESTART_BACKOFF, RESTART_DELAY_RESET};
use crate::{ExitInfo, RestartPolicy};

/// The restart history of one container. It changes atomically with the container's state, so a container that will be
/// restarted never appears to have stopped.
#[derive(Debug, Clone, Default)]
pub(crate) struct RestartState {
    /// Restart requests that are between their stop and their start. They suspend the policy and auto-removal.
    pub(crate) requests: u32,
    /// Whether the container is being moved to or from another host, which also suspends the policy and auto-removal.
    pub(crate) is_fenced: bool,
    /// Automatic restarts, including the pending one.
    pub(crate) count: u32,
    /// How many delays of the backoff have been used since it was last reset.
    delays_used: u32,
    /// The exit after which the container is waiting to be started.
    pub(crate) pending: Option<ExitInfo>,
}

impl RestartState {
    pub(crate) fn with_count(count: u32) -> Self {
        Self {
            count,
            ..Self::default()
        }
    }

    /// The pending restart that clients see. The first start by a new daemon does not count as one.
    pub(crate) fn restarting(&self) -> Option<&ExitInfo> {
        if self.count > 0 { self.pending.as_ref() } else { None }
    }

    /// The delay before the latest restart, or zero if there has been none since the last reset.
    pub(crate) fn delay(&self) -> Duration {
        match self.delays_used.checked_sub(1) {
            Some(retries) => RESTART_BACKOFF.delay(retries),
            None => Duration::ZERO,
        }
    }

    /// Makes a restart pending if the policy asks for one.
    pub(crate) fn on_exit(&mut self, policy: RestartPolicy, exit: &ExitInfo) {
        if !self.should_restart(policy, exit) {
            self.pending = None;
            return;
        }
        self.pending = Some(exit.clone());
        self.count = self.count.saturating_add(1);
        let ran_long = exit.finished_at.since(exit.started_at) > RESTART_DELAY_RESET;
        self.delays_used = if ran_long {
            1
        } else {
            self.delays_used.saturating_add(1)
        };
    }

    /// Handles a container that a new daemon finds exited. As in Docker, reboots do not use up its retries.
    pub(crate) fn on_daemon_start(&mut self, policy: RestartPolicy, exit: &ExitInfo) {
        if self.pending.is_none() && self.should_restart(policy, exit) {
            self.count = 0;
            self.delays_used = 1;
            self.pending = Some(exit.clone());
        }
    }

    /// Resets the count and the backoff, for a start that a client requested. A pending restart is left in place: the
    /// outcome of that start clears it, and wakes those who wait for it.
    pub(crate) fn reset(&mut self) {
        self.count = 0;
        self.delays_used = 0;
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.requests > 0 || self.is_fenced
    }

    fn should_restart(&self, policy: RestartPolicy, exit: &ExitInfo) -> bool {
        if self.is_suspended() {
            return false;
        }
        match policy {
            RestartPolicy::No => false,
            RestartPolicy::Always | RestartPolicy::UnlessStopped => true,
            RestartPolicy::OnFailure(limit) => {
                let has_retries_left = limit == 0 || self.count < limit;
                exit.code != 0 && has_retries_left
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_until_the_retry_limit_and_a_long_run_resets_it() {
        let long = ExitInfo::unobserved("");
        let short = ExitInfo {
            started_at: long.finished_at,
            ..long.clone()
        };
        let mut state = RestartState::default();
        let delays = [&short, &short, &long, &short].map(|exit| {
            state.on_exit(RestartPolicy::OnFailure(3), exit);
            state.restarting().map(|_| state.delay().as_millis())
        });
        assert_eq!((delays, state.count), ([Some(100), Some(200), Some(100), None], 3));
        state.reset();
        state.on_exit(RestartPolicy::OnFailure(0), &ExitInfo { code: 0, ..short });
        assert_eq!((state.pending, state.count), (None, 0));
    }

    #[test]
    fn a_new_daemon_renews_the_retries_unless_they_are_used_up() {
        let exit = ExitInfo::unobserved("");
        for (count, expected) in [(2, (true, 0)), (3, (false, 3))] {
            let mut state = RestartState::with_count(count);
            state.on_daemon_start(RestartPolicy::OnFailure(3), &exit);
            assert_eq!((state.pending.is_some(), state.count), expected);
            assert_eq!(state.restarting(), None);
        }
    }

    #[test]
    fn a_restart_request_suspends_the_policy() {
        let mut state = RestartState {
            requests: 1,
            ..RestartState::default()
        };
        state.on_exit(RestartPolicy::Always, &ExitInfo::unobserved(""));
        assert_eq!((state.pending, state.count), (None, 0));
    }
}
