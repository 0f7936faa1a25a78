//! The engine's limits and timeouts, with the reason for each value.

use std::time::Duration;

use shoal_backoff::Backoff;

/// How long after the beginning of a start an inspect request waits for it. It is short, because a task's process can
/// wait much longer to be started.
pub(crate) const INSPECT_START_WAIT: Duration = Duration::from_millis(500);
/// How often that request checks the state: a fraction of the time that a start takes.
pub(crate) const INSPECT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// How deep Docker's data root is searched for the user's files. Anything deeper counts as one, which also ends a loop
/// of symlinks.
pub(crate) const DOCKER_ROOT_SEARCH_DEPTH: usize = 8;

/// Containers that are created or started concurrently. Each occupies a blocking thread and a keeper slot, and more
/// than a few per CPU only compete with each other.
pub(crate) const CONCURRENT_STARTS: usize = 16;
/// Threads that the engine blocks at a time, apart from execs, signals and samples. Most of them wait for the keeper,
/// which has one thread, so removing a thousand containers gains nothing from more. Containers that are starting can
/// occupy at most half of them.
pub(crate) const GENERAL_THREADS: usize = 2 * CONCURRENT_STARTS;
/// Execs and health checks that are being started at a time. A few containers whose file server is unreachable must
/// leave enough for the others.
pub(crate) const EXEC_THREADS: usize = 32;
/// Signals that are being sent at a time. The keeper answers each at once.
pub(crate) const SIGNAL_THREADS: usize = 4;
/// Samples of all containers that are being taken at a time: a scrape and an API request. More would wait for the same
/// meters.
pub(crate) const SAMPLE_THREADS: usize = 2;
/// Exits queued for the supervisor. It takes them immediately, except while it restores networks at startup.
pub(crate) const EXIT_QUEUE: usize = 256;
/// The delays before automatic restarts, as in Docker.
pub(crate) const RESTART_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    longest: Duration::from_secs(60),
};
/// A run longer than this resets the restart delay, as in Docker.
pub(crate) const RESTART_DELAY_RESET: Duration = Duration::from_secs(10);
/// How long an automatic restart waits for that of a container it depends on: longer than any restart delay. The bound
/// ends the wait of containers that depend on each other.
pub(crate) const DEPENDENCY_WAIT: Duration = RESTART_BACKOFF.longest.saturating_mul(2);
/// How long after a stop's timeout the keeper sends SIGKILL, in case the daemon has exited and cannot.
pub(crate) const KEEPER_KILL_DELAY: Duration = Duration::from_secs(1);
/// Seconds between the stop signal and SIGKILL if the spec sets no timeout, as in Docker.
pub(crate) const STOP_TIMEOUT_SECONDS: u64 = 10;
/// How long to wait for the exit after SIGKILL. It is immediate unless the process is blocked on disk I/O.
pub(crate) const KILL_WAIT: Duration = Duration::from_secs(10);
/// How long a start waits for the keeper's event that confirms it. The keeper sends the event before its reply, so only
/// a backlog of earlier events delays it.
pub(crate) const START_WAIT: Duration = Duration::from_secs(10);
/// How long after its creation the files of an auto-removed container are saved without a sync. `run` starts it within
/// milliseconds. A later start is synced, because the kernel may have written the record of the created container by
/// then, and a power failure would restore that record.
pub(crate) const UNSYNCED_PERIOD: Duration = Duration::from_secs(1);
/// Published ports per container. Each needs a socket and an nftables element.
pub(crate) const PORTS_MAX: usize = 4096;
/// Events kept for late and slow subscribers: a few minutes on a busy host.
pub(crate) const EVENT_HISTORY: usize = 1024;
/// Execs that are kept besides the running ones; the oldest is dropped first. Clients read the result right after the exit.
pub(crate) const EXEC_HISTORY: usize = 1024;
/// The execs of users whose times are kept. Only those of the minutes before a failure matter.
pub(crate) const USER_EXEC_HISTORY: usize = 256;
/// Health check results kept per container, as in Docker.
pub(crate) const HEALTH_RESULTS_KEPT: usize = 5;
/// Bytes kept from each output stream of a health check, as in Docker.
pub(crate) const HEALTH_OUTPUT_BYTES_MAX: u64 = 4096;
/// Characters of health check output in an "unhealthy" notification: one or two terminal lines.
pub(crate) const HEALTH_REASON_LENGTH: usize = 200;
/// Concurrent copies, exports, diffs and commits. Each blocks a thread for as long as its client takes.
pub(crate) const COPY_THREADS: usize = 64;
/// How long a start or removal waits for the container's copies before it cancels them, and then for them to end.
pub(crate) const COPY_WAIT: Duration = Duration::from_secs(10);
/// Size of one chunk of an archive on its way to a client.
pub(crate) const COPY_CHUNK_BYTES: usize = 256 << 10;
/// Chunks that wait for a slow client. A few keep both the disk and the socket busy.
pub(crate) const COPY_CHUNKS: usize = 4;
/// Bytes read from a log file at a time.
pub(crate) const LOG_CHUNK_BYTES: usize = 64 << 10;
/// The longest log entry that is parsed: 16 KiB of output with every byte escaped to six, plus attributes.
pub(crate) const LOG_LINE_BYTES_MAX: usize = 256 << 10;
/// The size at which the keeper splits a line into several entries. Keepers before format version 3 did not mark these
/// entries as partial.
pub(crate) const LOG_PART_BYTES: usize = 16 << 10;
/// The longest line that is always read back whole. Every reader holds this much for each stream, and a line must fit
/// into one message between nodes.
pub(crate) const LOG_JOINED_BYTES_MAX: usize = 1 << 20;
/// How much output of the other stream `tail` passes over in search of the earlier parts of a line. Without a bound, a
/// rarely used stream would make it read the whole log.
pub(crate) const LOG_TAIL_LOOKBACK_BYTES: usize = 256 << 10;
/// The size of a pattern that lines are searched for, as text and compiled. The time per byte of a log grows with it.
pub(crate) const LOG_PATTERN_BYTES_MAX: usize = 500;
pub(crate) const LOG_PATTERN_COMPILED_BYTES_MAX: usize = 32 << 10;
/// The lines that are matched at a time. A search that is cancelled stops after them.
pub(crate) const LOG_MATCH_LINES: usize = 512;
/// With `grep` and `tail`, a search first reads this many lines from the end of the log for each wanted match. It reads
/// the whole log only if those lines have too few matches.
pub(crate) const LOG_LINES_PER_MATCH: u64 = 100;
/// The largest datagram for a log collector: the payload limit of UDP over IPv4.
pub(crate) const LOG_DATAGRAM_BYTES: usize = 65_507;
/// How often a log is polled if no inotify instance is available. The default limit is 128 per user.
pub(crate) const LOG_POLL: Duration = Duration::from_millis(250);
/// How long a log collector may take to accept a connection or a line.
pub(crate) const LOG_SINK_TIMEOUT: Duration = Duration::from_secs(30);
/// The delay before a line that the collector did not accept is sent again.
pub(crate) const LOG_SINK_RETRY: Duration = Duration::from_secs(1);
/// How long a failure to reach a collector is reported unless it repeats. It exceeds an attempt and the delay before it.
pub(crate) const LOG_FAILURE_AGE_MAX: Duration = Duration::from_mins(1);
/// How long a log plugin may take to start or stop a stream. A start holds the container's lock.
pub(crate) const LOG_PLUGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// How often a log plugin's FIFO is checked for a reader, or for being empty. The kernel signals neither.
pub(crate) const LOG_PLUGIN_POLL: Duration = Duration::from_millis(20);
/// How long a host shutdown waits for log and volume plugins after the containers have exited.
pub(crate) const PLUGIN_SHUTDOWN_WAIT: Duration = Duration::from_secs(30);
/// How long after SIGKILL the volumes of a container that has not exited are checked for one that hangs.
pub(crate) const HUNG_VOLUME_WAIT: Duration = Duration::from_secs(2);
/// How often the log cursor is saved. After a crash, lines from at most this period are sent twice.
pub(crate) const LOG_CURSOR_INTERVAL: Duration = Duration::from_secs(1);
/// Docker's minimum memory limit. A process cannot start in less.
pub(crate) const MEMORY_BYTES_MIN: u64 = 6 << 20;
/// Files that are examined in a directory of devices, such as `/dev` for a privileged container. Large hosts have a few
/// thousand, and all nodes must fit into one message to the keeper.
pub(crate) const DEVICE_DIRECTORY_ENTRIES_MAX: usize = 30_000;
/// The size of a CDI specification file. NVIDIA's have a few hundred KiB on the largest hosts.
pub(crate) const CDI_SPEC_BYTES_MAX: u64 = 8 << 20;
/// The size of an `/etc/hosts` that is updated while its container runs. The container can write to the file.
pub(crate) const HOSTS_FILE_BYTES_MAX: u64 = 16 << 20;

