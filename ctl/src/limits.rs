//! All limits and timeouts of the CLI, each with its reason.

use std::time::Duration;

/// The number of a stack's services that are watched concurrently. Each watch makes three requests per poll.
pub(crate) const CONCURRENT_WATCHES_MAX: usize = 8;
/// The maximum number of per-task progress lines. Beyond that only the total is shown, because more would not fit on a
/// screen.
pub(crate) const PROGRESS_LINES_MAX: usize = 20;
/// The width of a task's error in progress lines. Matches Docker.
pub(crate) const PROGRESS_ERROR_WIDTH: usize = 75;
/// The width of a task's error in lists without `--no-trunc`. Matches Docker.
pub(crate) const LIST_ERROR_WIDTH: usize = 30;

/// The maximum number of nodes in a simulation, which is the size that Shoal is designed for.
pub(crate) const SIMULATED_NODES_MAX: u64 = 1000;

/// The maximum size of a service spec file, a stack file or an env file. It exceeds what the managers accept as a spec.
pub(crate) const SPEC_BYTES_MAX: u64 = 4 << 20;

/// The maximum number of `include` and `extends` references that are resolved for one stack.
pub(crate) const STACK_REFERENCES_MAX: usize = 10_000;
/// The number of ports that are listed one by one, as Docker does. Longer lists are collapsed into ranges.
pub(crate) const PORTS_LISTED_MAX: usize = 16;
/// How long `shoal doctor` waits for a ping. It needs a timeout, because a socket that systemd or the keeper holds
/// accepts connections even while the daemon is stopped.
pub(crate) const DOCTOR_PING_TIMEOUT: Duration = Duration::from_secs(10);

/// The number of containers that one command stops, removes or samples at a time. Matches Docker.
pub(crate) const CONCURRENT_CONTAINERS_MAX: usize = 50;
/// The number of SIGINTs or SIGTERMs after which `run` exits although its container has not. Matches Docker.
pub(crate) const INTERRUPTS_MAX: usize = 3;
/// The time between two samples of `stats`, over which CPU usage is averaged. Matches Docker.
pub(crate) const STATS_INTERVAL: Duration = Duration::from_secs(1);
/// The number of intervals into which `stats --since` divides the history. A day gets a row per hour, and fits a
/// screen.
pub(crate) const HISTORY_ROWS: u64 = 24;
/// The number of existing slots or nodes that the error about an unknown slot lists. They fill about one line.
pub(crate) const SLOTS_LISTED_MAX: usize = 20;

/// Concurrent connections of one `port-forward`; further ones wait in the listen queue. Over ssh each takes five file
/// descriptors, of the usual 1,024.
pub(crate) const FORWARDED_CONNECTIONS_MAX: usize = 128;
/// The buffer for each direction of a forwarded connection: two TLS records.
pub(crate) const FORWARD_BUFFER_BYTES: usize = 32 << 10;
/// The minimum time between checks of why forwarded connections ended, so that short connections share one check.
pub(crate) const FORWARD_CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of an upload's chunks that may wait to be sent. It is enough to read files while earlier chunks are sent.
pub(crate) const UPLOAD_CHUNKS_MAX: usize = 8;
/// The total size of a build's secrets. They are sent in a header, which base64 nearly doubles, and the daemon accepts
/// about 400 kB of headers.
pub(crate) const BUILD_SECRETS_BYTES_MAX: u64 = 128 << 10;

/// How long `shoal ui` leaves its terminal's input to the foreground job before it looks again.
pub(crate) const UI_BACKGROUND_WAIT: Duration = Duration::from_millis(500);

/// The size of a message to or from an SSH agent, as in OpenSSH.
pub(crate) const SSH_AGENT_MESSAGE_BYTES_MAX: usize = 256 << 10;

/// The images of a project that are built at once. Each may use all of the manager's cores.
pub(crate) const CONCURRENT_BUILDS_MAX: usize = 4;

/// The images of a stack that are looked up at once.
pub(crate) const CONCURRENT_LOOKUPS_MAX: usize = 16;

/// How much of the start of a project's file is read to decide whether it is text, and to derive its modification time
/// in an image from its content.
pub(crate) const PROJECT_FILE_HEAD_BYTES: u64 = 4 << 20;

