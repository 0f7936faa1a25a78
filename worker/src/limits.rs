//! Limits and timeouts of the worker's I/O layer, each with its reason. The engine, image, network and volume crates
//! have their own.

use std::time::Duration;

use shoal_backoff::Backoff;

/// Capacity of the core's input queue. A thousand tasks may each report at once; further senders wait.
pub(crate) const INPUT_QUEUE_CAPACITY: usize = 1024;
/// Inputs processed per iteration before actions run, so that a burst causes one write and one report.
pub(crate) const INPUTS_PER_ITERATION: usize = 1024;
/// Operations in progress up to which each result is handled at once. Latency matters more than CPU at this size.
pub(crate) const UNBATCHED_OPERATIONS_MAX: usize = 128;
/// The pause between iterations for each further operation in progress. An iteration may write all assignments, update
/// all backends and start a round on the managers, so fewer of them keep the total work linear in the number of tasks.
pub(crate) const BATCH_PAUSE_PER_OPERATION: Duration = Duration::from_micros(500);
/// The longest pause between iterations. It is small against the heartbeat interval and the lease's stop margin.
pub(crate) const BATCH_PAUSE_MAX: Duration = Duration::from_millis(200);
/// Capacity of the worker's request queue. The node sends one request at a time.
pub(crate) const REQUEST_QUEUE_CAPACITY: usize = 8;
/// Capacity of the event queue to the node. Events are rare and consumed immediately.
pub(crate) const EVENT_QUEUE_CAPACITY: usize = 64;
/// Containers removed concurrently. Removal is disk-bound, not CPU-bound.
pub(crate) const CONCURRENT_REMOVALS_MAX: usize = 32;
/// Images pulled concurrently from registries, and again from peers. Each pull also downloads its layers in parallel.
pub(crate) const CONCURRENT_PULLS_MAX: usize = 4;
/// How long a node that is asked for an image waits for the leader's permission to send it. The leader informs both
/// nodes at once, so the request may arrive first.
pub(crate) const IMAGE_GRANT_WAIT: Duration = Duration::from_secs(3);
/// Timeout for a request for an image and for its reply, which may wait for a grant.
pub(crate) const IMAGE_REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Capacity of a pull's progress channel. The pull itself never blocks on it.
pub(crate) const PULL_PROGRESS_QUEUE_CAPACITY: usize = 16;
/// Interval between pull progress reports to the managers. Each adds a Raft log entry for every waiting task.
pub(crate) const PULL_REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Capacity of the outgoing frame queue to the leader. Reports are coalesced before they become frames.
pub(crate) const FRAME_QUEUE_CAPACITY: usize = 16;
/// Maximum message size from the leader. It fits a full assignment set of several thousand tasks.
pub(crate) const ASSIGNMENT_BYTES_MAX: usize = 64 << 20;
/// Timeout to connect, register and receive the welcome. It equals the leader's heartbeat timeout. A healthy leader
/// responds in milliseconds, or in a second on a loaded host.
pub(crate) const REGISTER_TIMEOUT: Duration = Duration::from_secs(3);
/// How long the status that ends a session may take to arrive, after the manager has stopped reading. It sends that at once.
pub(crate) const FINAL_STATUS_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a leader whose host answers no probes may take to answer a heartbeat. It is short because a new leader has
/// been elected by then, and needs this node's report to move the old leader's floating addresses.
pub(crate) const SILENT_LEADER_TIMEOUT: Duration = Duration::from_millis(500);
/// The delays between attempts to connect. The first is about the time that a new leader needs. With the longest, a
/// recovered manager is noticed quickly, and a thousand workers do not flood it.
pub(crate) const RECONNECT_BACKOFF: Backoff = Backoff {
    first: Duration::from_millis(100),
    longest: Duration::from_secs(2),
};
/// Heartbeat interval until the leader sends its own.
pub(crate) const HEARTBEAT_DEFAULT: Duration = Duration::from_secs(1);
/// Minimum and maximum heartbeat interval accepted from the leader.
pub(crate) const HEARTBEAT_MIN: Duration = Duration::from_millis(50);
pub(crate) const HEARTBEAT_MAX: Duration = Duration::from_secs(60);
/// Missed heartbeats after which the leader is considered unreachable. The leader uses the same count.
pub(crate) const HEARTBEATS_MISSED: u32 = 3;
/// Consecutive "not a swarm member" rejections after which the worker accepts that it was removed. A just-deposed
/// leader may not know of a newly joined node, but it steps down within two retry delays.
pub(crate) const REMOVAL_CONFIRMATIONS: u32 = 3;
/// The retry delay after such a rejection, until the removal is confirmed.
pub(crate) const UNCONFIRMED_REMOVAL_RETRY: Duration = Duration::from_secs(1);
/// The retry delay once the removal is confirmed. It is long, because only leaving and rejoining helps.
pub(crate) const CONFIRMED_REMOVAL_RETRY: Duration = Duration::from_secs(30);
/// Consecutive redirects followed before backing off. During an election, managers may redirect to each other in a
/// loop.
pub(crate) const REDIRECTS_MAX: u32 = 3;
/// Timeout for all tasks to stop after leaving the swarm: a typical grace period plus cleanup time.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum stop grace period for tasks on a node that leaves. Swarm mode gives none, and replacements start after three
/// seconds.
pub(crate) const LEAVE_GRACE: Duration = Duration::from_secs(2);
/// Time without a session before the node tries to rediscover the managers. It covers an election or a restart of all
/// managers.
pub(crate) const NO_LEADER_TIMEOUT: Duration = Duration::from_secs(4);
/// How long a stopping daemon waits for the leader to acknowledge its departure. A healthy leader needs milliseconds.
pub(crate) const ANNOUNCE_TIMEOUT: Duration = Duration::from_secs(1);
/// Added to the longest stop grace period to bound a host shutdown. It covers draining, the kill, and a container that
/// is still waiting for a volume.
pub(crate) const SHUTDOWN_MARGIN: Duration = Duration::from_secs(30);
/// Interval between checks of the host's name. The kernel sends no notification that Tokio could wait for.
pub(crate) const HOSTNAME_INTERVAL: Duration = Duration::from_secs(10);
/// Interval between image collections. One costs a `statvfs` while the disk has room.
pub(crate) const IMAGE_COLLECTION_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum manager addresses remembered, more than any swarm has.
pub(crate) const MANAGERS_MAX: usize = 64;
/// Capacity of the log request queue, which the publisher drains immediately. The manager repeats dropped requests.
pub(crate) const LOG_REQUEST_QUEUE_CAPACITY: usize = 64;
/// Maximum concurrent log streams. Each holds a connection and a few open files per container.
pub(crate) const PUBLICATIONS_MAX: usize = 64;
/// Batches queued per log stream, so that one is sent while the next is built.
pub(crate) const LOG_BATCH_QUEUE_CAPACITY: usize = 2;
/// Size at which a log batch is sent. It reduces the message count and is far below the managers' limit.
pub(crate) const LOG_BATCH_BYTES: usize = 64 << 10;

