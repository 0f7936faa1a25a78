//! Every bound of the worker's shell, with the reason for its size. Images and networks have their own.

use std::time::Duration;

/// Inputs waiting for the core: a thousand tasks may each report a step at once; more wait in their own operation.
pub(crate) const INPUTS_WAITING: usize = 1024;
/// Inputs taken in one turn before actions are performed: enough to make one write and one report of a burst.
pub(crate) const INPUTS_A_TURN: usize = 256;
/// Requests to the worker waiting: the node sends one at a time.
pub(crate) const REQUESTS_WAITING: usize = 8;
/// Events for the node waiting: they are rare, and the node takes them at once.
pub(crate) const EVENTS_WAITING: usize = 64;
/// Containers removed side by side: removal waits for the disk, not for the processor.
pub(crate) const REMOVALS_AT_ONCE: usize = 32;
/// Images pulled side by side; each fetches its layers in parallel by itself.
pub(crate) const PULLS_AT_ONCE: usize = 4;
/// Messages of a pull waiting to be counted; the pull itself waits for nobody.
pub(crate) const PULL_MESSAGES: usize = 16;
/// How often managers hear how far a pull is: each time is an entry of their log for every task that waits.
pub(crate) const PULL_TOLD_EVERY: Duration = Duration::from_secs(10);
/// Frames to the leader waiting for the network. Reports are coalesced before they become frames.
pub(crate) const FRAMES_WAITING: usize = 16;
/// Largest message from the leader: the whole set of some thousand tasks.
pub(crate) const ASSIGNMENT_BYTES_MAX: usize = 64 << 20;
/// To connect, register and be welcomed: as long as a leader may be silent before it counts as gone. One that is there
/// answers in milliseconds, on a crowded host in a second.
pub(crate) const REGISTER_TIMEOUT: Duration = Duration::from_secs(3);
/// The first pause after a lost session: a new leader needs about as long.
pub(crate) const RECONNECT_FIRST: Duration = Duration::from_millis(100);
/// The longest pause: a manager that is back is noticed within this, and a thousand workers do not flood it.
pub(crate) const RECONNECT_MAX: Duration = Duration::from_secs(2);
/// The period of heartbeats until the leader tells its own.
pub(crate) const HEARTBEAT_DEFAULT: Duration = Duration::from_secs(1);
/// The shortest and the longest period that is believed.
pub(crate) const HEARTBEAT_RANGE: (Duration, Duration) = (Duration::from_millis(50), Duration::from_secs(60));
/// Missed heartbeats after which a leader counts as gone; the leader counts the same way.
pub(crate) const HEARTBEATS_MISSED: u32 = 3;
/// Refusals in a row as none of the swarm after which a worker believes it: a leader that was just deposed may not know
/// of a node that has just joined, and is deposed for good within two pauses.
pub(crate) const REMOVALS_BELIEVED: u32 = 3;
/// Pause before each of them is repeated, and between attempts of a worker that believes it: nothing but leaving and
/// joining again mends that.
pub(crate) const REMOVED_RETRY: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(30));
/// Redirects followed in a row before a pause: managers that name each other during an election must not spin us.
pub(crate) const REDIRECTS_MAX: u32 = 3;
/// For all tasks to end after the swarm is left: a usual grace period, and time to clean up.
pub(crate) const LEAVE_TIMEOUT: Duration = Duration::from_secs(30);

/// The longest grace that tasks of a host have which leaves: swarm mode gives none, and others take their places after three seconds.
pub(crate) const LEAVE_GRACE: Duration = Duration::from_secs(2);
/// Without a session before the managers are looked for elsewhere: an election and a restart of all of them fit in.
pub(crate) const SILENCE_LONG: Duration = Duration::from_secs(4);
/// Managers that are remembered: more than any swarm has.
pub(crate) const MANAGERS_MAX: usize = 64;
/// Requests for logs that wait for the publisher, which takes them at once; what finds no room is asked for again.
pub(crate) const LOG_REQUESTS_WAITING: usize = 64;
/// Readings of logs at a time: each holds a connection, and some open files for each container.
pub(crate) const PUBLICATIONS_MAX: usize = 64;
/// Batches of one reading that wait for the network: one is sent while the next is gathered.
pub(crate) const LOG_BATCHES_WAITING: usize = 2;
/// A batch of lines is sent once it has this many bytes: it spares messages, and is far below what managers take.
pub(crate) const LOG_BATCH_BYTES: usize = 64 << 10;

/// How long a CSI plugin may take: a cloud attaches a disk, or a file system is made, in a minute or two.
pub(crate) const CSI_ANSWER: Duration = Duration::from_secs(120);

/// Bytes of its answer, which enters the managers' log: CSI allows 4 KiB a map.
pub(crate) const CSI_ANSWER_BYTES: usize = 16 << 10;

/// From a call of it that failed to the next.
pub(crate) const CSI_RETRY: Duration = Duration::from_secs(2);

/// How often it is looked whether containers still have a volume that another host waits for.
pub(crate) const CSI_LOOK: Duration = Duration::from_millis(100);

/// How long a task waits for a cluster volume before its status says so. It can't be stopped meanwhile.
pub(crate) const VOLUME_AWAITED: Duration = Duration::from_secs(20);
