//! Bounded exponential backoff, with jitter so that workers do not reconnect in lockstep.

use std::time::Duration;

use rand::RngExt;
use shoal_backoff::Delays;

use crate::limits::RECONNECT_BACKOFF;

#[derive(Debug)]
pub(super) struct JitteredBackoff {
    delays: Delays,
}

impl JitteredBackoff {
    pub(super) fn new() -> Self {
        Self {
            delays: RECONNECT_BACKOFF.start(),
        }
    }

    /// Resets the delay after a session is established.
    pub(super) fn succeeded(&mut self) {
        self.delays.reset();
    }

    /// Returns the next delay, between half and all of the current step.
    pub(super) fn next_delay(&mut self) -> Duration {
        let step = self.delays.advance();
        step.mul_f64(rand::rng().random_range(0.5..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_to_the_limit_and_resets() {
        let mut backoff = JitteredBackoff::new();
        assert!((RECONNECT_BACKOFF.first / 2..=RECONNECT_BACKOFF.first).contains(&backoff.next_delay()));
        let longest = (0..20).map(|_| backoff.next_delay()).max().unwrap();
        assert!(longest <= RECONNECT_BACKOFF.longest && longest > RECONNECT_BACKOFF.first);
        backoff.succeeded();
        assert!(backoff.next_delay() <= RECONNECT_BACKOFF.first);
    }
}