/// Timeout for a CSI call. Attaching a cloud disk or creating a filesystem can take a minute or two.
pub(crate) const CSI_CALL_TIMEOUT: Duration = Duration::from_secs(120);

/// Maximum size of a CSI response, which is stored in the Raft log. CSI allows 4 KiB per map.
pub(crate) const CSI_RESPONSE_BYTES_MAX: usize = 16 << 10;

/// Delay before retrying a failed CSI call.
pub(crate) const CSI_RETRY: Duration = Duration::from_secs(2);

/// The delays between attempts to mount or unmount a volume. They double with each failure, as CSI asks of callers. A
/// repaired plugin is used again within half a minute.
pub(crate) const CSI_VOLUME_BACKOFF: Backoff = Backoff {
    first: CSI_RETRY,
    longest: Duration::from_secs(30),
};

/// How long a host shutdown waits for the plugins to unpublish volumes. The rest are unpublished after the reboot.
pub(crate) const CSI_SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a host shutdown then waits for the managers to take the volumes back. That takes three Raft commits.
pub(crate) const CSI_RELEASE_TIMEOUT: Duration = Duration::from_secs(3);

/// Interval for checking whether containers still use a volume that another node is waiting for.
pub(crate) const CSI_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How long a task waits for a cluster volume before its status reports the wait. The task cannot be stopped meanwhile.
pub(crate) const VOLUME_WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// How long a request of the peer service `move` may take to arrive, and a container lookup to be answered. Both are
/// single messages, and a user waits for the lookup on every node.
pub(crate) const MOVE_REQUEST_TIMEOUT: Duration = Duration::from_secs(5);

/// Passes before a moving container is stopped. Each at least halves the changes, and more gain little.
pub(crate) const MOVE_LIVE_PASSES_MAX: usize = 5;

