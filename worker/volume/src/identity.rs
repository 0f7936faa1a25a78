//! Ties a volume's identity to the directory that holds its data. The managers compare the identity with the recorded
//! one, so that no task starts on other data.
//!
//! The identity is the volume's creation time, as long as `_data` is the directory that `volume.json` describes. Any other
//! directory there, such as an unmounted disk's mount point, is identified as a directory of the host. Nothing is
//! written into the data, because programs such as PostgreSQL refuse a new directory that is not empty.

use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use shoal_fs::state_file::{self, Durability};
use shoal_proto::model::{DataIdentities, DataIdentity, VolumeReport, VolumeStorage};

use super::host_directories::Directory;
use super::store::{DATA, METADATA_FILE, VolumeMetadata, read_metadata};
use super::{VolumeError, Volumes};

/// Describes a volume's data directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct DataDirectory {
    identity: DataIdentity,
    /// The identity of the directory that holds all volumes.
    store: DataIdentity,
    is_mount_point: bool,
}

impl DataDirectory {
    /// Returns whether the whole store has been copied since, such as to a larger disk, and this directory with it.
    fn is_copy_of(self, earlier: Self) -> bool {
        self.store != earlier.store && !self.is_mount_point && !earlier.is_mount_point
    }
}

impl Volumes {
    /// Examines a local volume, and updates the report for the managers. Returns `None` if the volume has no directory
    /// of its own on this host. Blocks if a network share is mounted there and does not respond.
    ///
    /// # Errors
    /// Fails with [`VolumeError::NotFound`] if the volume is missing.
    pub fn identify(&self, name: &str) -> Result<Option<DataIdentity>, VolumeError> {
        let found = self.read_identity(name);
        match found {
            Ok(Some(identity)) => self.report_identity(name, identity),
            // The volume belongs to a plugin, so it is not missing.
            Err(VolumeError::NotFound(_)) if self.shared.records.get(name)?.is_some() => return Ok(None),
            Err(VolumeError::NotFound(_)) => self.report_missing(name),
            Ok(None) | Err(_) => {}
        }
        found
    }

    /// Examines all named volumes, and reports them together. Those in directories of the host come last, because they are
    /// more likely to block.
    pub fn identify_all(&self) {
        for storage in [VolumeStorage::DataRoot, VolumeStorage::Host] {
            let volumes = self.shared.report.borrow().volumes.clone();
            let mut found = DataIdentities::default();
            for (name, volume_storage) in volumes {
                if volume_storage == storage
                    && let Ok(Some(identity)) = self.read_identity(&name)
                {
                    found.insert(name, identity);
                }
            }
            self.shared
                .report
                .send_if_modified(|report| add_unknown(report, &found));
        }
    }

    /// Returns a volume's identity, or `None` if its data is not a directory of this host, as with a block device or a
    /// network share.
    pub(super) fn read_identity(&self, name: &str) -> Result<Option<DataIdentity>, VolumeError> {
        let options = self.inspect(name)?.options.into_labels();
        match (VolumeStorage::from_options(&options), options.get("device")) {
            (VolumeStorage::DataRoot, _) => self.read_stored_identity(name).map(Some),
            (VolumeStorage::Host, Some(path)) if !path.starts_with("/dev/") => {
                self.identify_directory(Path::new(path)).map(Some)
            }
            (VolumeStorage::Host | VolumeStorage::Anywhere, _) => Ok(None),
        }
    }

    /// Returns the identity of a volume whose data is in the store. The present data directory is adopted as the
    /// volume's own if none is recorded yet, or if the whole store has been copied.
    fn read_stored_identity(&self, name: &str) -> Result<DataIdentity, VolumeError> {
        let directory = self.directory(name)?;
        let found = self.describe_data(&directory)?;
        let metadata = read_metadata(name, &directory)?;
        // Without `volume.json`, the volume has no creation time to serve as its identity, so nothing is adopted.
        let has_metadata = directory.join(METADATA_FILE).exists();
        if has_metadata && metadata.data_directory.is_none_or(|known| found.is_copy_of(known)) {
            return self.adopt_data_directory(name, &directory);
        }
        let is_original = metadata
            .data_directory
            .is_some_and(|known| known.identity == found.identity);
        if is_original {
            Ok(DataIdentity(metadata.created_at.0))
        } else {
            self.identify_directory(&directory.join(DATA))
        }
    }

