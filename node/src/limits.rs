//! The node's limits and timeouts, each with its reason.

pub(crate) mod metrics;

use std::time::Duration;

use shoal_backoff::Backoff;

/// How long the API holds clients while the node loads or rejoins its swarm. That is enough to read a log of a few
/// hundred megabytes, and short enough that a service manager does not time out.
pub const SWARM_LOAD_TIMEOUT: Duration = Duration::from_secs(20);

/// How long `swarm join` waits for a new manager to become a voter, so that the next command can rely on the larger
/// quorum. A small swarm needs milliseconds. With a large one, the manager catches up in the background.
pub(crate) const VOTER_WAIT: Duration = Duration::from_secs(2);

/// Timeout for obtaining a certificate. A manager without a leader finds one within this time or not at all.
pub const ENROLL_TIMEOUT: Duration = Duration::from_secs(20);

/// How long LAN discovery waits for managers, which respond within milliseconds.
pub const DISCOVERY_TIMEOUT: Duration = Duration::from_secs(1);

/// Maximum number of managers taken from one discovery. More than most swarms have, and few enough to try all of them.
pub const DISCOVERED_MANAGERS_MAX: usize = 16;

/// Maximum number of remembered manager addresses. More than any swarm has, including discovered ones.
pub const KNOWN_MANAGERS_MAX: usize = 64;

/// Timeout for leaving Raft gracefully. Enough for an election and a commit, and short enough for a waiting user.
pub const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Delay between certificate renewal attempts. Managers that are down take seconds or longer to return.
pub const RENEW_RETRY: Duration = Duration::from_secs(5);

/// Interval between checks whether the certificate is due for renewal. Short enough to notice a clock change soon, and
/// for a one-hour certificate.
pub const RENEWAL_CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// Queue length for membership requests. Small, because each comes from a user.
pub const SWARM_REQUESTS: usize = 8;

/// Progress messages buffered for a slow client before the pull blocks.
pub const PROGRESS_MESSAGES: usize = 256;

/// Time allowed for shutdown after a signal: half of what a service manager waits before it kills the process.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Allowed rotation intervals for the encrypted-network key. A rotation takes a few seconds, and no key should live
/// forever.
pub const KEY_AGES: std::ops::RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_secs(720 * 60 * 60);

/// The size limit of an event file, for each kind: events about objects, events about tasks, and task events beyond
/// [`TASK_EVENTS_PER_DAY`]. Each kind has two files. At 600 bytes an event, 8 MiB hold a week of 2,000 events a day.
/// Starting a service with a thousand tasks produces about ten thousand events, which fit in the two files of the third
/// kind.
pub const EVENT_FILE_BYTES: [u64; 3] = [8 << 20, 8 << 20, 4 << 20];

/// The sizes of those files under the exec root, which is in memory.
pub const EVENT_FILE_BYTES_VOLATILE: [u64; 3] = [2 << 20, 2 << 20, 4 << 20];

/// How many of a service's task events per day go to the files that hold all services' task events: about fifty
/// replaced tasks. Further ones go to separate files, so a week of a crash loop takes only a quarter of a shared file.
pub const TASK_EVENTS_PER_DAY: u32 = 500;

/// Number of events by which a slow subscriber may lag.
pub const EVENT_LAG_MAX: usize = 4096;

/// Maximum size of a simulation request. Fits ten thousand nodes with labels and a thousand services.
pub const SIMULATION_BYTES_MAX: u64 = 16 << 20;

/// Time to notice a lost leader. A follower still treats it as the leader until the election timeout, which is at most
/// one second; this is three times that.
pub const LEADER_LOST_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a response waits for this node's manager to apply an autolock change. Re-encrypting the log takes as long
/// as a snapshot.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// How often the image watch scans the services: half the shortest interval that a service may set.
pub const IMAGE_WATCH_INTERVAL: Duration = Duration::from_secs(5);

/// Maximum number of concurrent registry lookups by the image watch.
pub const IMAGE_LOOKUPS_MAX: usize = 8;
/// Timeout for one registry lookup by the image watch, because other lookups wait for it.
pub const IMAGE_LOOKUP_TIMEOUT: Duration = Duration::from_secs(20);

