//! Decides how long to wait before a plugin is started again. No I/O.

use std::time::Duration;

use crate::limits::{PLUGIN_RESTART_DELAY, PLUGIN_RESTART_DELAY_MAX, PLUGIN_STABLE_AFTER};

#[derive(Debug, Default)]
pub(super) struct Backoff(Duration);

impl Backoff {
    /// Returns the delay after a failure. `uptime` is zero if the plugin did not start.
    pub(super) fn after(&mut self, uptime: Duration) -> Duration {
        let previous = if uptime >= PLUGIN_STABLE_AFTER {
            Duration::ZERO
        } else {
            self.0
        };
        self.0 = (previous * 2).clamp(PLUGIN_RESTART_DELAY, PLUGIN_RESTART_DELAY_MAX);
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_delay_doubles_up_to_a_limit_and_a_stable_run_resets_it() {
        let mut backoff = Backoff::default();
        let delays: Vec<Duration> = (0..20).map(|_| backoff.after(Duration::ZERO)).collect();
        assert_eq!(
            [delays[0], delays[1], delays[19]],
            [PLUGIN_RESTART_DELAY, PLUGIN_RESTART_DELAY * 2, PLUGIN_RESTART_DELAY_MAX]
        );
        assert_eq!(backoff.after(PLUGIN_STABLE_AFTER), PLUGIN_RESTART_DELAY);
    }
}
