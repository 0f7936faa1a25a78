//! The limits of planned maintenance.

use std::time::Duration;

/// How long a client may be silent before its run counts as abandoned. Clients renew every five seconds, so this allows
/// for an election and a new SSH login.
pub(crate) const RUN_LEASE: Duration = Duration::from_secs(20);

/// The same for a client from before format version 17, which is heard from only once for each host. It is twice that
/// client's default timeout.
pub(crate) const EARLIER_CLIENT_LEASE: Duration = Duration::from_mins(30);

/// How long an abandoned run can be resumed. After that, its hosts may need the same work again.
pub(crate) const RUN_EXPIRY: Duration = Duration::from_hours(1);

/// How long an installation may go on after its client has gone. It waits two minutes for the package manager's lock.
pub(crate) const INSTALLATION_TIME: Duration = Duration::from_mins(3);

/// How long a node may look ready after its host was told to reboot. systemd gives each unit 90 seconds to stop.
pub(crate) const SHUTDOWN_TIME: Duration = Duration::from_mins(3);

/// The length of each text in a run's record.
pub(crate) const RUN_TEXT_BYTES: usize = 256;