/// Maximum number of concurrent CSI controller calls, because cloud providers rate-limit them.
pub const VOLUME_CALLS: usize = 16;

/// How soon a new leader starts making CSI calls, and how often it looks for calls that are due for a retry.
pub const VOLUME_RETRY: Duration = Duration::from_secs(1);
/// The delays before a volume's failed call is retried.
pub const VOLUME_BACKOFF: Backoff = Backoff {
    first: VOLUME_RETRY,
    longest: Duration::from_secs(30),
};

/// Maximum number of validation errors reported for one request. Users do not read more.
pub const VALIDATION_ERRORS_MAX: usize = 20;

/// How far an event's time may be ahead of this host's clock. The same as the clock skew at which a node gets a
/// warning.
pub const EVENT_AHEAD_NANOS_MAX: i64 = 5_000_000_000;

/// Maximum size of the configuration file. A real one has a few kilobytes.
pub const CONFIG_FILE_BYTES_MAX: u64 = 1 << 20;

/// Maximum number of threads that run the manager and the worker. Each thread has its own heap, and the busy parts are
/// a few actors.
pub const RUNTIME_THREADS_MAX: usize = 8;

/// Maximum number of threads that serve API requests, which mostly wait for those actors.
pub const REQUEST_THREADS_MAX: usize = 4;

/// Minimum time between a thread's attempts to return memory to the kernel. Pages that are reused sooner would have to
/// be faulted in again.
pub const MEMORY_RELEASE_INTERVAL: Duration = Duration::from_secs(2);

/// How long an idle thread of a blocking pool waits for work. Such a thread returns its empty pages only when it exits.
/// Tokio wakes the threads in turn, so with its default of 10 s, one short job a second keeps ten of them alive.
pub const BLOCKING_THREAD_IDLE_MAX: Duration = Duration::from_millis(500);

/// The oldest supported kernel. RHEL 9's 5.14 has the features of 5.15 that Shoal uses.
pub(crate) const MIN_KERNEL: (u32, u32) = (5, 14);

/// The first kernel whose overlayfs accepts ID-mapped layers.
pub(crate) const MIN_KERNEL_USERNS_REMAP: (u32, u32) = (5, 19);

/// `shoal doctor` warns below this much free space, which is about one large image.
pub(crate) const LOW_DISK_BYTES: u64 = 1 << 30;

/// How long `shoal doctor` waits for a program such as restic, and how often it looks whether that has exited. Loading
/// a large program can take seconds on a busy host.
pub(crate) const DOCTOR_PROGRAM_TIMEOUT: Duration = Duration::from_secs(10);
pub(crate) const DOCTOR_PROGRAM_POLL: Duration = Duration::from_millis(10);

/// How long `shoal doctor` waits for a manager to accept a connection.
pub(crate) const DOCTOR_CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// How many connections it opens to each manager. If a link loses one packet in ten, one of them is usually delayed.
pub(crate) const DOCTOR_CONNECTIONS: usize = 8;

/// A connection that takes this long is reported. It is more than any round trip between continents.
pub(crate) const DOCTOR_CONNECT_SLOW: Duration = Duration::from_millis(500);

/// The longest host name that the kernel accepts.
pub(crate) const HOSTNAME_BYTES_MAX: usize = 64;

/// The shortest interval or timeout of a health check, as in Docker. A smaller number was probably meant as seconds.
pub(crate) const HEALTH_DURATION_NANOS_MIN: i64 = 1_000_000;

/// The stop timeout of a container that is never killed: over a century, and still safe to add to any clock.
pub(crate) const STOP_TIMEOUT_UNLIMITED: Duration = Duration::from_secs(1 << 32);

/// How much of a quiet build's output is kept, to be shown if the build fails. The cause is usually at the end.
pub(crate) const QUIET_BUILD_OUTPUT_BYTES: usize = 1 << 20;

/// How long a managed plugin may take to listen on its socket, unless the request sets a time. Docker's client has the
/// same default.
pub(crate) const PLUGIN_START_TIMEOUT: Duration = Duration::from_secs(30);