/// How long a move waits for the engine to record an exit that the container's owner has already seen. That normally
/// takes microseconds.
pub(crate) const MOVE_EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the kernel's counter files stay open for the next sample. Prometheus treats a series as stale after this
/// time, so a host that is monitored is scraped more often.
pub(crate) const METER_IDLE_TIMEOUT: Duration = Duration::from_secs(300);
/// The share of the daemon's limit on open files that samples may keep open, at up to 13 for a container. The files of
/// further containers are opened for each sample, which is slower but leaves descriptors for connections.
pub(crate) const METER_FILES_PERCENT: usize = 60;

/// How long the output of an exec stays open after its exit, for the processes that it left behind.
pub(crate) const EXEC_OUTPUT_WAIT: Duration = Duration::from_secs(2);

/// How much of an exec's output is still read after [`EXEC_OUTPUT_WAIT`]. It is the largest capacity of a pipe, so the
/// command's own output is complete.
pub(crate) const EXEC_OUTPUT_REST_BYTES: usize = 1 << 20;

/// How long the report of an exit waits for the release of the container's endpoint. It delays all later reports.
pub(crate) const ENDPOINT_RELEASE_WAIT: Duration = Duration::from_secs(5);

/// The symbolic links that are followed in one path, as in Linux.
pub(crate) const SYMLINKS_MAX: usize = 40;

