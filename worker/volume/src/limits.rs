//! Limits of the volume store, with the reason for each value.

use std::time::Duration;

/// Maximum directory depth when copying image content into a volume. The kernel's path limit is reached first.
pub(crate) const COPY_DEPTH_MAX: usize = 256;
/// Timeout for mounting a volume and, if it is empty, populating it. It covers a file server restart. A slower mount
/// continues in the background, and the next attempt reuses it.
pub(crate) const VOLUME_MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
