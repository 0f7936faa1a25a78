//! The node's bounds, each with its reason.

use std::time::Duration;

/// How long the API keeps clients waiting while a host takes up its swarm, or is taken up by one: it reads a log of some
/// hundred megabytes in that time, and a service manager does not yet lose its patience.
pub const TAKE_UP_TIMEOUT: Duration = Duration::from_secs(20);

/// For getting a certificate: a manager that has no leader at the moment finds one within that time or not at all.
pub const ENROLL_TIMEOUT: Duration = Duration::from_secs(20);

/// For answers of managers on the same links, which take milliseconds.
pub const SEEK_TIMEOUT: Duration = Duration::from_secs(1);

/// Managers that are taken from one search: more than most swarms have, and few enough to be tried in vain.
pub const FOUND_MAX: usize = 16;

/// Managers that are remembered: more than any swarm has, together with those that a search found.
pub const MANAGERS_KEPT: usize = 64;

/// For leaving the consensus in order: an election and a commit fit in, a user's patience too.
pub const LEAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Between attempts at a certificate: managers that are away come back at a human pace.
pub const RENEW_RETRY: Duration = Duration::from_secs(5);

/// Between looks whether the certificate is due: soon after a host's clock was set, and often enough for one of an hour.
pub const RENEWAL_LOOK: Duration = Duration::from_secs(60);

/// Requests for a change of membership that wait: each comes from a person.
pub const SWARM_REQUESTS: usize = 8;

/// Messages of a pull that wait for a slow client before the pull waits too.
pub const PROGRESS_MESSAGES: usize = 256;

/// For the end of everything after a signal: half of what a service manager waits before it kills.
pub const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);

/// Ages that the key of encrypted networks may have: replacing one takes some seconds, and none should live for ever.
pub const KEY_AGES: std::ops::RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_secs(720 * 60 * 60);

/// Bytes of a file of events of the swarm's objects, of which there are two: some weeks of a swarm that is worked on.
pub const SWARM_EVENT_BYTES: u64 = 2 << 20;

/// The same for events of tasks: a service of a thousand tasks that starts makes some ten thousand, which have room in both.
pub const TASK_EVENT_BYTES: u64 = 4 << 20;

/// Events that one who reads slowly may lag behind.
pub const EVENTS_BEHIND: usize = 4096;

/// Bytes of a request for a simulation: ten thousand nodes with labels, and a thousand services.
pub const SIMULATION_BYTES_MAX: u64 = 16 << 20;

/// A leader that was lost is believed in until an election is due, which is a second at most; three times that.
pub const LEADER_LOST_TIMEOUT: Duration = Duration::from_secs(3);

/// How long an answer waits for this host's manager to be locked as the swarm says: writing its log anew takes as long as
/// a snapshot.
pub const LOCK_TIMEOUT: Duration = Duration::from_secs(5);

/// How often services that follow their image's tag are gone through: half the least time that one may say.
pub const IMAGE_ROUND: Duration = Duration::from_secs(5);

/// Registries asked side by side for new images, and how long one may take: others wait for it.
pub const IMAGES_ASKED: usize = 8;
/// See [`IMAGES_ASKED`].
pub const IMAGE_ANSWER: Duration = Duration::from_secs(20);

/// Calls of CSI controllers side by side: clouds limit how fast they are asked.
pub const VOLUME_CALLS: usize = 16;

/// From one that failed to the next for its volume, doubling each time; also how soon a new leader takes them up.
pub const VOLUME_RETRY: Duration = Duration::from_secs(1);
/// See [`VOLUME_RETRY`].
pub const VOLUME_RETRY_MAX: Duration = Duration::from_secs(30);

/// Things that are wrong with one request and are told: people read no more.
pub const REFUSALS_TOLD: usize = 20;

/// How far an event's time may be ahead of this host's clock: as far as clocks may differ before a node is remarked on.
pub const EVENT_AHEAD_NANOS_MAX: i64 = 5_000_000_000;
