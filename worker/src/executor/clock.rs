//! The core's clock: the wall-clock time at startup, advanced by `CLOCK_BOOTTIME`.
//!
//! Setting the system clock must not move deadlines. Time spent in suspend must count, because leases expire during it.

use std::time::Duration;

use shoal_proto::model::Timestamp;
use shoal_runtime::clock::boot_time;

#[derive(Debug)]
pub(super) struct Clock {
    wall: Timestamp,
    since: Duration,
}

impl Clock {
    pub(super) fn start() -> Self {
        Self {
            wall: shoal_engine::events::now(),
            since: boot_time(),
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        self.wall + boot_time().saturating_sub(self.since)
    }

    /// Converts a time of this clock to `CLOCK_BOOTTIME`, which the keeper uses.
    pub(super) fn boot_time(&self, at: Timestamp) -> Duration {
        self.since + at.since(self.wall)
    }
}