/// After a release, this many failed requests to a service give a warning. A single one may be a stray.
pub(crate) const FAILED_REQUESTS_MIN: usize = 3;

/// How many failed requests each node returns for that warning.
pub(crate) const FAILED_REQUESTS_READ: usize = 100;

/// How long a successful release waits for them.
pub(crate) const FAILED_REQUESTS_TIMEOUT: Duration = Duration::from_secs(3);

/// How often `route logs --follow` asks for new requests.
pub(crate) const ACCESS_LOG_INTERVAL: Duration = Duration::from_millis(500);

/// The number of problems up to which `status` shows each in full. With more, it shows one problem of each rule in
/// full, so that the output fits on 24 lines.
pub(crate) const STATUS_PROBLEMS_IN_FULL: usize = 4;

/// The number of names that `status` lists on one line.
pub(crate) const STATUS_NAMES_MAX: usize = 5;

/// How long `explain` waits for the addresses of a host.
pub(crate) const DNS_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a node lets a task without `stop_grace_period` take to exit.
pub(crate) const STOP_GRACE_PERIOD: Duration = Duration::from_secs(10);

/// How long a foreground `compose up` waits for the end of an exited container's log, before it reports the exit.
pub(crate) const LOG_DRAIN_WAIT: Duration = Duration::from_secs(10);

/// How long `service run` and `compose run` wait for the managers to learn that the task has ended. Its node may be cut
/// off from them.
pub(crate) const ONE_OFF_END_WAIT: Duration = Duration::from_secs(10);

/// How long `down --volumes` waits for nodes to remove the containers of ended tasks, and to retire standby copies.
pub(crate) const VOLUME_RELEASE_WAIT: Duration = Duration::from_secs(20);
/// The longest tick of the clock from which file systems take their times, with a margin. Linux's is at most 10 ms.
pub(crate) const FILE_TIME_RESOLUTION: Duration = Duration::from_millis(50);
/// How long `compose ps` and `compose exec` may look for local edits that have not been sent. It is short, because
/// these commands must work even if the node with the project's data hangs.
pub(crate) const UNSENT_CHECK_TIMEOUT: Duration = Duration::from_secs(2);
/// The first pause while a release is watched. Later ones grow to `POLL_INTERVAL`, so a quick release ends promptly.
pub(crate) const FIRST_POLL_INTERVAL: Duration = Duration::from_millis(15);
/// The first pause while containers stop or start. That takes only tens of milliseconds, and a command waits for it at
/// each level of its dependencies.
pub(crate) const FIRST_CONTAINER_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A pause between two polls is the time waited so far, divided by this. Polling thus adds about 3% to a wait at most.
pub(crate) const ELAPSED_TIME_PER_PAUSE: u32 = 32;
/// How long `compose down` waits for a node to delete stopped containers, which may have written many files.
pub(crate) const CONTAINER_REMOVAL_WAIT: Duration = Duration::from_secs(10);
/// The size of a Compose file or of Git's configuration, by which a project directory is recognized. A larger one is
/// unlikely to be either.
pub(crate) const MARKED_FILE_BYTES_MAX: u64 = 4 << 20;

/// How long a node may look for a service's files beside edited ones. It hashes them, which is slow for a large database.
pub(crate) const SERVICE_FILES_TIMEOUT: Duration = Duration::from_secs(2);
/// How long `backup enable` waits for the leader to act on the new labels. It covers an election.
pub(crate) const BACKUP_SETUP_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a restore or a failover waits for its task to run. A container starts well within that time, and the command
/// should not wait for a database's whole recovery.
pub(crate) const RESTORED_TASK_WAIT: Duration = Duration::from_secs(10);

/// How much earlier than its start a backup's own time may be. That time is in whole seconds, from another clock.
pub(crate) const BACKUP_TIME_TOLERANCE: Duration = Duration::from_secs(10);

/// How many levels of subdirectories an import searches for Traefik's dynamic files. The search may start at the root
/// of a large repository.
pub(crate) const TRAEFIK_DIRECTORY_DEPTH: usize = 3;
