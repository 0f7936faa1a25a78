//! The runtime's limits, each with the reason for its value.

use std::time::Duration;

use shoal_backoff::Backoff;

/// Maximum body size of a message between client and keeper. It fits the largest environment and arguments that the
/// kernel accepts (2 MiB), even if escaping doubles them.
pub const MESSAGE_BYTES_MAX: usize = 8 << 20;
/// Maximum descriptors attached to one message: enough for stdin, stdout and stderr, or for those held for one
/// container.
pub const MESSAGE_DESCRIPTORS_MAX: usize = HELD_DESCRIPTORS_MAX;
/// Maximum descriptors that the keeper holds for one container: two DNS sockets and the API sockets that it mounts.
pub const HELD_DESCRIPTORS_MAX: usize = 8;
/// Maximum length of a held descriptor's name. It fits a prefix and the path of a Unix socket (107 bytes).
pub const HELD_NAME_BYTES_MAX: usize = 256;
/// How long the client waits for a response. A start waits only for the kernel, so a minute indicates a stuck disk.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a new keeper may take to open its socket. It first reads a state file for each container.
pub const SPAWN_TIMEOUT: Duration = Duration::from_secs(20);
/// Delays between a client's attempts to reconnect. A keeper that has crashed is usually back within the first few.
pub const RECONNECT_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(10),
    longest: Duration::from_secs(1),
};
/// Maximum events queued for a slow subscriber. Further events are replaced by one `Event::Lagged`. This is enough for
/// all containers of a host to exit at once.
pub const EVENT_QUEUE_MAX: usize = 4096;
/// Maximum clients of one keeper. The usual ones are `shoald`, its replacement during an upgrade, and an operator.
pub const CLIENTS_MAX: usize = 16;
/// Maximum bytes queued for a client before it is disconnected: twice the largest message.
pub const CLIENT_QUEUE_BYTES_MAX: usize = 2 * MESSAGE_BYTES_MAX;
/// Bytes that the keeper reads from one client before it serves others. Most requests fit.
pub const CLIENT_READ_BYTES: usize = 16 << 10;
/// Characters of an invalid request or name that its error message repeats, which is enough to recognize it.
pub const ECHOED_CHARS_MAX: usize = 64;
/// Maximum containers per keeper. Each uses about six of the 1,048,576 descriptors that a process may have.
pub const CONTAINERS_MAX: usize = 100_000;
/// Maximum `log` text per entry, as in Docker. A longer line is split into several entries.
pub const LOG_LINE_BYTES_MAX: usize = 16 << 10;
/// Bytes of a stream that are queued for an attached client before the container waits. As with Docker, a client may
/// read this much after the exit. The queue can exceed the limit by one read, and by the output that is still in the
/// container's pipe when it exits.
pub const ATTACH_QUEUE_BYTES_MAX: usize = 1 << 20;
/// Maximum clients attached to one container.
pub const ATTACHED_MAX: usize = 16;
/// Maximum concurrent `exec` processes in one container.
pub const EXECS_MAX: usize = 1024;
/// Maximum size of a passwd or group file read from a root file system. Real ones are a few KiB.
pub const ACCOUNT_FILE_BYTES_MAX: usize = 1 << 20;
/// Maximum supplementary groups of a process. This is the kernel's limit.
pub const GROUPS_MAX: usize = 65_536;
/// Maximum length of a seccomp program. This is the kernel's limit (BPF_MAXINSNS).
pub const SECCOMP_INSTRUCTIONS_MAX: usize = 4096;
/// Maximum length of an error message from the child that sets up a container. Paths are its longest part.
pub const ERROR_DETAIL_BYTES_MAX: usize = 8 << 10;
/// Maximum grace period. A year is effectively unlimited, and the cap keeps deadline arithmetic from overflowing.
pub const GRACE_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
/// Maximum cached seccomp programs, of about 6 KiB each. A host runs few kinds of containers.
pub const SECCOMP_CACHE_MAX: usize = 8;
/// Bytes of output that the keeper reads from one container before it serves others. Logging them takes about a
/// millisecond even if every line is empty.
pub const OUTPUT_READ_BYTES: usize = 16 << 10;
/// How far a container's output may run ahead of its CPU limit, so that a burst of log lines is not delayed.
pub const OUTPUT_BURST: Duration = Duration::from_secs(1);
/// How long removing a cgroup is retried while the kernel is still tearing down its processes.
pub const CGROUP_REMOVAL_MAX: Duration = Duration::from_secs(10);
/// Maximum pre-forked processes that wait in their own cgroups to become containers. Concurrent starts beyond this
/// create their cgroups themselves.
pub const PREFORKED_MAX: usize = 3;
/// Delays between attempts to remove the cgroups of an earlier keeper's pre-forked children. They grow, because a
/// cgroup may stay occupied by another keeper's children or a stuck process.
pub const STALE_CGROUP_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(20),
    longest: Duration::from_secs(10),
};
/// How long the keeper waits for a child to read the description of what it must start. The child does nothing else
/// meanwhile, so only a stuck one takes this long.
pub const TASK_TIMEOUT: Duration = Duration::from_secs(10);
/// The longest that the keeper sleeps while it holds a lease. The timeout of epoll does not count suspended time, so
/// this is how long a container with an expired lease can run after the host resumes.
pub const LEASE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// A takeover searches the memory of a keeper of format version 1 for the deadline of its lease. A value further ahead
/// than this is not taken for that deadline. The daemon of that version granted 10 seconds at a time.
pub const RECOVERED_LEASE_MAX: Duration = Duration::from_secs(600);
/// How long `cleanup` waits for killed processes to exit. Only a process that is stuck in the kernel takes longer.
pub const KILL_TIMEOUT: Duration = Duration::from_secs(10);
/// Bytes of a program that are searched for its interpreter. Linkers put the ELF loader's path in the first page.
pub const PROGRAM_HEADER_BYTES_MAX: u64 = 4096;
/// Maximum length of a chain of script interpreters and the ELF loader. This is the kernel's limit.
pub const INTERPRETERS_MAX: usize = 5;
/// How long a pause waits for the container's processes to stop. Only one that is stuck in the kernel takes longer.
pub const FREEZE_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a hook without a timeout of its own may run. It is below `CALL_TIMEOUT`, so the caller learns the reason.
pub const HOOK_TIMEOUT: Duration = Duration::from_secs(45);
/// Bytes of a failed hook's output that go into the error message.
pub const HOOK_OUTPUT_BYTES_MAX: u64 = 1024;
/// Maximum pidfds that are open at once to signal a cgroup's processes. It is well below the usual descriptor limit.
pub const PIDFDS_MAX: usize = 256;
/// Maximum size of an OCI `config.json` or process file. Like a message, it fits the largest environment and arguments.
pub const CONFIG_BYTES_MAX: u64 = 16 << 20;
/// How long systemd may take to start a scope. This is also the timeout of a D-Bus call.
pub const SCOPE_TIMEOUT: Duration = Duration::from_secs(25);
/// Maximum reads from a terminal after its process has exited, in case another process keeps writing. The kernel
/// buffers 68 KiB and returns 4 KiB at a time.
pub const TERMINAL_DRAIN_READS_MAX: usize = 256;
/// Maximum symlinks that are followed to create a mount point. This is the kernel's limit for a path.
pub const SYMLINKS_MAX: usize = 40;
/// Maximum directory depth that `tmpcopyup` copies. Each level holds three descriptors, of the usual 1024.
pub const COPY_UP_DEPTH_MAX: usize = 128;
/// Maximum ranges in a UID or GID mapping. This is the kernel's limit.
pub const ID_RANGES_MAX: usize = 340;
