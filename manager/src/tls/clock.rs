//! The clock for certificate expiry checks. It does not follow a host clock that is ahead.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use shoal_proto::model::Timestamp;

/// This node's estimate of the swarm's time.
#[derive(Debug, Clone, Default)]
pub struct SwarmClock {
    /// The time last reported by the managers, and the monotonic instant at which it was received.
    reported: Arc<Mutex<Option<(Timestamp, Instant)>>>,
}

impl SwarmClock {
    /// Records the time reported by the managers. They must have proved their identity by signing a certificate for
    /// this request.
    pub fn set(&self, at: Timestamp) {
        *self.reported.lock().unwrap_or_else(PoisonError::into_inner) = Some((at, Instant::now()));
    }

    /// Returns the earlier of the host's and the managers' time, so a certificate counts as expired only if both agree.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        let reported = *self.reported.lock().unwrap_or_else(PoisonError::into_inner);
        match reported {
            Some((managers_time, received_at)) => wall_clock().min(managers_time + received_at.elapsed()),
            None => wall_clock(),
        }
    }
}

/// Returns the host's wall clock time.
#[must_use]
pub fn wall_clock() -> Timestamp {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    Timestamp(i64::try_from(since.as_nanos()).unwrap_or(i64::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_clock_that_is_ahead_is_not_followed() {
        let day = Duration::from_secs(24 * 3600);
        let clock = SwarmClock::default();
        assert!(wall_clock().since(clock.now()) < day);
        clock.set(Timestamp(wall_clock().0 - day.as_nanos() as i64 * 100));
        assert!(wall_clock().since(clock.now()) > day * 99);
        clock.set(wall_clock() + day * 100);
        assert!(clock.now() <= wall_clock());
    }
}
