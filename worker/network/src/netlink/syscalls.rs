//! Safe wrappers for the system calls that `nix` lacks: process descriptors and the mount API of Linux 5.2.
#![expect(unsafe_code, reason = "nix does not wrap these system calls")]

use std::ffi::c_long;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::ptr;

use nix::errno::Errno;

/// From `linux/mount.h`.
const FSOPEN_CLOEXEC: c_long = 1;
const FSCONFIG_CMD_CREATE: c_long = 6;
const FSMOUNT_CLOEXEC: c_long = 1;

/// An argument without flags, or one that the call does not use.
const NONE: c_long = 0;

/// Duplicates the descriptor `number` of process `pid` into this process.
pub(super) fn duplicate_from_process(pid: i32, number: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: the call takes only numbers, and returns a new descriptor.
    let process = unsafe { owned(libc::syscall(libc::SYS_pidfd_open, c_long::from(pid), NONE)) }?;
    let process_fd = c_long::from(process.as_raw_fd());
    // SAFETY: the call takes only numbers, and returns a new descriptor.
    unsafe {
        owned(libc::syscall(
            libc::SYS_pidfd_getfd,
            process_fd,
            c_long::from(number),
            NONE,
        ))
    }
}

/// Mounts a new instance of procfs, which disappears with its descriptor.
pub(super) fn detached_procfs() -> io::Result<OwnedFd> {
    // SAFETY: the name is a static C string, and the call returns a new descriptor.
    let context = unsafe { owned(libc::syscall(libc::SYS_fsopen, c"proc".as_ptr(), FSOPEN_CLOEXEC)) }?;
    let context_fd = c_long::from(context.as_raw_fd());
    let null = ptr::null::<u8>();
    // SAFETY: this command has no key and no value, and requires null pointers for them.
    Errno::result(unsafe { libc::syscall(libc::SYS_fsconfig, context_fd, FSCONFIG_CMD_CREATE, null, null, NONE) })?;
    // SAFETY: the call takes only numbers, and returns a new descriptor.
    unsafe { owned(libc::syscall(libc::SYS_fsmount, context_fd, FSMOUNT_CLOEXEC, NONE)) }
}

/// Takes ownership of the descriptor that a system call has just returned.
///
/// # Safety
/// `result` must be -1, or an open descriptor that nothing else owns.
unsafe fn owned(result: c_long) -> io::Result<OwnedFd> {
    let descriptor = Errno::result(result)? as RawFd;
    // SAFETY: the caller guarantees that the descriptor is open and has no other owner.
    Ok(unsafe { OwnedFd::from_raw_fd(descriptor) })
}
