//! The limits of floating addresses.

use std::time::Duration;

use shoal_backoff::Backoff;

/// The maximum floating addresses. Each decision compares every address with every node.
pub(crate) const FLOATING_ADDRESSES_MAX: usize = 16;

/// The maximum size of the floating command, which is passed to a shell as one argument. A longer one belongs in a
/// script.
pub(crate) const FLOATING_COMMAND_BYTES: usize = 4096;

/// How long a holder's daemon may be silent before an address that expires moves.
pub(crate) const SILENT_HOLDER_PATIENCE: Duration = Duration::from_secs(10);

/// How long the holder's kernel keeps such an address at least: its lifetime, less the time between two renewals.
pub(crate) const EXPIRING_ADDRESS_REMAINS: Duration = Duration::from_secs(15);

/// How long the previous holder finishes its connections, once the new ones go to its successor.
pub(crate) const HANDOVER: Duration = Duration::from_secs(5);

/// How long a node that failed to hold an address is passed over, so that an address does not keep moving between
/// failing nodes.
pub(crate) const FAILED_HOLDER_PAUSE: Duration = Duration::from_mins(10);

/// How long a new leader waits for the nodes' reports before it runs the command, unless it moves an address.
pub(crate) const FLOATING_COMMAND_SETTLE: Duration = Duration::from_secs(5);

/// The pauses after the command has failed. Providers limit the rate of requests.
pub(crate) const FLOATING_COMMAND_BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    longest: Duration::from_mins(1),
};

/// How long a new holder's earlier result for the same address is distrusted. A node reports only changes, so a new
/// probe with the same result may cause no report.
pub(crate) const EARLIER_PROBE_DISTRUST: Duration = Duration::from_secs(10);
