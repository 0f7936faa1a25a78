//! Swarm time: the leader's clock, but never earlier than the last write of a previous leader.
//!
//! Managers' clocks may differ by hours. Deadlines in the store were computed with an earlier leader's clock, so if the
//! new leader's clock were behind, nothing would start for hours. Swarm time therefore continues from the last write
//! and runs slightly slow until the leader's clock has caught up.

use shoal_proto::model::Timestamp;

/// While swarm time is ahead of the leader's clock, it runs slow by one part in this many. That is too little to affect
/// deadlines.
const SLEW_DIVISOR: i64 = 16;

/// The swarm time during one leader's term.
#[derive(Debug, Clone, Copy)]
pub(super) struct SwarmClock {
    now: Timestamp,
    /// The leader's own clock.
    own: Timestamp,
}

impl SwarmClock {
    /// Creates a clock. `written` is the time of the last write to the store.
    pub(super) fn new(own: Timestamp, written: Timestamp) -> Self {
        Self {
            now: own.max(written),
            own,
        }
    }

    /// Takes a reading of the leader's clock, which must not go backwards. Returns the swarm time.
    pub(super) fn set(&mut self, own: Timestamp) -> Timestamp {
        let passed = own.0 - self.own.0;
        self.own = own;
        self.now = own.max(Timestamp(self.now.0.saturating_add(passed - passed / SLEW_DIVISOR)));
        self.now
    }

    pub(super) fn now(&self) -> Timestamp {
        self.now
    }

    /// Returns how far swarm time is ahead of the leader's clock, in nanoseconds.
    pub(super) fn ahead(&self) -> i64 {
        self.now.0 - self.own.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn continues_from_last_write_until_own_clock_catches_up() {
        let mut clock = SwarmClock::new(Timestamp(1_000), Timestamp(1_100));
        assert_eq!((clock.now(), clock.ahead()), (Timestamp(1_100), 100));
        assert_eq!(
            clock.set(Timestamp(1_800)),
            Timestamp(1_850),
            "swarm time runs slightly slow"
        );
        assert_eq!(clock.set(Timestamp(3_400)), Timestamp(3_400));
        assert_eq!(
            SwarmClock::new(Timestamp(1_000), Timestamp(900)).set(Timestamp(1_010)),
            Timestamp(1_010)
        );
    }
}