/// If a pass sends fewer bytes than this, the container is stopped next, because the final pass will be as short.
pub(crate) const MOVE_SMALL_PASS_BYTES: u64 = 1 << 20;

/// Space that must stay free on the target of a move, for its state files and for data that grows during the copy.
pub(crate) const MOVE_SPACE_MARGIN: u64 = 64 << 20;

/// How often a move's progress is reported: enough for a progress bar.
pub(crate) const MOVE_PROGRESS_INTERVAL: Duration = Duration::from_millis(250);

/// How long a node keeps the logs of removed tasks by default.
pub(crate) const LOG_ARCHIVE_AGE: Duration = Duration::from_secs(7 * 24 * 3600);

/// The default total size of those logs.
pub(crate) const LOG_ARCHIVE_BYTES: u64 = 1 << 30;

/// The archive shrinks while the disk has less free space than both of these.
pub(crate) const LOG_ARCHIVE_FREE_BYTES: u64 = 2 << 30;
pub(crate) const LOG_ARCHIVE_FREE_PERCENT: u64 = 15;

/// How often an archive that is not empty is compared with its limits. It costs a `statvfs` if nothing has changed.
pub(crate) const LOG_ARCHIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The least time between two samples of the history, which counts whole seconds. It is also how long a sample waits
/// for the proxy's answer.
pub(crate) const SAMPLE_GAP: Duration = Duration::from_secs(5);
/// How long a small write to the page cache may block before the disk is reported as stalled. The alert has its own
/// delay, which outlasts a busy disk's pauses.
pub(crate) const DISK_STALL: Duration = Duration::from_secs(10);
/// How long before its expiry a certificate that has not been renewed is reported, as in deploy/monitoring/alerts.yml.
pub(crate) const CERTIFICATE_NOTICE: Duration = Duration::from_hours(7 * 24);
/// The least time between two health reports, because processes can be killed many times a second.
pub(crate) const HEALTH_REPORT_GAP: Duration = Duration::from_secs(1);

/// How often a node that serves routes reads the host firewall. A closed port is a problem only after a minute.
pub(crate) const FIREWALL_CHECK_PERIOD: Duration = Duration::from_secs(30);

/// How often a node checks whether a disk is full. It costs a read of the mount table, and a `statvfs` for each disk.
pub(crate) const DISK_SPACE_INTERVAL: Duration = Duration::from_secs(5);

/// How long the proxy or the tunnel may take to start or to answer. Then it is replaced.
pub(crate) const HELPER_TIMEOUT: Duration = Duration::from_secs(30);

/// How long an update of the services waits for the proxy, so that a stuck proxy does not delay updates of the kernel's
/// load balancer.
pub(crate) const PROXY_APPLY_WAIT: Duration = Duration::from_secs(1);

/// How often a helper (the proxy or the tunnel) is polled while it starts, and the proxy while it drains a task.
pub(crate) const HELPER_POLL: Duration = Duration::from_millis(10);

/// How often a proxy is asked whether the longer requests of a removed task have ended.
pub(crate) const PROXY_BUSY_POLL: Duration = Duration::from_millis(200);

/// The pause between starts of a helper, and between looks at the proxies that are stopping.
pub(crate) const HELPER_RETRY: Duration = Duration::from_secs(1);

/// The size and number of the access log's files if neither the swarm nor the node limits logs. They are the defaults
/// of Docker's log driver `local`.
pub(crate) const ACCESS_LOG_FILE_BYTES: u64 = 20 << 20;
pub(crate) const ACCESS_LOG_FILES: u32 = 5;

/// The size of each of the two files of a helper's own output.
pub(crate) const HELPER_LOG_BYTES: u64 = 64 << 10;

/// How often the tunnel is asked for its status, and how soon a failure to start it is retried.
pub(crate) const TUNNEL_POLL: Duration = Duration::from_secs(1);

/// How long a restarted daemon leaves the tunnel alone while it lacks the peers of a network. They are normally set at
/// once from the saved assignments, but never for a network that is no longer assigned.
pub(crate) const TUNNEL_PEERS_WAIT: Duration = Duration::from_secs(15);

/// Snapshots that are taken or sent at once. Each keeps a core and a disk busy.
pub(crate) const SNAPSHOTS_AT_ONCE: usize = 4;

/// How long the command before a snapshot may run. It may write a dump.
pub(crate) const SNAPSHOT_COMMAND_TIMEOUT: Duration = Duration::from_hours(1);

