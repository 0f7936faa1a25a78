//! Limits of the volume store, with the reason for each value.

use std::time::Duration;

/// Volumes' folders nest no deeper than this while they are copied from an image; the kernel's paths end before.
pub(crate) const COPY_DEPTH_MAX: usize = 256;
/// For a volume's file system to be mounted and, when it is empty, filled: a server that starts again is back by then.
/// What takes longer goes on, and serves the next attempt.
pub(crate) const VOLUME_MOUNT_TIMEOUT: Duration = Duration::from_secs(60);
