//! Limits of persons' containers and networks, each with its reason.

use std::time::Duration;

/// Ends of containers that wait to be seen to: each holds a line of the observer's, and takes milliseconds.
pub(super) const ENDS_WAITING: usize = 256;

/// Exit codes remembered of containers that were removed: whoever waits for one reads it at once.
pub(super) const CODES_REMEMBERED: usize = 1000;

/// The first pause before a container is started again: Docker's.
pub(super) const RESTART_FIRST: Duration = Duration::from_millis(100);

/// The longest that it doubles to: Docker's.
pub(super) const RESTART_LATE: Duration = Duration::from_secs(60);

/// A container that ran so long begins with the first pause again: Docker's.
pub(super) const RESTART_SETTLED: Duration = Duration::from_secs(10);

/// From asking a container to end by force to giving up on hearing of it: the kernel ends what is killed at once, unless
/// it waits for a disk.
pub(super) const KILL_WAIT: Duration = Duration::from_secs(10);

/// How long a start waits for the keeper's event that confirms it. The keeper sends the event before its reply, so only
/// a backlog of earlier events delays it.
pub(super) const START_WAIT: Duration = Duration::from_secs(10);

/// Ports of one container: each is a socket, and an element of the host's table.
pub(super) const PORTS_MAX: usize = 4096;
