//! Wraps the system calls for a process's file system IDs, its session and the peer of a socket. rustix has no call for
//! file system IDs, and cannot represent the PID 0 that the kernel returns for a process in another PID namespace.
#![expect(unsafe_code, reason = "raw system calls; each block says why it is sound")]

use std::io;
use std::os::fd::{AsFd, AsRawFd};

use crate::sys::process::check;

/// The user and group with which a thread accesses and creates files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FileSystemIds {
    pub uid: u32,
    pub gid: u32,
}

impl FileSystemIds {
    /// Gives this thread these IDs, and returns its previous ones. The kernel reports no failure. Leaving UID 0 clears
    /// the file-related capabilities from the effective set; see setfsuid(2).
    pub fn assume(self) -> Self {
        // SAFETY: no memory is involved.
        let uid = unsafe { libc::setfsuid(self.uid) };
        // SAFETY: as above.
        let gid = unsafe { libc::setfsgid(self.gid) };
        Self {
            uid: uid.cast_unsigned(),
            gid: gid.cast_unsigned(),
        }
    }
}

/// Returns the PID of a process's session leader, or 0 if that is outside this PID namespace.
///
/// # Errors
/// Fails if the process does not exist.
pub fn session_of(pid: u32) -> io::Result<i32> {
    // SAFETY: no memory is involved.
    let leader = unsafe { libc::getsid(pid.cast_signed()) };
    check(leader)?;
    Ok(leader)
}

/// Returns the PID of the process at the other end of a Unix socket, or 0 if that is outside this PID namespace.
pub(crate) fn peer_pid(socket: impl AsFd) -> io::Result<u32> {
    let mut peer = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let mut length = size_of::<libc::ucred>() as libc::socklen_t;
    let socket = socket.as_fd().as_raw_fd();
    // SAFETY: `length` is the size of `peer`, and both outlive the call.
    let outcome = unsafe {
        libc::getsockopt(
            socket,
            libc::SOL_SOCKET,
            libc::SO_PEERCRED,
            (&raw mut peer).cast(),
            &raw mut length,
        )
    };
    check(outcome)?;
    Ok(peer.pid.cast_unsigned())
}
