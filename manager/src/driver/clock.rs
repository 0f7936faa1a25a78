//! The control plane's clock: monotonic time that slews toward the wall clock.
//!
//! The control plane measures heartbeat timeouts with it. A forward step of the wall clock must not make every worker
//! time out, and a backward step must not stop time.

use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use shoal_proto::model::Timestamp;

/// The clock slews by at most 1/100 of the elapsed time, which is too little to affect any deadline.
const SLEW_DIVISOR: i64 = 100;

/// How much the wall clock's offset must change before it is reported for cron schedules. Less than this is not
/// noticeable in a job's start time.
const OFFSET_REPORT_THRESHOLD: Duration = Duration::from_millis(250);

#[derive(Debug)]
pub(crate) struct Clock {
    now: Timestamp,
    read_at: Instant,
    /// The last reported offset of the wall clock from this clock, in nanoseconds.
    reported_offset: i64,
}

impl Default for Clock {
    fn default() -> Self {
        Self {
            now: wall(),
            read_at: Instant::now(),
            reported_offset: 0,
        }
    }
}

impl Clock {
    pub(crate) fn now(&mut self) -> Timestamp {
        let read_at = Instant::now();
        let elapsed = read_at.saturating_duration_since(self.read_at);
        self.read_at = read_at;
        self.now = advance(self.now, elapsed, wall());
        self.now
    }

    /// Returns the wall clock time if its offset from this clock has changed noticeably since the last report.
    pub(super) fn wall_clock_change(&mut self) -> Option<Timestamp> {
        let ahead = wall().0.saturating_sub(self.now().0);
        if ahead.abs_diff(self.reported_offset) < OFFSET_REPORT_THRESHOLD.as_nanos() as u64 {
            return None;
        }
        self.reported_offset = ahead;
        Some(Timestamp(self.now.0.saturating_add(ahead)))
    }
}

/// Advances `now` by the elapsed monotonic time, and corrects it toward `wall` by at most a fraction of that time.
fn advance(now: Timestamp, elapsed: Duration, wall: Timestamp) -> Timestamp {
    let steady = now + elapsed;
    let bound = i64::try_from(elapsed.as_nanos()).unwrap_or(i64::MAX) / SLEW_DIVISOR;
    Timestamp(steady.0 + wall.0.saturating_sub(steady.0).clamp(-bound, bound))
}

fn wall() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    Timestamp(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn follows_the_wall_clock_slowly_and_never_goes_back() {
        let second = Duration::from_secs(1);
        let now = Timestamp(1_000_000_000_000);
        assert_eq!(advance(now, second, now + second), now + second);
        assert_eq!(advance(now, second, now + second * 3600), now + second + second / 100);
        assert_eq!(advance(now, second, Timestamp(0)), now + (second - second / 100));
        assert_eq!(advance(now, Duration::ZERO, Timestamp(0)), now);
    }
}
