//! The dashboard's limits and timeouts, each with its reason.

use std::time::Duration;

use shoal_backoff::Backoff;

/// Open connections to the dashboard; further ones wait in the listen queue. A browser opens six.
pub(crate) const CONNECTIONS_MAX: usize = 128;
/// Open streams of changes or logs. A tab has two, and the remaining connections stay free for other requests.
pub(crate) const STREAMS_MAX: usize = 32;
/// The time in which a connection must send its next request's headers, so that idle ones do not hold every slot.
pub(crate) const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
/// The size of an action's request, which holds an ID, a token and an image reference, or of a terminal's input.
pub(crate) const BODY_BYTES_MAX: usize = 16 << 10;
/// Unused sign-in links; a further one revokes the oldest. One per browser is enough.
pub(crate) const LINKS_MAX: usize = 16;
/// How long events are collected before their objects are refetched. A task's start produces several in that time.
pub(crate) const COALESCE: Duration = Duration::from_millis(100);
/// The longest pause after a slow refetch, so that changes still show soon.
pub(crate) const REST_MAX: Duration = Duration::from_millis(500);
/// IDs of one kind in a refetch; beyond that, all are listed. Each takes 40 bytes of the URL, which may have 64 kB.
pub(crate) const REFETCH_IDS_MAX: usize = 200;
/// The interval at which objects that change without events are refetched. It is under a second.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(750);
/// Tasks in such a poll. The rest of the refetch is left to those that events name.
pub(crate) const POLLED_TASKS_MAX: usize = REFETCH_IDS_MAX / 2;
/// The shortest time between full reloads, which repair what neither events nor polls found.
pub(crate) const RELOAD_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// The time between full reloads as a multiple of the last one's duration, so that they take 1% of the time.
pub(crate) const RELOAD_REST_FACTOR: u32 = 100;
/// The time after which the dashboard reports that the daemon is not responding. Loading 10,000 tasks takes less.
pub(crate) const READ_SLOW: Duration = Duration::from_secs(10);
/// The further time after which it reconnects, because a connection can die without an error.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(60);
/// The delays after a failure. A leader change takes about a second, and each attempt may be an ssh login.
pub(crate) const RETRY_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(250),
    longest: Duration::from_secs(4),
};
/// Deltas by which a browser may lag before it gets a new snapshot: about six seconds of a busy swarm.
pub(crate) const DELTA_LAG_MAX: usize = 64;
/// The longest silence on a stream, so that the page notices a dead tunnel.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// The events that the dashboard keeps, which is more than anyone scrolls through.
pub(crate) const EVENTS_MAX: usize = 1000;
/// How far back the dashboard asks for events when it starts, so that its history is not empty.
pub(crate) const EVENT_SEED: Duration = Duration::from_hours(24);
/// The past log lines that are requested for a service: a few screens.
pub(crate) const LOG_LINES: usize = 2000;
/// The most past log lines that are requested for each of a service's tasks.
pub(crate) const LOG_LINES_PER_TASK_MAX: usize = 200;
/// The last lines that a search of logs returns. The page draws all of them.
pub(crate) const SEARCH_LINES_MAX: usize = 1000;
/// The services of a stack that are searched at once. Each takes a connection, which may be an ssh login.
pub(crate) const SEARCH_SERVICES_AT_ONCE: usize = 4;
/// Open terminals. Each holds one of a browser's six connections, and the visible tab needs three.
pub(crate) const TERMINALS_MAX: usize = 3;
/// The first line of a terminal's output, which is the shell's PID or the reason why it did not start.
pub(crate) const TERMINAL_GREETING_BYTES_MAX: u64 = 4 << 10;
/// How long a result of `survive`, the failure analysis, is reused while no node, service or task changes. It must
/// expire, because it also depends on which nodes have which images.
pub(crate) const SURVIVE_AGE_MAX: Duration = Duration::from_secs(15);
/// How long a result of `survive` is reused despite changes, as a multiple of the time that the analysis took. With
/// 1,000 nodes, an analysis occupies one of the leader's two dry runs for 8 seconds.
pub(crate) const SURVIVE_REST_FACTOR: u32 = 20;
