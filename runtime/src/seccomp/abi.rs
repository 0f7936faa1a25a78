//! The system call ABIs of each architecture, and how the calls of a 32-bit ABI correspond to the native ones.

use crate::seccomp::{Arch, calls_aarch64, calls_arm, calls_i386, calls_x86_64};

/// One way of calling the kernel.
pub(super) struct Abi {
    /// The kernel's `AUDIT_ARCH_*` value.
    pub(super) audit_arch: u32,
    pub(super) calls: &'static [(&'static str, u32)],
}

impl Abi {
    pub(super) const fn native(arch: Arch) -> Self {
        match arch {
            Arch::X86_64 => Self {
                audit_arch: 0xc000_003e,
                calls: calls_x86_64::CALLS,
            },
            Arch::Aarch64 => Self {
                audit_arch: 0xc000_00b7,
                calls: calls_aarch64::CALLS,
            },
        }
    }

    /// The ABI of 32-bit programs.
    pub(super) const fn compat(arch: Arch) -> Self {
        match arch {
            Arch::X86_64 => Self {
                audit_arch: 0x4000_0003,
                calls: calls_i386::CALLS,
            },
            Arch::Aarch64 => Self {
                audit_arch: 0x4000_0028,
                calls: calls_arm::CALLS,
            },
        }
    }

    pub(super) const fn is_32_bit(&self) -> bool {
        const AUDIT_ARCH_64BIT: u32 = 0x8000_0000;
        self.audit_arch & AUDIT_ARCH_64BIT == 0
    }
}

/// Returns the native call that does the same as a call of a 32-bit ABI, such as `chown` for `chown32`.
pub(super) fn native_equivalent(name: &str) -> &str {
    if let Some((_, native)) = RENAMED.iter().find(|(compat, _)| *compat == name) {
        return native;
    }
    let without_suffix = ["_time64", "32", "64"]
        .into_iter()
        .find_map(|suffix| name.strip_suffix(suffix));
    without_suffix.unwrap_or(name)
}

/// Returns the calls that i386's socketcall(2) or ipc(2) stands for, each with the value of the first argument that
/// selects it. Returns none for any other call.
pub(super) fn multiplexed(name: &str) -> &'static [(&'static str, u32)] {
    match name {
        "socketcall" => SOCKETCALL,
        "ipc" => IPC,
        _ => &[],
    }
}

/// Calls whose arguments a 32-bit ABI passes in memory, where a filter cannot read them.
pub(super) const INDIRECT_ARGUMENTS: &[&str] = &["mmap", "select"];

/// Each 32-bit call whose native equivalent differs by more than a suffix, and that equivalent.
#[rustfmt::skip]
const RENAMED: &[(&str, &str)] = &[
    ("_llseek", "lseek"), ("_newselect", "select"), ("arm_fadvise64_64", "fadvise64"),
    ("arm_sync_file_range", "sync_file_range"), ("fadvise64_64", "fadvise64"), ("fstatat64", "newfstatat"),
    ("mmap2", "mmap"), ("nice", "setpriority"), ("oldfstat", "fstat"), ("oldlstat", "lstat"), ("oldolduname", "uname"),
    ("oldstat", "stat"), ("olduname", "uname"), ("readdir", "getdents"), ("recv", "recvfrom"), ("send", "sendto"),
    ("sigaction", "rt_sigaction"), ("signal", "rt_sigaction"), ("sigpending", "rt_sigpending"),
    ("sigprocmask", "rt_sigprocmask"), ("sigreturn", "rt_sigreturn"), ("sigsuspend", "rt_sigsuspend"),
    ("stime", "settimeofday"), ("sync_file_range2", "sync_file_range"), ("ugetrlimit", "getrlimit"),
    ("umount", "umount2"), ("waitpid", "wait4"),
];

#[rustfmt::skip]
const SOCKETCALL: &[(&str, u32)] = &[
    ("socket", 1), ("bind", 2), ("connect", 3), ("listen", 4), ("accept", 5), ("getsockname", 6), ("getpeername", 7),
    ("socketpair", 8), ("send", 9), ("recv", 10), ("sendto", 11), ("recvfrom", 12), ("shutdown", 13),
    ("setsockopt", 14), ("getsockopt", 15), ("sendmsg", 16), ("recvmsg", 17), ("accept4", 18), ("recvmmsg", 19),
    ("sendmmsg", 20),
];

#[rustfmt::skip]
const IPC: &[(&str, u32)] = &[
    ("semop", 1), ("semget", 2), ("semctl", 3), ("semtimedop", 4), ("msgsnd", 11), ("msgrcv", 12), ("msgget", 13),
    ("msgctl", 14), ("shmat", 21), ("shmdt", 22), ("shmget", 23), ("shmctl", 24),
];
