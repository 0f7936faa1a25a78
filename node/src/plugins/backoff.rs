//! Decides how long to wait before a plugin is started again. No I/O.

use std::time::Duration;

use shoal_backoff::Delays;

use crate::limits::{PLUGIN_RESTART_BACKOFF, PLUGIN_STABLE_AFTER};

/// The delays between the restarts of one plugin. They start over after a run that lasted long enough.
#[derive(Debug)]
pub(super) struct RestartDelays(Delays);

impl RestartDelays {
    pub(super) fn new() -> Self {
        Self(PLUGIN_RESTART_BACKOFF.start())
    }

    /// Returns the delay after a failure. `uptime` is zero if the plugin did not start.
    pub(super) fn after(&mut self, uptime: Duration) -> Duration {
        if uptime >= PLUGIN_STABLE_AFTER {
            self.0.reset();
        }
        self.0.advance()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_a_limit_and_a_stable_run_resets_it() {
        let shoal_backoff::Backoff { first, longest } = PLUGIN_RESTART_BACKOFF;
        let mut backoff = RestartDelays::new();
        let delays: Vec<Duration> = (0..20).map(|_| backoff.after(Duration::ZERO)).collect();
        assert_eq!([delays[0], delays[1], delays[19]], [first, first * 2, longest]);
        assert_eq!(backoff.after(PLUGIN_STABLE_AFTER), first);
    }
}
