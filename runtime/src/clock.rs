//! The clocks for lease deadlines and for CPU accounting.

use std::time::Duration;

use crate::sys::read_clock;

/// Returns the time since boot (`CLOCK_BOOTTIME`). It counts suspended time and cannot be set.
#[must_use]
pub fn boot_time() -> Duration {
    // The clock exists since Linux 2.6.39. Without it, treat all leases as expired.
    read_clock(libc::CLOCK_BOOTTIME).unwrap_or(Duration::MAX)
}

/// Returns the CPU time that this thread has used.
pub(crate) fn thread_cpu_time() -> Duration {
    read_clock(libc::CLOCK_THREAD_CPUTIME_ID).unwrap_or(Duration::ZERO)
}