/// How long a standby's node that is offered a snapshot waits for the matching job, which the sender may have received
/// first.
pub(crate) const DATA_JOB_ARRIVAL: Duration = Duration::from_secs(10);

/// How often a data job reports its progress.
pub(crate) const DATA_JOB_PROGRESS_INTERVAL: Duration = Duration::from_millis(500);

/// How often a job checks whether another has released a directory.
pub(crate) const DIRECTORY_LOCK_POLL: Duration = Duration::from_millis(20);

/// How long restic may transfer nothing while it opens a repository. By itself it retries for a quarter of an hour.
pub(crate) const RESTIC_OPEN_STALL: Duration = Duration::from_secs(30);

/// How long restic may transfer nothing during a backup, a restore, a check or a prune.
pub(crate) const RESTIC_STALL: Duration = Duration::from_mins(10);

/// How long an interrupted restic may take to remove its lock. That is one request to the storage.
pub(crate) const RESTIC_EXIT_TIME: Duration = Duration::from_secs(3);

/// How often it is checked whether an interrupted restic has exited.
pub(crate) const RESTIC_EXIT_POLL: Duration = Duration::from_millis(20);

/// The bytes that restic must transfer to count as active. Its retries and status lines alone stay below this during
/// either stall timeout.
pub(crate) const RESTIC_ACTIVITY_BYTES: u64 = 256 << 10;

/// The maximum length of a line of restic's output. The longest is the list of a slot's backups, with about 700 bytes
/// for each.
pub(crate) const RESTIC_LINE_BYTES_MAX: u64 = 32 << 20;

/// How long a backup of the swarm's state waits for the next image from another node. A gigabyte takes less at
/// 100 Mbit/s. The transfer continues afterwards, so the next backup has the image.
pub(crate) const BACKUP_IMAGE_WAIT: Duration = Duration::from_mins(2);

/// The maximum size of the swarm's state in a repository. The managers' largest snapshot is 1 GiB.
pub(crate) const STATE_FILE_BYTES_MAX: u64 = (1 << 30) + (1 << 20);

/// The maximum size of a snapshot's manifest, which comes from a repository or from another node.
pub(crate) const MANIFEST_BYTES_MAX: u64 = 4 << 20;

/// How often the load of autoscaled services is reported. The leader takes a sample to be missing after three periods.
pub(crate) const LOAD_PERIOD: Duration = Duration::from_secs(1);

/// How often the tasks of a failing site are sampled. A request that is slow for a probe spans two samples.
pub(crate) const ACTIVITY_PERIOD: Duration = Duration::from_secs(1);
/// After a task's first report, the pause is at least this multiple of the sampling's duration, which grows with the
/// number of sockets.
pub(crate) const ACTIVITY_PAUSE_FACTOR: u32 = 10;
/// The samples of one report. The most span a failing probe's timeout and the pause before the next probe.
pub(crate) const ACTIVITY_SAMPLES: std::ops::RangeInclusive<usize> = 4..=30;
/// The tasks that a node samples. For each, the kernel walks through the sockets of the whole host.
pub(crate) const ACTIVITY_TASKS_MAX: usize = 20;
/// A task is busy from this average use of CPUs. It is well below 1, because an overloaded host gives it less.
pub(crate) const BUSY_CPUS: f64 = 0.3;
/// A task is idle below this average use of CPUs, which leaves room for health checks and new connections.
pub(crate) const IDLE_CPUS: f64 = 0.05;

/// The end of a log that is searched for known errors. It has room for a long stack trace.
pub(crate) const LOGGED_ERROR_BYTES: u64 = 32 << 10;
/// Older lines do not count. This spans two probes of a failing site, or the retries of a health check.
pub(crate) const LOGGED_ERROR_AGE_MAX: Duration = Duration::from_secs(60);
/// How long after its last line a failing site keeps an error. Its error rate takes as long to fall.
pub(crate) const LOGGED_ERROR_KEPT: Duration = Duration::from_mins(4);
/// It is kept only if it was logged for this long, which exceeds the restart of a database.
pub(crate) const LOGGED_ERROR_STEADY: Duration = Duration::from_secs(20);
/// The last lines in which an error explains an exit. They leave room for the messages of a shutdown.
pub(crate) const LOGGED_ERROR_LAST_LINES: usize = 8;
/// How often a running task must have logged an error.
pub(crate) const LOGGED_ERROR_REPEATS: usize = 2;
/// An error is routine if it was logged in both of these minutes before a site's failure was noticed. That takes up to
/// a minute and a half.
pub(crate) const ROUTINE_ERROR_MINUTES: [u64; 2] = [3, 2];
/// The end of a log that is searched, once, for the start of an error that may mean lost data. A restore must go back
/// to before that.
pub(crate) const ERROR_SERIES_BYTES: u64 = 8 << 20;
/// The longest pause within one series of errors. An earlier line, as from a mistyped query, is taken as unrelated.
pub(crate) const ERROR_SERIES_GAP: Duration = Duration::from_secs(3600);
/// How often the log of a failing site's task is searched.
pub(crate) const LOGGED_ERROR_PERIOD: Duration = Duration::from_secs(5);

