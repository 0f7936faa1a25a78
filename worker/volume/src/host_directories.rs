//! Identifies directories that Shoal has not created: a volume's `device`, and bind mounts in snapshots.
//!
//! The managers compare a directory's *identity* with the recorded one, to notice that other data has taken its place.
//!
//! The identity is the birth time. The kernel takes that from a clock with ticks of up to 10 ms, so after
//! `mkdir /disk/data /srv/data` a bind mount and its mount point have the same one. To tell those apart, the store
//! remembers the directory that it found at each path, in one small file for each path.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::{AtFlags, CWD, StatxAttributes, StatxFlags, statx};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use shoal_fs::state_file::{self, Durability};
use shoal_fs::sync_directory;
use shoal_proto::model::{DataIdentity, Timestamp};

use super::{VolumeError, Volumes};

/// The directory in the store that holds the files. It is not a valid name of a volume.
const KNOWN_DIRECTORIES: &str = ".directories";

/// Describes the directory at a path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Directory {
    /// Nanoseconds since 1970, or zero if the file system does not record birth times.
    pub(super) born: DataIdentity,
    inode: u64,
    is_mount_root: bool,
    /// When a restore or a failover put it there, in nanoseconds since 1970. It continues the data that it replaced.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    restored_at: Option<i64>,
}

impl Directory {
    pub(super) fn examine(path: &Path) -> io::Result<Self> {
        let found = statx(CWD, path, AtFlags::empty(), StatxFlags::BTIME | StatxFlags::INO)?;
        let has_birth_time = found.stx_mask & StatxFlags::BTIME.bits() != 0 && found.stx_btime.tv_sec >= 0;
        let born = found
            .stx_btime
            .tv_sec
            .wrapping_mul(1_000_000_000)
            .wrapping_add(found.stx_btime.tv_nsec.into());
        Ok(Self {
            born: DataIdentity(if has_birth_time { born } else { 0 }),
            inode: found.stx_ino,
            is_mount_root: found.stx_attributes.contains(StatxAttributes::MOUNT_ROOT),
            restored_at: None,
        })
    }

    /// Returns whether one of the two directories is mounted over the other: only one is the root of a mount, and their
    /// inodes differ. Neither sign is enough alone, because some file systems renumber their inodes when they are
    /// mounted, and the same directory can be mounted in another way.
    fn is_across_mount_from(self, other: Self) -> bool {
        self.is_mount_root != other.is_mount_root && self.inode != other.inode
    }
}

impl Volumes {
    /// Returns the identity of the data in a directory of the host. Blocks if that is on a network share that does
    /// not respond.
    ///
    /// # Errors
    /// Fails if the directory is missing, or the file that describes it cannot be read.
    pub fn identify_directory(&self, path: &Path) -> Result<DataIdentity, VolumeError> {
        let found = Directory::examine(path).map_err(|error| VolumeError::file("read", path, error))?;
        let file = self.file_of(path);
        let known = read(&file).map_err(|error| VolumeError::file("read", &file, error))?;
        if let Some(known) = known
            && known.born == found.born
        {
            if found.is_across_mount_from(known) {
                // This is not the remembered directory, although it has the same birth time. Adding a nanosecond
                // gives it an identity of its own.
                return Ok(DataIdentity(found.born.0 + 1));
            }
            return Ok(found.born);
        }
        if let Err(error) = self.remember(&file, found) {
            // A full disk must not keep a task from starting. The next examination tries again.
            tracing::warn!(path = %path.display(), %error, "failed to record which directory is at the path");
        }
        Ok(found.born)
    }

    /// Records that a restore or a failover has put the present directory at this path.
    ///
    /// # Errors
    /// Fails if the directory is missing, or the record cannot be written.
    pub fn mark_restored(&self, path: &Path) -> Result<(), VolumeError> {
        let mut found = Directory::examine(path).map_err(|error| VolumeError::file("read", path, error))?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        found.restored_at = i64::try_from(now.as_nanos()).ok();
        let file = self.file_of(&resolve(path)?);
        self.remember(&file, found)
            .map_err(|error| VolumeError::file("write", &file, error))
    }

    /// Returns when the directory with this path and identity was restored, by itself or inside another.
    ///
    /// # Errors
    /// Fails if a file that describes one of those directories cannot be read.
    pub fn restored_at(&self, path: &Path, identity: DataIdentity) -> Result<Option<Timestamp>, VolumeError> {
        let path = resolve(path)?;
        for ancestor in path.ancestors() {
            let file = self.file_of(ancestor);
            let known = read(&file).map_err(|error| VolumeError::file("read", &file, error))?;
            let Some(known) = known else { continue };
            let Some(restored_at) = known.restored_at else { continue };
            let came_with_it = if ancestor == path {
                identity == known.born
            } else {
                (known.born.0..=restored_at).contains(&identity.0)
            };
            if came_with_it {
                return Ok(Some(Timestamp(restored_at)));
            }
        }
        Ok(None)
    }

    fn file_of(&self, path: &Path) -> PathBuf {
        let name = shoal_syntax::hex::encode(Sha256::digest(path.as_os_str().as_encoded_bytes()));
        self.root().join(KNOWN_DIRECTORIES).join(name)
    }

