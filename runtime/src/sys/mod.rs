//! Thin wrappers for the system calls that rustix does not provide safely. They contain no policy. This is the only
//! module in the crate with unsafe code.

mod bpf;
mod clock;
mod identity;
mod memory_map;
mod mount;
mod network;
mod probe;
mod process;
mod ptrace;
mod quota;
mod scheduling;
mod seccomp;
mod signal_fd;
mod single_thread;
mod terminal;

pub(crate) use bpf::{attach_device_program, load_device_program};
pub(crate) use clock::read_clock;
pub(crate) use identity::peer_pid;
pub use identity::{FileSystemIds, session_of};
pub(crate) use memory_map::{set_command_line, switch_program_file};
pub use mount::make_read_only;
pub(crate) use mount::{
    ATTR_ATIME_MODE, ATTR_NOATIME, ATTR_NODEV, ATTR_NODIRATIME, ATTR_NOEXEC, ATTR_NOSUID, ATTR_NOSYMFOLLOW,
    ATTR_RDONLY, ATTR_STRICTATIME, MountAttributes, Propagate, map_ids, set_attributes,
};
pub(crate) use network::bring_up_loopback;
pub(crate) use probe::missing_system_calls;
pub(crate) use process::{
    Cloned, SignalError, WaitStatus, block_signals, clone_in, clone_process, close_descriptors_between,
    close_descriptors_from, close_on_exec_from, default_signals, execute, execute_file, exit_now,
    exit_on_termination_signals, inherit_descriptor, join_namespaces, keep_on_exec, new_session_keyring,
    pidfd_exit_status, reap_any, reset_signals, send_signal, send_signal_to, set_domain_name, set_host_name, try_reap,
    unblock_signals_of, unshare_namespaces, wait_for_signal,
};
pub(crate) use ptrace::{Registers, Tracee};
pub(crate) use quota::{enforces_project_quotas, limit_project, project_files, project_of, set_project};
pub(crate) use scheduling::{Scheduler, set_io_priority, set_personality, set_scheduler};
pub(crate) use seccomp::{Instruction, install_filter};
pub(crate) use signal_fd::SignalFd;
pub(crate) use single_thread::SingleThread;
pub(crate) use terminal::{open_peer, unlock_peer};