/// By default, builds and drills leave an eighth of the host's memory available, so that the programs of the services
/// stay in the page cache. They also get at least an eighth, so that a full host can still build a fix.
pub(crate) const BACKGROUND_MEMORY_DIVISOR: u64 = 8;
/// The most memory that they leave available. A large host needs no more to stay responsive.
pub(crate) const BACKGROUND_RESERVE_BYTES_MAX: u64 = 1 << 30;

/// A build leaves this share of its disk free, up to these amounts. That is room for a database's log while the step is
/// killed and its files are deleted.
pub(crate) const BUILD_RESERVE_PERCENT: u64 = 10;
pub(crate) const BUILD_RESERVE_BYTES_MAX: u64 = 1 << 30;
pub(crate) const BUILD_RESERVE_INODES_MAX: u64 = 10_000;

/// The intervals between two checks of a disk's reserve. At the top speed, 20 MiB are written in the shortest.
pub(crate) const DISK_POLL_MIN: Duration = Duration::from_millis(5);
pub(crate) const DISK_POLL_MAX: Duration = Duration::from_millis(500);
/// The top speeds at which a disk is assumed to fill. They are those of the page cache.
pub(crate) const DISK_BYTES_PER_MILLISECOND: u64 = 4 << 20;
pub(crate) const DISK_INODES_PER_MILLISECOND: u64 = 200;

/// The entries that are read in each directory in which PostgreSQL may be installed. `/usr/libexec` has the most.
pub(crate) const POSTGRES_SEARCH_ENTRIES: usize = 200;
/// The least time between the starts of two containers whose script may start PostgreSQL on the same data. It covers the
/// first server's syncs on a busy disk.
pub(crate) const POSTGRES_START_GAP: Duration = Duration::from_secs(3);
/// How often the later container checks whether it may start. It need not wait for one that has exited.
pub(crate) const POSTGRES_START_POLL_INTERVAL: Duration = Duration::from_millis(100);
