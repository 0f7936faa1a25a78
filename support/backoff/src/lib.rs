//! Exponential backoff: the delay before each retry is twice the previous one, up to a limit.
//!
//! It only computes durations, so the cores can use it too. Callers sleep, and add jitter if they need it.

use std::time::Duration;

/// The first and the longest delay of a kind of retry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    pub first: Duration,
    pub longest: Duration,
}

impl Backoff {
    /// Returns the delay after `retries` earlier retries, so 0 gives the first delay. It never overflows.
    #[must_use]
    pub fn delay(self, retries: u32) -> Duration {
        let factor = 2_u32.saturating_pow(retries);
        self.first.saturating_mul(factor).min(self.longest)
    }

    /// Starts a series of delays, for a caller that keeps no count of its own.
    #[must_use]
    pub const fn start(self) -> Delays {
        Delays {
            backoff: self,
            retries: 0,
        }
    }
}

/// The delays of one retry loop.
#[derive(Clone, Debug)]
pub struct Delays {
    backoff: Backoff,
    retries: u32,
}

impl Delays {
    /// Returns the delay before the next retry, and counts that retry.
    pub fn advance(&mut self) -> Duration {
        let delay = self.backoff.delay(self.retries);
        self.retries = self.retries.saturating_add(1);
        delay
    }

    /// Returns to the first delay, usually after a success.
    pub fn reset(&mut self) {
        self.retries = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKOFF: Backoff = Backoff {
        first: Duration::from_secs(1),
        longest: Duration::from_secs(10),
    };

    #[test]
    fn the_delay_doubles_up_to_the_limit() {
        let seconds = [0, 1, 2, 3, 4, 64, u32::MAX].map(|retries| BACKOFF.delay(retries).as_secs());
        assert_eq!(seconds, [1, 2, 4, 8, 10, 10, 10]);
    }

    #[test]
    fn a_reset_returns_to_the_first_delay() {
        let mut delays = BACKOFF.start();
        assert_eq!(delays.advance(), Duration::from_secs(1));
        assert_eq!(delays.advance(), Duration::from_secs(2));
        delays.reset();
        assert_eq!(delays.advance(), Duration::from_secs(1));
    }
}