/// How often the mounts of a failing site's task are checked. A mount hangs if its check takes this long.
pub(crate) const MOUNT_CHECK_PERIOD: Duration = Duration::from_secs(5);
/// The largest mounted file that is compared with the host's. Settings and keys are much smaller.
pub(crate) const MOUNTED_FILE_BYTES: u64 = 1 << 20;
/// How long a process must wait for the lock of a file before that counts. It is shorter than the pause between checks.
pub(crate) const FILE_LOCK_HELD: Duration = Duration::from_secs(2);
/// The threads of these checks, including those that still hang after their task is no longer sampled.
pub(crate) const MOUNT_CHECKS_MAX: usize = 2 * ACTIVITY_TASKS_MAX;
/// A file system is full if it has less than this and less than 1% free.
pub(crate) const MOUNT_FULL_BYTES: u64 = 1 << 20;

/// How often the counts of a canary are reported.
pub(crate) const CANARY_PERIOD: Duration = Duration::from_millis(250);

/// The shortest time between two reports, however often the proxy asks for one.
pub(crate) const LOAD_REPORT_GAP: Duration = Duration::from_millis(10);

/// The load reports that wait for the session. A session that falls further behind is ended.
pub(crate) const LOAD_QUEUE_CAPACITY: usize = 128;

/// Retention never removes a scheduled backup that is at least this many times as large as the next. A database that was
/// wiped shrinks more, and ordinary deletions shrink it less.
pub(crate) const BACKUP_SHRINK_FACTOR: u64 = 2;

/// How long scheduled backups repeat their warning that the data has shrunk. It outlasts a holiday.
pub(crate) const BACKUP_SHRINK_WARNED: Duration = Duration::from_hours(14 * 24);

/// The interval at which a drill tests its container.
pub(crate) const DRILL_POLL: Duration = Duration::from_millis(500);
/// How long a service without any test must run in a drill. Most refuse damaged data sooner.
pub(crate) const DRILL_UNCHECKED_RUN: Duration = Duration::from_secs(10);
/// The available memory below which a node begins no drill with a container.
pub(crate) const DRILL_MEMORY_MIN: u64 = 64 << 20;
/// The download of a drill leaves the smaller of these free, for what tasks and the drill's container write.
pub(crate) const DRILL_SPARE_PERCENT: u64 = 10;
pub(crate) const DRILL_SPARE_BYTES_MAX: u64 = 4 << 30;
/// A running drill is stopped when only half of that and this much more is free.
pub(crate) const DRILL_STOP_MARGIN: u64 = 64 << 20;
/// A drill leaves this many inodes free, or [`DRILL_SPARE_PERCENT`] of all if that is less.
pub(crate) const DRILL_SPARE_INODES_MAX: u64 = 10_000;
/// The longest range of one fallocate(2) in a drill. It is not zero, because `postgres` allocates its shared memory that
/// way, and musl does not fall back to writing.
pub(crate) const DRILL_FALLOCATE_BYTES_MAX: u64 = 4 << 20;
/// The processes and threads of a drill whose service has no limit. It is an eighth of the kernel's default for a host.
pub(crate) const DRILL_PIDS: i64 = 4096;
/// The size of the log of a drill's container. Only its last lines are read.
pub(crate) const DRILL_LOG_SIZE: &str = "1m";
pub(crate) const DRILL_LOG_LINES: u64 = 5;
/// The output in the error of a drill. The managers shorten an error of more than 1000 bytes.
pub(crate) const DRILL_OUTPUT_BYTES: usize = 500;
/// The symbolic links that are followed in one path of a restored backup. Linux has the same limit.
pub(crate) const LINKS_FOLLOWED_MAX: usize = 40;
