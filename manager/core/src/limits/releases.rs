//! Bounds of stack releases.

use std::time::Duration;

/// The revisions that a stack keeps.
pub(crate) const REVISIONS_KEPT: usize = 20;

/// The maximum size of the specs in one revision. A revert writes them in one log entry, and a stack's history must fit
/// in one reply.
pub(crate) const REVISION_BYTES: usize = 2 << 20;

/// Changes of different services that follow each other within this time share a revision, as those of one
/// `docker stack deploy` do.
pub(crate) const DIRECT_CHANGE_GAP: Duration = Duration::from_secs(10);

/// The base interval at which a release checks the progress of its services, and at which a held service checks whether
/// its dependencies are ready. Checking on a timer, not after every change, keeps the work linear in their number.
pub(crate) const RELEASE_POLL: Duration = Duration::from_millis(200);

/// A release with many tasks is polled less often: every `RELEASE_POLL * (1 + tasks / RELEASE_POLL_TASKS)`.
pub(crate) const RELEASE_POLL_TASKS: usize = 2000;

/// How long a release waits for the verdict of a site's probes after its monitor period, or after an election. The
/// verdict on a site that hangs takes about 40 seconds.
pub(crate) const RELEASE_VERDICT_WAIT: Duration = Duration::from_secs(90);

/// How long after a revert a site's probes may still report the failure that it has undone. They are repeated every 10
/// seconds, and one that hangs takes as long.
pub(crate) const REVERT_SETTLE: Duration = Duration::from_secs(30);

/// How long a revert waits for the probes to pass, once the earlier specs run. A probe that hangs takes 10 seconds, and
/// the ten that may have to follow it take 20.
pub(crate) const REVERT_PROBE_WAIT: Duration = Duration::from_secs(30);

/// How long the messages about a site wait for its release to fail, and again for the revert to end. Either may wait for
/// `UNCHECKED_START`.
pub(crate) const RELEASE_MESSAGE_WAIT: Duration = Duration::from_mins(2);

/// How long a revert waits for the earlier specs to run. They stay in place afterwards.
pub(crate) const REVERT_WAIT: Duration = Duration::from_secs(300);

/// How long a finished one-off job stays, so that its client can read the result.
pub(crate) const ONE_OFF_LINGER: Duration = Duration::from_secs(60);

/// How long a one-off task waits for its client to start it. This includes pulling its image.
pub(crate) const ONE_OFF_START_WAIT: Duration = Duration::from_secs(1800);

/// The maximum changes of single services that share one revision: see `DIRECT_CHANGE_GAP`.
pub(crate) const DIRECT_CHANGES_MAX: usize = 256;

/// A release that has made no progress for this long is polled less often: the 1 in the formula at
/// `RELEASE_POLL_TASKS` becomes 10.
pub(crate) const RELEASE_STALLED_AFTER: Duration = Duration::from_secs(300);

/// The minimum task history of a slot during an atomic release, which must be able to see a task that failed.
pub(crate) const WATCHED_HISTORY: usize = 3;

/// How long a running task without a health check is assumed to need before it listens. Other services of the stack may
/// exit because they cannot reach that task yet, so their exits during this time do not fail an atomic release. The
/// first start of MySQL, which creates its files, takes up to a minute on a slow disk.
pub(crate) const UNCHECKED_START: Duration = Duration::from_secs(90);

/// How long a release of Compose waits for a node to take a task. Compose fails at once if a port is taken, but in a swarm
/// the obstacle may be a node that is reconnecting.
pub(crate) const PLACEMENT_WAIT: Duration = Duration::from_secs(10);

/// How long the scheduler is given after a task's end to place another task in the room that was freed.
pub(crate) const PLACEMENT_SETTLE: Duration = Duration::from_millis(200);

/// The size of a stack's record of project directories. It has room for a thousand mounted paths.
pub(crate) const PROJECT_RECORD_BYTES: usize = 64 << 10;

/// The stacks with such a record. Together, the records then take at most a quarter of a gigabyte.
pub(crate) const PROJECT_RECORDS_MAX: usize = 4096;

/// How long the record of a stack without services or data is kept. A client writes it before its first release, which
/// may take this long to send.
pub(crate) const PROJECT_RECORD_GRACE: Duration = Duration::from_hours(24);
