//! Bounded exponential backoff, with jitter so that workers do not reconnect in lockstep.

use std::time::Duration;

use rand::Rng;

use crate::limits::{RECONNECT_FIRST, RECONNECT_MAX};

#[derive(Debug)]
pub(super) struct Backoff {
    next: Duration,
}

impl Backoff {
    pub(super) fn new() -> Self {
        Self { next: RECONNECT_FIRST }
    }

    /// Resets the delay after a session is established.
    pub(super) fn succeeded(&mut self) {
        self.next = RECONNECT_FIRST;
    }

    /// Returns the next delay, between half and all of the current step.
    pub(super) fn next_delay(&mut self) -> Duration {
        let step = self.next;
        self.next = (step * 2).min(RECONNECT_MAX);
        step.mul_f64(rand::rng().random_range(0.5..=1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn delay_grows_to_the_limit_and_resets() {
        let mut backoff = Backoff::new();
        assert!((RECONNECT_FIRST / 2..=RECONNECT_FIRST).contains(&backoff.next_delay()));
        let longest = (0..20).map(|_| backoff.next_delay()).max().unwrap();
        assert!(longest <= RECONNECT_MAX && longest > RECONNECT_FIRST);
        backoff.succeeded();
        assert!(backoff.next_delay() <= RECONNECT_FIRST);
    }
}
