//! Estimates how far a worker's clock is ahead of this manager's, excluding network delay.
//!
//! A heartbeat carries the worker's send time. That time minus the local receive time is a lower bound on the offset.
//! The manager's reply carries its own time, from which the worker derives an upper bound. Only the offset that is
//! certain within these bounds is reported, so a slow network, a full queue or a suspended process never looks like
//! clock skew.

use shoal_proto::grpc::Heartbeat;
use shoal_proto::model::Timestamp;

use crate::limits::CLOCK_SKEW_CHANGE_MS;

/// The last clock offset reported for a worker, in milliseconds.
#[derive(Debug, Default)]
pub(super) struct Skew {
    reported_ms: i64,
}

impl Skew {
    /// Returns how far the worker's clock is ahead in milliseconds, if that has changed noticeably. `now` is when the
    /// heartbeat arrived.
    pub(super) fn observe(&mut self, heartbeat: &Heartbeat, now: Timestamp) -> Option<i64> {
        // Older releases do not send their time, which leaves the field at zero.
        if heartbeat.time_ns == 0 {
            return None;
        }
        let at_least = heartbeat.time_ns.saturating_sub(now.0);
        let ahead = minimum_offset(at_least, heartbeat.ahead_ns_max)? / 1_000_000;
        if ahead.abs_diff(self.reported_ms) < CLOCK_SKEW_CHANGE_MS {
            return None;
        }
        self.reported_ms = ahead;
        Some(ahead)
    }
}

/// Returns the offset within the bounds that is closest to zero, or `None` if the bounds cross because a clock was set
/// between the two readings.
fn minimum_offset(at_least: i64, at_most: Option<i64>) -> Option<i64> {
    match at_most {
        Some(at_most) if at_most < at_least => None,
        Some(at_most) => Some(0_i64.clamp(at_least, at_most)),
        None => Some(at_least.max(0)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i64 = 1_000_000_000;

    /// Returns the reported offset, given the true offset and the delays of the last reply and of the heartbeat, all in
    /// seconds.
    fn reported(skew: &mut Skew, ahead: i64, reply_delay: i64, heartbeat_delay: i64) -> Option<i64> {
        let sent = 1_000 * SECOND;
        let beat = Heartbeat {
            time_ns: sent + ahead * SECOND,
            ahead_ns_max: Some((ahead + reply_delay) * SECOND),
            ..Heartbeat::default()
        };
        skew.observe(&beat, Timestamp(sent + heartbeat_delay * SECOND))
    }

    #[test]
    fn network_delay_is_not_reported_as_skew() {
        for (reply_delay, heartbeat_delay) in [(0, 0), (30, 0), (0, 30), (30, 30)] {
            assert_eq!(reported(&mut Skew::default(), 0, reply_delay, heartbeat_delay), None);
        }
        assert_eq!(reported(&mut Skew::default(), 9, 30, 0), Some(9_000));
        assert_eq!(reported(&mut Skew::default(), -9, 0, 30), Some(-9_000));
        assert_eq!(reported(&mut Skew::default(), 9, 0, 2), Some(7_000));
    }

    #[test]
    fn each_offset_is_reported_once() {
        let mut skew = Skew::default();
        assert_eq!(reported(&mut skew, 9, 0, 0), Some(9_000));
        assert_eq!(reported(&mut skew, 9, 0, 0), None);
        assert_eq!(reported(&mut skew, 0, 0, 0), Some(0));
    }

    #[test]
    fn a_stepped_clock_is_measured_at_the_next_heartbeat() {
        let beat = Heartbeat {
            time_ns: 20 * SECOND,
            ahead_ns_max: Some(0),
            ..Heartbeat::default()
        };
        assert_eq!(Skew::default().observe(&beat, Timestamp(10 * SECOND)), None);
        // The first heartbeat of a session, and one from a release that sends no time.
        let first = Heartbeat {
            time_ns: 20 * SECOND,
            ..Heartbeat::default()
        };
        assert_eq!(Skew::default().observe(&first, Timestamp(10 * SECOND)), Some(10_000));
        assert_eq!(Skew::default().observe(&first, Timestamp(30 * SECOND)), None);
        assert_eq!(
            Skew::default().observe(&Heartbeat::default(), Timestamp(30 * SECOND)),
            None
        );
    }
}
