//! The core's clock: the wall-clock time at startup, advanced by `CLOCK_BOOTTIME`.
//!
//! Setting the system clock must not move deadlines. Time spent in suspend must count, because leases expire during it.

use std::time::Duration;

use shoal_proto::model::Timestamp;
use shoal_runtime::clock::boot_time;

#[derive(Debug)]
pub(super) struct Clock {
    wall_time_at_start: Timestamp,
    boot_time_at_start: Duration,
}

impl Clock {
    pub(super) fn start() -> Self {
        Self {
            wall_time_at_start: shoal_engine::events::now(),
            boot_time_at_start: boot_time(),
        }
    }

    pub(super) fn now(&self) -> Timestamp {
        self.wall_time_at_start + boot_time().saturating_sub(self.boot_time_at_start)
    }

    /// Converts a time of this clock to `CLOCK_BOOTTIME`, which the keeper uses.
    pub(super) fn boot_time(&self, at: Timestamp) -> Duration {
        self.boot_time_at_start + at.since(self.wall_time_at_start)
    }
}