    fn remember(&self, file: &Path, found: Directory) -> io::Result<()> {
        fs::create_dir_all(self.root().join(KNOWN_DIRECTORIES))?;
        sync_directory(self.root())?;
        state_file::replace(file, &serde_json::to_vec(&found)?, Durability::Synced)
    }
}

/// Services may spell one directory in different ways.
fn resolve(path: &Path) -> Result<PathBuf, VolumeError> {
    path.canonicalize()
        .map_err(|error| VolumeError::file("read", path, error))
}

fn read(file: &Path) -> io::Result<Option<Directory>> {
    match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => serde_json::from_slice(&bytes?)
            .map(Some)
            .map_err(|error| state_file::unreadable(error, "delete it")),
    }
}

#[cfg(test)]
mod tests {
    use rustix::mount::{UnmountFlags, mount_bind, unmount};
    use shoal_proto::model::Labels;

    use super::*;
    use crate::DriverOptions;

    /// Creates two directories with the same birth time, and also returns that time as earlier releases read it.
    fn create_in_one_tick(root: &Path) -> (PathBuf, PathBuf, DataIdentity) {
        let create = |name: String| {
            let path = root.join(name);
            fs::create_dir(&path).unwrap();
            path
        };
        let born = |path: &Path| {
            path.metadata()
                .unwrap()
                .created()
                .unwrap()
                .duration_since(UNIX_EPOCH)
                .unwrap()
        };
        let mut pairs = (0..1000).map(|attempt| (create(format!("disk{attempt}")), create(format!("point{attempt}"))));
        let (disk, point) = pairs.find(|(disk, point)| born(disk) == born(point)).unwrap();
        let identity = DataIdentity(born(&disk).as_nanos() as i64);
        (disk, point, identity)
    }

    /// Returns what `examine` returns while `source` is mounted on `point`.
    fn while_mounted<T>(source: &Path, point: &Path, examine: impl FnOnce() -> T) -> T {
        mount_bind(source, point).unwrap();
        let result = examine();
        unmount(point, UnmountFlags::DETACH).unwrap();
        result
    }

    #[test]
    fn a_lost_mount_is_noticed_after_a_restart_although_its_mount_point_has_the_same_birth_time() {
        let root = tempfile::tempdir().unwrap();
        let (disk, point, born) = create_in_one_tick(root.path());
        let options = [("type", "none"), ("o", "bind"), ("device", point.to_str().unwrap())];
        let options = options
            .iter()
            .map(|(key, value)| (key.to_string(), value.to_string()))
            .collect();
        Volumes::open(root.path())
            .unwrap()
            .create("db", &Labels::new(), DriverOptions::new(options).unwrap())
            .unwrap();
        let identify = || Volumes::open(root.path()).unwrap().identify("db").unwrap().unwrap();

        assert_eq!(while_mounted(&disk, &point, identify), born);
        assert_ne!(identify(), born);
        assert_eq!(while_mounted(&disk, &point, identify), born);
        assert_eq!(Volumes::open(root.path()).unwrap().list().unwrap().len(), 1);
    }

    #[test]
    fn a_new_mount_changes_the_identity_only_if_it_is_of_another_directory() {
        let root = tempfile::tempdir().unwrap();
        let (disk, point, born) = create_in_one_tick(root.path());
        let volumes = Volumes::open(root.path()).unwrap();
        let identify = || volumes.identify_directory(&point).unwrap();

        assert_eq!(identify(), born);
        assert_eq!(while_mounted(&point, &point, identify), born);
        assert_ne!(while_mounted(&disk, &point, identify), born);
        assert_eq!(identify(), born);
    }

    #[test]
    fn only_the_marked_directory_counts_as_restored() {
        let root = tempfile::tempdir().unwrap();
        let (disk, point, born) = create_in_one_tick(root.path());
        let volumes = Volumes::open(root.path()).unwrap();
        let is_restored = || {
            let identity = volumes.identify_directory(&point).unwrap();
            volumes.restored_at(&point.join(""), identity).unwrap().is_some()
        };

        assert!(!is_restored());
        volumes.mark_restored(&point).unwrap();
        assert!(is_restored());
        assert!(!while_mounted(&disk, &point, is_restored));
        assert_eq!(volumes.identify_directory(&point).unwrap(), born);

        let inner = point.join("inner");
        fs::create_dir(&inner).unwrap();
        volumes.mark_restored(&point).unwrap();
        let identity = volumes.identify_directory(&inner).unwrap();
        assert!(volumes.restored_at(&inner, identity).unwrap().is_some());
        assert_eq!(volumes.restored_at(&inner, DataIdentity(i64::MAX)).unwrap(), None);
    }

    #[test]
    fn a_damaged_file_is_reported_and_kept() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        let identity = volumes.identify_directory(root.path()).unwrap();
        let file = fs::read_dir(volumes.root().join(KNOWN_DIRECTORIES))
            .unwrap()
            .next()
            .unwrap()
            .unwrap()
            .path();
        fs::write(&file, "damage").unwrap();

        let message = shoal_fs::chain(&volumes.identify_directory(root.path()).unwrap_err());
        assert!(
            message.contains(file.to_str().unwrap()) && message.contains("delete it"),
            "{message}"
        );
        fs::remove_file(&file).unwrap();
        assert_eq!(volumes.identify_directory(root.path()).unwrap(), identity);
    }
}