/// Time between SIGTERM and SIGKILL for a managed plugin, as in Docker.
pub(crate) const PLUGIN_STOP_TIMEOUT: Duration = Duration::from_secs(10);

/// Interval between checks while a plugin starts or stops: too short for a user to notice.
pub(crate) const PLUGIN_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The delays before a plugin that exited is started again. They grow as for a container, but not far, because
/// containers wait for the plugin.
pub(crate) const PLUGIN_RESTART_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    longest: Duration::from_secs(30),
};
/// A plugin that ran this long is restarted after the initial delay again, as a container is.
pub(crate) const PLUGIN_STABLE_AFTER: Duration = Duration::from_secs(10);

/// Size of each of the two files of a plugin's output: several thousand lines.
pub(crate) const PLUGIN_LOG_BYTES: u64 = 1 << 20;

/// Characters of a plugin's last line of output that an error quotes.
pub(crate) const PLUGIN_OUTPUT_CHARS_MAX: usize = 500;

/// Requests and streams that a node serves to managers at once. Each has two descriptors and about 200 KiB of buffers.
/// They do not count towards the limit on the streams of images and moves.
pub(crate) const FORWARDED_STREAMS_MAX: usize = 512;

/// How long a manager waits to be authorized by a node, whose check has two rounds of up to four seconds.
pub(crate) const AUTHORIZATION_TIMEOUT: Duration = Duration::from_secs(10);

/// Time to connect to a port inside a container. Only a full backlog or a packet filter delays that.
pub(crate) const PORT_CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a manager waits for all nodes' stats. A node needs milliseconds, and clients ask every few seconds.
pub(crate) const NODE_STATS_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a manager waits for all nodes' volumes. A node waits up to 5 s for its volume plugins.
pub(crate) const NODE_VOLUMES_TIMEOUT: Duration = Duration::from_secs(7);
/// How long a node measures its volumes before it lists the rest without sizes: enough for a few million cached files.
pub(crate) const VOLUME_SIZES_TIMEOUT: Duration = Duration::from_secs(20);
/// Nodes that one request asks concurrently. Each takes a connection, and a silent one keeps it until the deadline.
pub(crate) const NODES_ASKED_AT_ONCE: usize = 256;

/// How long the traffic metrics remember a service or task after it was last seen on this node. That spans an update
/// that stops a task before it starts the next.
pub(crate) const SERVICE_TRAFFIC_RETENTION: Duration = Duration::from_secs(15 * 60);

/// How long the result of an image lookup is kept after the next one was due.
pub(crate) const IMAGE_CHECK_RETENTION: Duration = Duration::from_secs(3600);

/// The requests in one response of the access log. The nodes share it equally.
pub(crate) const ACCESS_LOG_ENTRIES_MAX: usize = 100_000;

/// The most requests that one node returns, which must fit into a response between nodes.
pub(crate) const ACCESS_LOG_NODE_ENTRIES_MAX: usize = 10_000;

/// A search of the access log ends when it has counted this many more requests than it returns.
pub(crate) const ACCESS_LOG_SURPLUS_MAX: u64 = 1000;

/// How long a manager waits for the nodes to search their access logs.
pub(crate) const ACCESS_LOG_SEARCH_TIMEOUT: Duration = Duration::from_secs(30);

/// The size at which each of the audit log's files is rotated. One earlier file is kept.
pub(crate) const AUDIT_FILE_BYTES: u64 = 16 << 20;

/// The longest text in an audit entry, and the total length of its field names. A longer one is cut, with a mark.
pub(crate) const AUDIT_TEXT_BYTES: usize = 1024;

/// A rate limit.
pub(crate) struct Pace {
    /// The time between requests.
    pub(crate) interval: Duration,
    /// How many requests may come at once.
    pub(crate) burst: u32,
}

/// The rate of the recorded requests of one user or task.
pub(crate) const AUDIT_PACE: Pace = Pace {
    interval: Duration::from_millis(100),
    burst: 1000,
};

/// A long audit entry counts against [`AUDIT_PACE`] as one more request for each this many bytes.
pub(crate) const AUDIT_ENTRY_BYTES: usize = 512;