    /// Records the present data directory as the volume's own.
    fn adopt_data_directory(&self, name: &str, directory: &Path) -> Result<DataIdentity, VolumeError> {
        // Populating a new volume replaces its data directory. That happens under this lock, so wait for it.
        let _create_guard = self.lock_names();
        let data_directory = Some(self.describe_data(directory)?);
        let metadata = VolumeMetadata {
            data_directory,
            ..read_metadata(name, directory)?
        };
        let saved = serde_json::to_vec(&metadata)
            .map_err(io::Error::from)
            .and_then(|bytes| state_file::replace(&directory.join(METADATA_FILE), &bytes, Durability::Synced));
        // A full disk must not keep a task from starting. The next examination tries again.
        if let Err(error) = saved {
            tracing::warn!(volume = name, %error, "failed to record the volume's data directory");
        }
        Ok(DataIdentity(metadata.created_at.0))
    }

    fn describe_data(&self, directory: &Path) -> Result<DataDirectory, VolumeError> {
        let data = directory.join(DATA);
        let describe = || {
            Ok(DataDirectory {
                identity: Directory::examine(&data)?.born,
                store: Directory::examine(self.root())?.born,
                is_mount_point: data.metadata()?.dev() != directory.metadata()?.dev(),
            })
        };
        describe().map_err(|error| VolumeError::file("read", &data, error))
    }
}

/// Adds the identities that the report lacks, and returns whether it has changed. An identity that is already in the
/// report is kept, because it is newer than the one in `found`.
fn add_unknown(report: &mut VolumeReport, found: &DataIdentities) -> bool {
    let mut has_changed = false;
    for (name, identity) in found {
        if !report.identities.contains_key(name) {
            has_changed |= report.identify(name, *identity);
        }
    }
    has_changed
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
    use shoal_proto::model::Labels;

    use super::*;
    use crate::DriverOptions;

    /// Creates the volume `db`, and returns when new directories get a later birth time than it has.
    fn create(root: &Path) -> (Volumes, DataIdentity) {
        let volumes = Volumes::open(root).unwrap();
        let data = volumes
            .create("db", &Labels::new(), DriverOptions::default())
            .unwrap()
            .mountpoint;
        let identity = volumes.identify("db").unwrap().unwrap();
        let born = |path: &Path| Directory::examine(path).unwrap().born;
        while born(tempfile::tempdir().unwrap().path()) <= born(&data) {}
        (volumes, identity)
    }

    #[test]
    fn another_directory_has_another_identity_until_the_first_is_back() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, identity) = create(root.path());
        let data = root.path().join("volumes/db/_data");
        let away = root.path().join("away");
        fs::rename(&data, &away).unwrap();
        assert!(matches!(volumes.identify("db"), Err(VolumeError::NotFound(_))));
        let report = volumes.report().borrow().clone();
        assert!(report.lacks("db") && report.removed.is_empty());

        fs::create_dir(&data).unwrap();
        let other = volumes.identify("db").unwrap().unwrap();
        assert_ne!(other, identity);
        assert_eq!(volumes.definition("db").unwrap().created_at.0, other.0);
        fs::rename(&away, &data).unwrap();
        assert_eq!(volumes.identify("db").unwrap(), Some(identity));
        volumes.remove("db").unwrap();
        assert_eq!(volumes.report().borrow().removed, [identity]);
    }

    #[test]
    fn a_disk_and_its_mount_point_differ() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, identity) = create(root.path());
        let data = root.path().join("volumes/db/_data");
        mount("none", &data, "tmpfs", MountFlags::empty(), None).unwrap();
        let mounted = volumes.identify("db").unwrap();
        unmount(&data, UnmountFlags::empty()).unwrap();
        assert_ne!(mounted, Some(identity));
        assert_eq!(volumes.identify("db").unwrap(), Some(identity));
    }

    #[test]
    fn a_copy_of_the_whole_data_root_keeps_its_identities() {
        let root = tempfile::tempdir().unwrap();
        let (_, identity) = create(&root.path().join("old"));
        assert!(
            Command::new("cp")
                .args(["-a", "old", "new"])
                .current_dir(&root)
                .status()
                .unwrap()
                .success()
        );
        let volumes = Volumes::open(&root.path().join("new")).unwrap();
        volumes.identify_all();
        assert_eq!(volumes.report().borrow().identities["db"], identity);
    }
}
