//! The limits of backups and standby copies.

use std::time::Duration;

use shoal_backoff::Backoff;

/// How often a held service of a recovered swarm checks its data and dependencies. Each level of those adds this delay.
pub(crate) const RECOVERY_POLL: Duration = Duration::from_millis(250);
/// How long a recovered task without a health check must run. A program may take a moment to notice damaged data.
pub(crate) const RECOVERY_MONITOR: Duration = Duration::from_secs(10);

/// The maximum replicas that have backups or a standby copy. The leader examines each once per `BACKUP_POLL`.
pub(crate) const BACKED_UP_SLOTS_MAX: u64 = 1000;

/// The interval at which the leader examines those replicas. A snapshot or an automatic failover may begin this late.
pub(crate) const BACKUP_POLL: Duration = Duration::from_secs(1);

/// The maximum volumes and directories in one snapshot. Each of its data jobs lists them all.
pub(crate) const SNAPSHOT_TREES_MAX: usize = 32;

/// The number of a slot's unfinished data jobs at which no further copy is begun. Jobs can pile up, because those for a
/// node that is down wait until it returns.
pub(crate) const DATA_JOBS_MAX: usize = 32;

/// How long a manager that does not answer the leader keeps making the backups of the swarm's state. This outlasts an
/// election and a restart of its daemon.
pub(crate) const STATE_BACKUP_PATIENCE: Duration = Duration::from_secs(15);

/// How long a snapshot may freeze a task by default. Most clients of a database wait longer than this.
pub(crate) const FREEZE_DEFAULT: Duration = Duration::from_secs(10);

/// How long the node with a standby copy may be down before another node gets a full copy. It covers a reboot.
pub(crate) const STANDBY_PATIENCE: Duration = Duration::from_mins(2);

/// A standby copy is late if it is older than two intervals and this time for the transfer.
pub(crate) const STANDBY_SLACK: Duration = Duration::from_mins(1);

/// A scheduled backup is late if it has not begun after this time.
pub(crate) const BACKUP_SLACK: Duration = Duration::from_mins(10);

/// How long a service runs before the swarm's default makes its first backup. A database initializes itself meanwhile.
pub(crate) const FIRST_BACKUP_DELAY: Duration = Duration::from_mins(1);

/// A restore that stops a slot's first backup takes one that began at least this much earlier. A backup's time is
/// rounded down to a second, and its node's clock may be slightly behind.
pub(crate) const STOPPED_BACKUP_MARGIN: Duration = Duration::from_secs(2);

/// The first delay before failed work is repeated. It doubles, because each attempt may freeze the service.
pub(crate) const DATA_JOB_RETRY: Duration = Duration::from_secs(2);

/// How long retention removes nothing after a restore has failed. That is enough to repair the storage after a weekend,
/// and a forgotten restore does not fill it.
pub(crate) const RETENTION_HOLD: Duration = Duration::from_hours(3 * 24);

/// The delays before a scheduled backup is repeated.
pub(crate) const BACKUP_BACKOFF: Backoff = Backoff {
    first: DATA_JOB_RETRY,
    longest: Duration::from_hours(1),
};

/// The delays before other work is repeated. Those of a standby copy grow to its interval, if that is longer.
pub(crate) const DATA_JOB_BACKOFF: Backoff = Backoff {
    first: DATA_JOB_RETRY,
    longest: Duration::from_mins(1),
};

/// The longest delay for a standby copy, whatever its interval: 16 doublings, or about 36 hours.
pub(crate) const STANDBY_RETRY_MAX: Duration = DATA_JOB_RETRY.saturating_mul(1 << 16);

/// The maximum size of a secret with the credentials of a DNS provider or of a backup repository. A repository's secret
/// is sent with each of its jobs.
pub(crate) const CREDENTIALS_BYTES: usize = 16 << 10;

/// How long the container of a drill may take to pass by default. It covers the crash recovery of a database.
pub(crate) const DRILL_TIMEOUT_DEFAULT: Duration = Duration::from_mins(5);

/// The maximum length of the command in a request for a drill. It is stored in the backup record.
pub(crate) const DRILL_COMMAND_BYTES: usize = 4 << 10;

/// The maximum size of a drill's secrets and configs together. They are sent in one message, with the job.
pub(crate) const DRILL_SECRET_BYTES: usize = 2 << 20;

/// How long an unwanted record remembers that it made default backups, that its verification or drill has
/// failed, or that a restore has passed over its last backup.
pub(crate) const REMOVED_RECORD_KEPT: Duration = Duration::from_hours(30 * 24);

/// Beyond this many backup records, none stays only for a removed service's default backups. That leaves half of the
/// records to the services that exist.
pub(crate) const RECORDS_WITH_REMOVED_MAX: usize = 500;
