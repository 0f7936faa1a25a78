//! Sets this process's scheduling policy, I/O priority and execution domain.
#![expect(unsafe_code, reason = "raw system calls")]

use std::io;

use serde::{Deserialize, Serialize};

/// The kernel's `struct sched_attr`, up to and including the utilization limits; see sched_setattr(2).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[repr(C)]
pub(crate) struct Scheduler {
    /// Filled in by `set_scheduler`.
    pub(crate) size: u32,
    pub(crate) policy: u32,
    pub(crate) flags: u64,
    pub(crate) nice: i32,
    pub(crate) priority: u32,
    pub(crate) runtime: u64,
    pub(crate) deadline: u64,
    pub(crate) period: u64,
    pub(crate) utilization: [u32; 2],
}

/// Calls sched_setattr(2).
pub(crate) fn set_scheduler(scheduler: Scheduler) -> io::Result<()> {
    let mut attributes = Scheduler {
        size: size_of::<Scheduler>() as u32,
        ..scheduler
    };
    // SAFETY: the struct has the kernel's layout and the size that it states, and outlives the call.
    check(unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw mut attributes, 0) })
}

/// Calls ioprio_set(2) with a class and a level in that class.
pub(crate) fn set_io_priority(class: u8, level: u8) -> io::Result<()> {
    const IOPRIO_WHO_PROCESS: libc::c_int = 1;
    let priority = libc::c_int::from(class) << 13 | libc::c_int::from(level);
    // SAFETY: no memory is involved.
    check(unsafe { libc::syscall(libc::SYS_ioprio_set, IOPRIO_WHO_PROCESS, 0, priority) })
}

/// Calls personality(2).
pub(crate) fn set_personality(persona: u32) -> io::Result<()> {
    // SAFETY: no memory is involved.
    check(unsafe { libc::syscall(libc::SYS_personality, libc::c_ulong::from(persona)) })
}

fn check(outcome: libc::c_long) -> io::Result<()> {
    if outcome < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}
