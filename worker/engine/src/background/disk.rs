//! Watches the disk space that a build or a drill must leave to the containers.
//!
//! It polls, because the data root may have no quotas. The less headroom there is, the more often it looks.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::limits::{
    BUILD_RESERVE_BYTES_MAX, BUILD_RESERVE_INODES_MAX, BUILD_RESERVE_PERCENT, DISK_BYTES_PER_MILLISECOND,
    DISK_INODES_PER_MILLISECOND, DISK_POLL_MAX, DISK_POLL_MIN,
};

/// The minimum free space and inodes on the file system of `path`.
#[derive(Debug, Clone)]
pub struct DiskReserve {
    pub path: PathBuf,
    pub bytes: u64,
    pub inodes: u64,
}

impl DiskReserve {
    /// Returns the reserve of a build that begins now. It is at most half of what is free, so that a nearly full host
    /// can still build a fix.
    pub fn for_build(path: &Path) -> io::Result<Self> {
        let disk = rustix::fs::statvfs(path)?;
        let reserved = |total: u64, free: u64| (total / 100 * BUILD_RESERVE_PERCENT).min(free / 2);
        let bytes = reserved(disk.f_blocks, disk.f_bavail).saturating_mul(disk.f_frsize);
        Ok(Self {
            path: path.to_owned(),
            bytes: bytes.min(BUILD_RESERVE_BYTES_MAX),
            inodes: reserved(disk.f_files, disk.f_favail).min(BUILD_RESERVE_INODES_MAX),
        })
    }

    /// Fails unless the reserve is free. Returns the time until the next check.
    pub fn check(&self) -> io::Result<Duration> {
        let disk = rustix::fs::statvfs(&self.path)?;
        let free_bytes = disk.f_bavail.saturating_mul(disk.f_frsize);
        // Some file systems have no fixed number of inodes, and report zero.
        let free_inodes = if disk.f_files == 0 { u64::MAX } else { disk.f_favail };
        let shortage = if free_bytes < self.bytes {
            format!(
                "{} MiB must stay free, and {} MiB are",
                self.bytes.div_ceil(1 << 20),
                free_bytes >> 20
            )
        } else if free_inodes < self.inodes {
            format!("{} inodes must stay free, and {free_inodes} are", self.inodes)
        } else {
            return Ok(poll_interval(free_bytes - self.bytes, free_inodes - self.inodes));
        };
        Err(io::Error::new(
            io::ErrorKind::StorageFull,
            format!("not enough disk space: {shortage}"),
        ))
    }

    /// Waits until less than the reserve is free, regardless of which process has used the space.
    pub async fn until_reached(&self) -> io::Error {
        loop {
            match self.check() {
                Ok(interval) => tokio::time::sleep(interval).await,
                Err(error) => return error,
            }
        }
    }
}

/// Returns the time in which a writer at its top speed uses half of this headroom.
fn poll_interval(bytes: u64, inodes: u64) -> Duration {
    let milliseconds = (bytes / DISK_BYTES_PER_MILLISECOND).min(inodes / DISK_INODES_PER_MILLISECOND);
    Duration::from_millis(milliseconds / 2).clamp(DISK_POLL_MIN, DISK_POLL_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn less_headroom_is_checked_more_often() {
        assert_eq!(poll_interval(u64::MAX, u64::MAX), DISK_POLL_MAX);
        assert_eq!(poll_interval(160 << 20, u64::MAX), Duration::from_millis(20));
        assert_eq!(poll_interval(u64::MAX, 0), DISK_POLL_MIN);
    }
}
