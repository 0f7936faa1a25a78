//! Process system calls: clone, namespaces, signals, wait and exec.
#![expect(unsafe_code, reason = "raw system calls; each block says why it is sound")]

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};

use crate::signal::Signal;
use crate::sys::SingleThread;

/// The clone3(2) flag that creates the child in the cgroup given by a descriptor (cgroup v2 only).
const CLONE_INTO_CGROUP: u64 = 0x2_0000_0000;
const CLONE_PIDFD: u64 = 0x1000;

/// Whether the caller is the parent or the child after a clone.
#[derive(Debug)]
pub(crate) enum Cloned {
    Child,
    Parent { pid: u32, pidfd: OwnedFd },
}

/// Forks this process with clone3(2), into the new namespaces in `flags` and optionally into a v2 cgroup.
pub(crate) fn clone_process(_single: &SingleThread, flags: u64, cgroup: Option<BorrowedFd<'_>>) -> io::Result<Cloned> {
    let mut pidfd: RawFd = -1;
    let cgroup_flag = if cgroup.is_some() { CLONE_INTO_CGROUP } else { 0 };
    let mut arguments = libc::clone_args {
        flags: flags | CLONE_PIDFD | cgroup_flag,
        pidfd: (&raw mut pidfd) as u64,
        child_tid: 0,
        parent_tid: 0,
        // With CLONE_PARENT the child gets the exit signal of this process, and clone3 requires this field to be zero.
        exit_signal: if flags & libc::CLONE_PARENT as u64 == 0 {
            libc::SIGCHLD as u64
        } else {
            0
        },
        stack: 0,
        stack_size: 0,
        tls: 0,
        set_tid: 0,
        set_tid_size: 0,
        cgroup: cgroup.map_or(0, |fd| fd.as_raw_fd() as u64),
    };
    // SAFETY: the arguments are valid and outlive the call. The child shares no memory (no CLONE_VM), and the caller
    // proved that this process has one thread, so no lock of the allocator or of libc can be held by another.
    let outcome = unsafe { libc::syscall(libc::SYS_clone3, &raw mut arguments, size_of::<libc::clone_args>()) };
    let outcome = match check(outcome) {
        Err(error) if cgroup.is_none() && matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => {
            // An enclosing seccomp filter may block clone3, so fall back to clone. On x86_64 and aarch64 its first
            // argument is the flags and its third is where to store the pidfd.
            let clone_flags = (flags | CLONE_PIDFD | libc::SIGCHLD as u64) as libc::c_ulong;
            // SAFETY: as above; a null stack means a copy of the parent's, as with fork.
            check(unsafe { libc::syscall(libc::SYS_clone, clone_flags, 0, &raw mut pidfd, 0, 0) })?
        }
        other => other?,
    };
    match u32::try_from(outcome) {
        Ok(0) => Ok(Cloned::Child),
        // SAFETY: the kernel has just stored a new descriptor there, so nothing else owns it.
        Ok(pid) => Ok(Cloned::Parent {
            pid,
            pidfd: unsafe { OwnedFd::from_raw_fd(pidfd) },
        }),
        Err(_) => Err(io::Error::from_raw_os_error(libc::EOVERFLOW)),
    }
}

/// Like `clone_process`, but creates the child in the PID namespace of a namespace file or pidfd, if one is given.
pub(crate) fn clone_in(
    single: &SingleThread,
    flags: u64,
    cgroup: Option<BorrowedFd<'_>>,
    pid_namespace: Option<BorrowedFd<'_>>,
) -> io::Result<Cloned> {
    let Some(namespace) = pid_namespace else {
        return clone_process(single, flags, cgroup);
    };
    // Joining a PID namespace affects only the children that are created afterwards. So join it, clone, and then
    // return to the original namespace in the parent.
    let original_namespace = std::fs::File::open("/proc/self/ns/pid")?;
    join_namespaces(single, namespace, libc::CLONE_NEWPID)?;
    let cloned = clone_process(single, flags, cgroup);
    if !matches!(cloned, Ok(Cloned::Child)) {
        join_namespaces(single, &original_namespace, libc::CLONE_NEWPID)?;
    }
    cloned
}

/// Moves this process into new namespaces (`CLONE_NEW*`) with unshare(2).
pub(crate) fn unshare_namespaces(_single: &SingleThread, flags: i32) -> io::Result<()> {
    // SAFETY: none of the CLONE_NEW* flags touches memory; descriptors stay as they are.
    check(unsafe { libc::unshare(flags) }).map(drop)
}

