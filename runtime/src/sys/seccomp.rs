//! Installs a seccomp filter.
#![expect(unsafe_code, reason = "raw system call")]

use std::io;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

/// A classic BPF instruction in the kernel's layout (`struct sock_filter`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(C)]
pub(crate) struct Instruction {
    pub(crate) code: u16,
    pub(crate) jt: u8,
    pub(crate) jf: u8,
    pub(crate) k: u32,
}

/// Installs a seccomp filter on this process, and returns its notification descriptor if `listen` is set. Requires
/// no-new-privileges or CAP_SYS_ADMIN.
pub(crate) fn install_filter(program: &[Instruction], flags: u64, listen: bool) -> io::Result<Option<OwnedFd>> {
    #[repr(C)]
    struct Program {
        length: u16,
        instructions: *const Instruction,
    }
    let length = u16::try_from(program.len()).map_err(|_| io::Error::from_raw_os_error(libc::EINVAL))?;
    let filter = Program {
        length,
        instructions: program.as_ptr(),
    };
    let listener_flag = if listen {
        libc::SECCOMP_FILTER_FLAG_NEW_LISTENER
    } else {
        0
    };
    let flags = flags | listener_flag;
    // SAFETY: the struct matches the kernel's `sock_fprog`. It and the program outlive the call, which copies them.
    let outcome = unsafe {
        libc::syscall(
            libc::SYS_seccomp,
            libc::SECCOMP_SET_MODE_FILTER,
            flags,
            &raw const filter,
        )
    };
    if outcome < 0 {
        return Err(io::Error::last_os_error());
    }
    // SAFETY: with the listener flag, the kernel has returned a new descriptor, so nothing else owns it.
    Ok(listen.then(|| unsafe { OwnedFd::from_raw_fd(outcome as RawFd) }))
}
