//! Reads a clock through libc. rustix would first look for the vDSO, and panics if `/proc/self/auxv` is unreadable.
#![expect(unsafe_code, reason = "raw system call")]

use std::io;
use std::time::Duration;

use crate::sys::process::check;

/// Calls clock_gettime(2) for a clock that counts up from zero.
pub(crate) fn read_clock(clock: libc::clockid_t) -> io::Result<Duration> {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the struct outlives the call.
    check(unsafe { libc::clock_gettime(clock, &raw mut time) })?;
    Ok(Duration::new(time.tv_sec.cast_unsigned(), time.tv_nsec as u32))
}