/// The rate limit of one address without a valid certificate, which bounds its failed sign-ins.
pub(crate) const ANONYMOUS_PACE: Pace = Pace {
    interval: Duration::from_secs(1),
    burst: 30,
};

/// The longest that a rate limit delays a request. A request that would have to wait longer fails.
pub(crate) const PACE_WAIT_MAX: Duration = Duration::from_secs(3);

/// The most callers whose rate is tracked. Beyond that, the requests of further anonymous callers fail.
pub(crate) const PACED_CALLERS_MAX: usize = 10_000;

/// How long a manager waits for the nodes' audit entries.
pub(crate) const NODE_AUDIT_TIMEOUT: Duration = Duration::from_secs(15);

/// The audit entries that wait to be copied to the other managers. They fit in one message between nodes.
pub(crate) const AUDIT_COPIES_QUEUED_MAX: usize = 1000;

/// The pause between two batches of copies, each of which costs a TLS handshake with every manager.
pub(crate) const AUDIT_COPY_PAUSE: Duration = Duration::from_millis(100);

/// Timeout for copying audit entries to one manager. A manager that hangs delays the copies for the others by this
/// much.
pub(crate) const AUDIT_COPY_TIMEOUT: Duration = Duration::from_secs(4);

/// The most removed nodes that a warning about missing audit entries names.
pub(crate) const REMOVED_NODES_NAMED: usize = 5;

/// How long a connection without a valid certificate stays open.
pub(crate) const ANONYMOUS_CONNECTION_LIFETIME: Duration = Duration::from_secs(20);

/// A manager that has had no leader for this long stops serving users, because it would not learn of a revocation.
pub(crate) const LEADERLESS_USERS_MAX: Duration = Duration::from_secs(5);

/// How often a node on which a user's exec runs checks that user. On a worker, each check costs a TLS handshake.
pub(crate) const USER_EXEC_CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The delay before a manager tries again to serve the users' port.
pub(crate) const USER_PORT_RETRY: Duration = Duration::from_secs(2);

/// The default and the longest lifetime of a user's certificate.
pub(crate) const USER_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(365 * 24 * 3600);
pub(crate) const USER_CERTIFICATE_LIFETIME_MAX: Duration = Duration::from_secs(3650 * 24 * 3600);

/// The lifetime of the certificate that a sign-in with an OIDC token yields.
pub(crate) const OIDC_CERTIFICATE_LIFETIME: Duration = Duration::from_secs(15 * 60);

/// How long a worker waits for a manager before it also asks the next one.
pub(crate) const NEXT_MANAGER_DELAY: Duration = Duration::from_millis(250);

/// Requests for the files of volumes or for host paths that a node serves at once. Each holds a thread, and an edit also
/// holds its list of paths.
pub(crate) const VOLUME_FILE_REQUESTS_MAX: usize = 32;

/// Maximum size of the list of edits at the start of a request to change a volume's files. It allows a few hundred
/// bytes per file, for as many files as one request may edit.
pub(crate) const FILE_EDITS_BYTES_MAX: u64 = 64 << 20;

/// How long a transfer of a volume's files may make no progress. A stalled transfer holds a thread, and a stalled
/// upload also blocks other edits.
pub(crate) const FILE_TRANSFER_STALL_TIMEOUT: Duration = Duration::from_secs(60);

/// The size and the number of the chunks of an archive that wait for the client: enough to keep the disk busy.
pub(crate) const ARCHIVE_CHUNK_BYTES: usize = 64 << 10;
pub(crate) const ARCHIVE_CHUNKS: usize = 4;

/// How long a node may take to examine host paths. Only a network share that does not respond takes more than a moment.
pub(crate) const HOST_PATHS_TIMEOUT: Duration = Duration::from_secs(5);

/// How often a new leader is asked for the images that are in no registry. It waits at most 20 s for the nodes' reports.
pub(crate) const LOCAL_IMAGES_ATTEMPTS: usize = 60;
pub(crate) const LOCAL_IMAGES_POLL: Duration = Duration::from_millis(500);
