//! Bounds of paused hosts.

use std::time::Duration;

/// How long a request may wait for the end of a pause. Browsers give up after five minutes.
pub(crate) const PAUSE_HOLD_MAX: Duration = Duration::from_secs(300);

/// The maximum size of the text on a maintenance page. All pauses are stored in the cluster object.
pub(crate) const PAUSE_MESSAGE_BYTES: usize = 500;

/// The maximum paused hosts of one stack, so that no stack can fill the cluster object by itself.
pub(crate) const PAUSED_HOSTS_MAX: usize = 100;
