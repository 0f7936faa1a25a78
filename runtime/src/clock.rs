//! The clocks for lease deadlines and for CPU accounting.

use std::time::Duration;

use nix::time::{ClockId, clock_gettime};

/// Returns the time since boot (`CLOCK_BOOTTIME`). It counts suspended time and cannot be set.
#[must_use]
pub fn boot_time() -> Duration {
    // The clock exists since Linux 2.6.39. Without it, treat all leases as expired.
    clock_gettime(ClockId::CLOCK_BOOTTIME).map_or(Duration::MAX, Duration::from)
}

/// Returns the CPU time that this thread has used.
pub(crate) fn thread_cpu_time() -> Duration {
    clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from)
}