/// Calls setns(2) to join one namespace by its descriptor, or several of a process's namespaces by its pidfd.
pub(crate) fn join_namespaces(_single: &SingleThread, fd: impl AsFd, flags: i32) -> io::Result<()> {
    // SAFETY: no memory is involved, and there is one thread.
    check(unsafe { libc::setns(fd.as_fd().as_raw_fd(), flags) }).map(drop)
}

/// Why a signal could not be sent.
#[derive(Debug)]
pub(crate) enum SignalError {
    /// The process has exited.
    Exited,
    Other(io::Error),
}

/// Sends a signal through a pidfd.
pub(crate) fn send_signal(pidfd: impl AsFd, signal: Signal) -> Result<(), SignalError> {
    // SAFETY: a null siginfo is allowed and means a plain kill.
    let outcome = unsafe {
        libc::syscall(
            libc::SYS_pidfd_send_signal,
            pidfd.as_fd().as_raw_fd(),
            signal.number(),
            std::ptr::null::<u8>(),
            0,
        )
    };
    match check(outcome) {
        Ok(_) => Ok(()),
        Err(error) if error.raw_os_error() == Some(libc::ESRCH) => Err(SignalError::Exited),
        Err(error) => Err(SignalError::Other(error)),
    }
}

/// Sends a signal with kill(2) to a child or, if its PID is negated, to the process group that it leads. The child must
/// not have been reaped, so that its PID cannot have been reused.
pub(crate) fn send_signal_to(child: i32, signal: Signal) -> io::Result<()> {
    // SAFETY: no memory is involved.
    check(unsafe { libc::kill(child, signal.number()) }).map(drop)
}

/// Reaps an exited child and returns its wait status, or `None` if it is still running.
///
/// # Errors
/// Fails with ECHILD if the process is not a child of this one, or as waitid(2) does.
pub(crate) fn try_reap(pidfd: impl AsFd) -> io::Result<Option<WaitStatus>> {
    // SAFETY: siginfo_t is plain data for which zero is valid, and it outlives the call.
    let (outcome, info) = unsafe {
        let mut info: libc::siginfo_t = std::mem::zeroed();
        let id = pidfd.as_fd().as_raw_fd() as libc::id_t;
        (
            libc::waitid(libc::P_PIDFD, id, &raw mut info, libc::WEXITED | libc::WNOHANG),
            info,
        )
    };
    check(outcome)?;
    // SAFETY: waitid filled it for SIGCHLD, or left it zero.
    let (pid, status) = unsafe { (info.si_pid(), info.si_status()) };
    if pid == 0 {
        return Ok(None);
    }
    Ok(Some(if info.si_code == libc::CLD_EXITED {
        WaitStatus::Exited(status)
    } else {
        WaitStatus::Killed(status)
    }))
}

/// A decoded wait status.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum WaitStatus {
    Exited(i32),
    Killed(i32),
}

impl WaitStatus {
    /// Decodes a raw wait status.
    pub(crate) fn from_raw(status: i32) -> Self {
        match status & 0x7f {
            0 => Self::Exited((status >> 8) & 0xff),
            signal => Self::Killed(signal),
        }
    }
}

/// Returns the wait status of a process that is not a child of this one. Since Linux 6.15 the kernel keeps it for pidfd
/// holders. Returns `None` on older kernels or if the process is still running.
pub(crate) fn pidfd_exit_status(pidfd: impl AsFd) -> Option<WaitStatus> {
    #[repr(C)]
    #[derive(Default)]
    struct PidfdInfo {
        mask: u64,
        cgroup_id: u64,
        ids: [u32; 11],
        exit_code: i32,
    }
    const PIDFD_INFO_EXIT: u64 = 1 << 3;
    // _IOWR(0xFF, 11, size), where size is the first published size of the struct.
    const PIDFD_GET_INFO: u64 = 0xC000_FF0B | ((size_of::<PidfdInfo>() as u64) << 16);
    let mut info = PidfdInfo {
        mask: PIDFD_INFO_EXIT,
        ..PidfdInfo::default()
    };
    // SAFETY: the struct has the size encoded in the request and outlives the call.
    let outcome = unsafe { libc::ioctl(pidfd.as_fd().as_raw_fd(), PIDFD_GET_INFO as libc::Ioctl, &raw mut info) };
    if outcome != 0 || info.mask & PIDFD_INFO_EXIT == 0 {
        return None;
    }
    Some(WaitStatus::from_raw(info.exit_code))
}

