//! Decides when to report that no session can be established.

use std::time::Duration;

use tokio::time::Instant;

use crate::limits::NO_LEADER_TIMEOUT;

/// Tracks how long there has been no session.
#[derive(Debug)]
pub(super) struct NoSessionTimer {
    since: Instant,
    /// Elapsed time at which the next report is due.
    next: Duration,
}

impl NoSessionTimer {
    pub(super) fn begin(now: Instant) -> Self {
        Self {
            since: now,
            next: NO_LEADER_TIMEOUT,
        }
    }

    /// Returns whether a report is due: after an initial timeout, then each time the elapsed time has doubled.
    pub(super) fn should_report(&mut self, now: Instant) -> bool {
        let lasted = now - self.since;
        let is_due = lasted >= self.next;
        if is_due {
            self.next = lasted * 2;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_become_exponentially_less_frequent() {
        let begin = Instant::now();
        let mut timer = NoSessionTimer::begin(begin);
        let mut is_long = |times| timer.should_report(begin + NO_LEADER_TIMEOUT * times);
        assert_eq!(
            [0, 1, 1, 2, 3, 4, 7, 8].map(&mut is_long),
            [false, true, false, true, false, true, false, true]
        );
    }
}
