//! The timing and the bounds of problems. Each rule's own delay is in `problems/check.rs`.

use std::time::Duration;

/// The pause between evaluations of the subjects that have changed. One more period is added for each `PROBLEM_WORK`
/// objects that the last evaluation examined.
pub(crate) const PROBLEM_PERIOD: Duration = Duration::from_secs(1);
pub(crate) const PROBLEM_WORK: usize = 50_000;

/// The objects that are examined per tick, plus at most one subject. It takes a few milliseconds.
pub(crate) const PROBLEM_WORK_PER_TICK: usize = 5_000;

/// How often the conditions that depend on time are evaluated, and old records are deleted.
pub(crate) const PROBLEM_SLOW_PERIOD: Duration = Duration::from_secs(30);

/// A shorter condition is not worth listing.
pub(crate) const PROBLEM_LISTED_AFTER: Duration = Duration::from_secs(3);

/// How long a condition must stay away before its problem ends, so that one that flaps has one record.
pub(crate) const PROBLEM_QUIET: Duration = Duration::from_mins(5);

/// The shortest time between two writes of a record's texts.
pub(crate) const PROBLEM_REWRITE_AFTER: Duration = Duration::from_mins(5);

/// For this long, a new leader ends no problem and records none from before its election, because nodes are reconnecting.
pub(crate) const PROBLEM_TAKEOVER: Duration = Duration::from_secs(15);

/// How long a node may be away after it has announced a shutdown or a restart. Servers can take minutes to boot.
pub(crate) const PLANNED_ABSENCE: Duration = Duration::from_mins(15);

/// A task that stays in one state of its start is listed after the first time, and announced after the second. Large
/// images take minutes to download.
pub(crate) const SLOW_START: Duration = Duration::from_mins(1);
pub(crate) const STUCK_START: Duration = Duration::from_mins(10);

/// How long an update may go without a new task, besides its own delay and monitor period.
pub(crate) const STUCK_UPDATE: Duration = Duration::from_mins(30);

/// A crash loop is this many exits within the window. The restart delay grows to five minutes, which allows about six.
pub(crate) const CRASH_LOOP_EXITS: usize = 4;
pub(crate) const CRASH_LOOP_WINDOW: Duration = Duration::from_mins(30);

/// How long a crash loop or a lack of memory lasts after the last exit or kill.
pub(crate) const EXIT_RECENT: Duration = Duration::from_mins(10);

/// How long a failed release is a problem. It would otherwise hide its service's later problems until the next release.
pub(crate) const RELEASE_FAILURE_SHOWN: Duration = Duration::from_hours(1);

/// How long after a release it is named as the possible cause of failures.
pub(crate) const RELEASE_SUSPECTED: Duration = Duration::from_hours(24);

/// How long before their expiry the root certificate is reported, and a route's certificate is critical.
pub(crate) const ROOT_EXPIRY_NOTICE: Duration = Duration::from_hours(30 * 24);
pub(crate) const ROUTE_EXPIRY_CRITICAL: Duration = Duration::from_hours(5 * 24);

/// The loss of each node is simulated this long after a change, and only up to this many tasks, because it is slow.
pub(crate) const SURVIVAL_DELAY: Duration = Duration::from_mins(10);
pub(crate) const SURVIVAL_TASKS_MAX: usize = 20_000;

/// How long an ended record is kept.
pub(crate) const PROBLEM_HISTORY: Duration = Duration::from_hours(7 * 24);

/// The records of each of three kinds: open problems, ended problems and releases. Every manager holds them in memory.
pub(crate) const PROBLEM_RECORDS_MAX: usize = 2_000;

/// The size of a problem's title, and of its cause or its fix.
pub(crate) const PROBLEM_TITLE_BYTES: usize = 256;
pub(crate) const PROBLEM_TEXT_BYTES: usize = 1_500;

/// The entries in each list of a node's health report.
pub(crate) const HEALTH_ENTRIES_MAX: usize = 1_000;