/// Calls _exit(2), which flushes no buffers and runs no destructors.
pub(crate) fn exit_now(code: i32) -> ! {
    // SAFETY: always sound.
    unsafe { libc::_exit(code) }
}

/// Calls execve(2), which returns only on failure.
pub(crate) fn execute(path: &CStr, arguments: &[&CStr], environment: &[&CStr]) -> io::Error {
    let arguments = null_terminated(arguments);
    let environment = null_terminated(environment);
    // SAFETY: both arrays end with a null pointer, and they and their strings outlive the call.
    unsafe { libc::execve(path.as_ptr(), arguments.as_ptr(), environment.as_ptr()) };
    io::Error::last_os_error()
}

/// Like [`execute`], for an open file; see fexecve(3).
pub(crate) fn execute_file(program: impl AsFd, arguments: &[CString], environment: &[CString]) -> io::Error {
    let arguments = null_terminated(arguments);
    let environment = null_terminated(environment);
    // SAFETY: as in `execute`.
    unsafe { libc::fexecve(program.as_fd().as_raw_fd(), arguments.as_ptr(), environment.as_ptr()) };
    io::Error::last_os_error()
}

fn null_terminated(strings: &[impl AsRef<CStr>]) -> Vec<*const libc::c_char> {
    let pointers = strings.iter().map(|string| string.as_ref().as_ptr());
    pointers.chain([std::ptr::null()]).collect()
}

/// Resets every signal to its default disposition, so that containers do not inherit the dispositions that the keeper
/// was started with. SIGPIPE stays ignored.
pub(crate) fn default_signals() {
    for number in (1..=64).filter(|number| ![libc::SIGKILL, libc::SIGSTOP, libc::SIGPIPE].contains(number)) {
        // Use the raw system call. libc's wrapper refuses to change the two signals that libc reserves, but those need
        // a reset too, because its posix_spawn leaves them ignored.
        let default = [0u64; 4];
        let old = std::ptr::null_mut::<u64>();
        // SAFETY: the kernel's struct sigaction has at most four words, and all zeros mean SIG_DFL.
        unsafe { libc::syscall(libc::SYS_rt_sigaction, number, default.as_ptr(), old, size_of::<u64>()) };
    }
}

/// Restores what `default_signals` leaves alone to the state that a new program expects: SIGPIPE is fatal and no signal
/// is blocked.
pub(crate) fn reset_signals() -> io::Result<()> {
    // SAFETY: SIG_DFL installs no handler.
    unsafe { libc::signal(libc::SIGPIPE, libc::SIG_DFL) };
    // SAFETY: sigset_t is plain data, filled by sigemptyset before use.
    let outcome = unsafe {
        let mut none: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut none);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut())
    };
    check(outcome).map(drop)
}

/// Makes a command start with no signal blocked, whichever this process blocks.
pub(crate) fn unblock_signals_of(command: &mut std::process::Command) {
    // SAFETY: `reset_signals` makes only async-signal-safe calls.
    unsafe { std::os::unix::process::CommandExt::pre_exec(command, reset_signals) };
}

/// Makes SIGTERM, SIGINT, SIGHUP and SIGQUIT end this process, with a shell's exit code, until it execs.
pub(crate) fn exit_on_termination_signals() {
    extern "C" fn exit(number: libc::c_int) {
        exit_now(128 + number)
    }
    for number in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP, libc::SIGQUIT] {
        // SAFETY: the handler is async-signal-safe.
        unsafe { libc::signal(number, exit as *const () as libc::sighandler_t) };
    }
}

/// Closes every descriptor numbered `first` or higher.
pub(crate) fn close_descriptors_from(first: u32) -> io::Result<()> {
    close_range(first, 0)
}

/// Marks every descriptor numbered `first` or higher as close-on-exec.
pub(crate) fn close_on_exec_from(first: u32) -> io::Result<()> {
    close_range(first, libc::CLOSE_RANGE_CLOEXEC as libc::c_ulong)
}

/// Clears a descriptor's close-on-exec flag.
pub(crate) fn keep_on_exec(number: RawFd) -> io::Result<()> {
    // SAFETY: no memory is involved.
    check(unsafe { libc::fcntl(number, libc::F_SETFD, 0) }).map(drop)
}

