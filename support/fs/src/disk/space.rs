//! Measures the disks that hold a data root, and defines when one counts as full.

use std::collections::BTreeSet;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::mount_table::{self, MountEntry};

/// A disk is full if less than this share of its bytes or inodes is available. That leaves time to act before writes
/// fail.
const FULL_PERCENT: u64 = 5;

/// A large disk is not full while it has this much, whatever the share.
const ENOUGH_BYTES: u64 = 10 << 30;
const ENOUGH_INODES: u64 = 100_000;

/// Other mounts are not measured, because a file server or a FUSE daemon may never answer.
const LOCAL_FILE_SYSTEMS: [&str; 5] = ["ext4", "xfs", "btrfs", "f2fs", "zfs"];

/// The capacity of one file system. As in `df`, the blocks that are reserved for root are left out.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Disk {
    /// A directory on the file system.
    pub path: PathBuf,
    pub bytes: u64,
    pub available_bytes: u64,
    /// Zero if there is no limit.
    pub inodes: u64,
    pub available_inodes: u64,
}

impl Disk {
    /// Measures the file system that holds `path`.
    pub fn measure(path: &Path) -> io::Result<Self> {
        let statistics = rustix::fs::statvfs(path)?;
        let used = statistics.f_blocks.saturating_sub(statistics.f_bfree);
        Ok(Self {
            path: path.to_owned(),
            bytes: used
                .saturating_add(statistics.f_bavail)
                .saturating_mul(statistics.f_frsize),
            available_bytes: statistics.f_bavail.saturating_mul(statistics.f_frsize),
            inodes: statistics.f_files,
            available_inodes: statistics.f_favail,
        })
    }

    /// Returns whether the disk is low on bytes or inodes. Writes may still succeed.
    #[must_use]
    pub fn is_full(&self) -> bool {
        self.available_bytes < self.bytes_wanted() || self.lacks_inodes()
    }

    /// Returns whether the disk is low on inodes. A file system without an inode limit never is.
    #[must_use]
    pub fn lacks_inodes(&self) -> bool {
        self.available_inodes < self.inodes_wanted()
    }

    /// Returns whether the disk has a fifth more room than a full one, so that it is not about to be full again.
    #[must_use]
    pub fn has_recovered(&self) -> bool {
        let with_margin = |wanted: u64| wanted / 5 * 6;
        self.available_bytes >= with_margin(self.bytes_wanted())
            && self.available_inodes >= with_margin(self.inodes_wanted())
    }

    /// Returns the available bytes below which the disk is full.
    fn bytes_wanted(&self) -> u64 {
        (self.bytes / 100 * FULL_PERCENT).min(ENOUGH_BYTES)
    }

    /// Returns the available inodes below which the disk is full.
    fn inodes_wanted(&self) -> u64 {
        (self.inodes / 100 * FULL_PERCENT).min(ENOUGH_INODES)
    }
}

/// Measures the file system of a directory, and then each writable local disk that is mounted below it, such as that of
/// a volume.
pub fn disks_of(directory: &Path) -> io::Result<Vec<Disk>> {
    disks_with_paths(directory, &BTreeSet::new())
}

/// Like [`disks_of`], but also measures the writable local disks that hold `paths`. It follows no links in those,
/// because one may lead to a file server that does not answer.
pub fn disks_with_paths(directory: &Path, paths: &BTreeSet<PathBuf>) -> io::Result<Vec<Disk>> {
    let mut disks = vec![Disk::measure(directory)?];
    let mut devices = BTreeSet::from([directory.metadata()?.dev()]);
    for point in local_disks(&mount_table::read()?, &directory.canonicalize()?, paths) {
        // The disk may have been unmounted since the table was read.
        let Ok(metadata) = point.metadata() else { continue };
        let is_new_device = devices.insert(metadata.dev());
        if is_new_device && let Ok(disk) = Disk::measure(&point) {
            disks.push(disk);
        }
    }
    Ok(disks)
}

/// Returns the mount points of the writable local file systems that are at or below `directory`, or hold one of `paths`.
fn local_disks(mounts: &[MountEntry], directory: &Path, paths: &BTreeSet<PathBuf>) -> BTreeSet<PathBuf> {
    let below = mounts.iter().filter(|mount| mount.point.starts_with(directory));
    let holding = paths.iter().filter_map(|path| {
        path.ancestors()
            .find_map(|ancestor| mounts.iter().find(|mount| mount.point == ancestor))
    });
    let is_wanted = |mount: &&MountEntry| {
        LOCAL_FILE_SYSTEMS.contains(&mount.file_system.as_str())
            && mount.super_options.split(',').any(|option| option == "rw")
    };
    below
        .chain(holding)
        .filter(is_wanted)
        .map(|mount| mount.point.clone())
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_full_below_a_share_of_its_bytes_or_inodes() {
        let states = |disk: Disk| (disk.is_full(), disk.has_recovered());
        let gibibytes = |size: u64, left: u64| Disk {
            bytes: size << 30,
            available_bytes: left << 30,
            ..Disk::default()
        };
        assert_eq!(states(gibibytes(100, 3)), (true, false));
        assert_eq!(states(gibibytes(100, 5)), (false, false));
        assert_eq!(states(gibibytes(100, 6)), (false, true));
        assert_eq!(states(gibibytes(4000, 9)), (true, false));
        assert_eq!(states(gibibytes(4000, 40)), (false, true));
        assert_eq!(
            states(Disk {
                inodes: 1000,
                available_inodes: 49,
                ..gibibytes(100, 50)
            }),
            (true, false)
        );
        assert_eq!(states(Disk::default()), (false, true), "a file system without limits");
    }

    #[test]
    fn only_writable_local_disks_with_data_are_measured() {
        let mounts = mount_table::parse(
            "1 0 8:1 / /home rw - ext4 /dev/sda1 rw\n\
             2 0 8:2 / /data/volumes/db/_data rw - xfs /dev/sdb rw,noquota\n\
             3 0 8:3 / /data/volumes/old/_data ro - ext4 /dev/sdc ro\n\
             4 0 0:4 / /data/volumes/share/_data rw - nfs4 files:/ rw\n",
        );
        assert_eq!(
            local_disks(&mounts, Path::new("/data"), &BTreeSet::new()),
            BTreeSet::from(["/data/volumes/db/_data".into()])
        );
        let paths = BTreeSet::from(["/home/shop/db".into(), "/data/volumes/share/_data/files".into()]);
        assert_eq!(
            local_disks(&mounts, Path::new("/var"), &paths),
            BTreeSet::from(["/home".into()])
        );
    }
}
