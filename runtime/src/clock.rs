//! The clock for lease deadlines (`CLOCK_BOOTTIME`). It counts suspended time and cannot be set.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// Returns the time since boot.
#[must_use]
pub fn boot_time() -> Duration {
    // The clock exists since Linux 2.6.39. Without it, treat all leases as expired.
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}