/// Takes ownership of a descriptor that stayed open across execve(2), and marks it close-on-exec.
///
/// # Errors
/// Fails with EBADF if it is not open, is a standard stream, or already has an owner.
pub(crate) fn inherit_descriptor(number: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: no memory is involved.
    if number <= libc::STDERR_FILENO || unsafe { libc::fcntl(number, libc::F_GETFD) } != 0 {
        return Err(io::Error::from_raw_os_error(libc::EBADF));
    }
    // SAFETY: it is open, and it has no owner: every descriptor that this program opens or inherits is close-on-exec.
    let descriptor = unsafe { OwnedFd::from_raw_fd(number) };
    rustix::io::fcntl_setfd(&descriptor, rustix::io::FdFlags::CLOEXEC)?;
    Ok(descriptor)
}

/// Closes the descriptors in the range `first..before`.
pub(crate) fn close_descriptors_between(first: u32, before: u32) -> io::Result<()> {
    if first >= before {
        return Ok(());
    }
    // SAFETY: as in `close_range`.
    check(unsafe {
        libc::syscall(
            libc::SYS_close_range,
            libc::c_ulong::from(first),
            libc::c_ulong::from(before - 1),
            0,
        )
    })
    .map(drop)
}

/// Blocks every signal, so that `wait_for_signal` can receive them.
pub(crate) fn block_signals() -> io::Result<()> {
    // SAFETY: sigset_t is plain data, filled by sigfillset before use.
    let outcome = unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::sigprocmask(libc::SIG_SETMASK, &raw const all, std::ptr::null_mut())
    };
    check(outcome).map(drop)
}

/// Waits for the next blocked signal and returns its number.
pub(crate) fn wait_for_signal() -> io::Result<i32> {
    // SAFETY: as above; a null siginfo is allowed.
    let outcome = unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        libc::sigfillset(&raw mut all);
        libc::sigwaitinfo(&raw const all, std::ptr::null_mut())
    };
    check(outcome).map(|number| number as i32)
}

/// Reaps any one exited child and returns its PID and wait status, or `None` if there is none.
pub(crate) fn reap_any() -> Option<(u32, WaitStatus)> {
    let mut status = 0;
    // SAFETY: the status outlives the call.
    let pid = unsafe { libc::waitpid(-1, &raw mut status, libc::WNOHANG) };
    // waitpid returns 0 if no child has exited, and -1 if there are no children.
    if pid <= 0 {
        return None;
    }
    let wait_status = if libc::WIFEXITED(status) {
        WaitStatus::Exited(libc::WEXITSTATUS(status))
    } else {
        WaitStatus::Killed(libc::WTERMSIG(status))
    };
    Some((pid.cast_unsigned(), wait_status))
}

fn close_range(first: u32, flags: libc::c_ulong) -> io::Result<()> {
    // SAFETY: callers are about to exec. They either never use a descriptor in this range again, or
    // only mark it close-on-exec.
    check(unsafe {
        libc::syscall(
            libc::SYS_close_range,
            libc::c_ulong::from(first),
            u32::MAX as libc::c_ulong,
            flags,
        )
    })
    .map(drop)
}

/// Gives this process a new, empty session keyring, so that it holds none of its parent's keys.
///
/// # Errors
/// Fails with ENOSYS on a kernel without keyring support, or as keyctl(2) does.
pub(crate) fn new_session_keyring() -> io::Result<()> {
    const KEYCTL_JOIN_SESSION_KEYRING: libc::c_long = 1;
    // SAFETY: a null name asks for an anonymous keyring.
    check(unsafe { libc::syscall(libc::SYS_keyctl, KEYCTL_JOIN_SESSION_KEYRING, std::ptr::null::<u8>()) }).map(drop)
}

/// Sets the hostname of this UTS namespace.
pub(crate) fn set_host_name(name: &str) -> io::Result<()> {
    // SAFETY: the pointer and the length come from the same string.
    check(unsafe { libc::sethostname(name.as_ptr().cast(), name.len()) }).map(drop)
}

/// Sets the NIS domain name of this UTS namespace.
pub(crate) fn set_domain_name(name: &str) -> io::Result<()> {
    // SAFETY: the pointer and the length come from the same string.
    check(unsafe { libc::setdomainname(name.as_ptr().cast(), name.len()) }).map(drop)
}

/// Converts a system call's return value to a result. If it is negative, the error is taken from errno.
pub(super) fn check(outcome: impl Into<i64>) -> io::Result<i64> {
    let outcome = outcome.into();
    if outcome < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(outcome)
    }
}
