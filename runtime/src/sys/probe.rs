//! Finds out which of the newer system calls that the runtime needs are missing.
#![expect(unsafe_code, reason = "raw system calls")]

use std::io;

/// Returns the names of the required system calls that fail with ENOSYS.
pub(crate) fn missing_system_calls() -> Vec<&'static str> {
    let is_missing = |number: libc::c_long| {
        let invalid: libc::c_long = -1;
        // SAFETY: with every bit of every argument set, each of these calls rejects its flags, size or descriptor
        // before it does anything.
        let outcome = unsafe { libc::syscall(number, invalid, invalid, invalid, invalid, invalid) };
        outcome < 0 && io::Error::last_os_error().raw_os_error() == Some(libc::ENOSYS)
    };
    REQUIRED
        .iter()
        .filter(|(_, number)| is_missing(*number))
        .map(|(name, _)| *name)
        .collect()
}

/// The newest is mount_setattr, from Linux 5.12.
const REQUIRED: &[(&str, libc::c_long)] = &[
    ("bpf", libc::SYS_bpf),
    ("clone3", libc::SYS_clone3),
    ("close_range", libc::SYS_close_range),
    ("fsopen", libc::SYS_fsopen),
    ("mount_setattr", libc::SYS_mount_setattr),
    ("move_mount", libc::SYS_move_mount),
    ("open_tree", libc::SYS_open_tree),
    ("openat2", libc::SYS_openat2),
    ("pidfd_open", libc::SYS_pidfd_open),
    ("pidfd_send_signal", libc::SYS_pidfd_send_signal),
];
