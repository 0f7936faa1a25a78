//! Replaces a volume with a restored or standby copy. The old data is never deleted: it becomes a volume of another name.

use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use shoal_fs::disk::reserve;
use shoal_fs::{state_file, sync_directory, sync_parent};

use super::store::{DATA, METADATA_FILE, VolumeMetadata, now};
use super::{VolumeDefinition, VolumeError, Volumes};

/// How much of a volume's name is kept when it is set aside. It leaves room for the suffix in a name of 255 bytes.
const STEM_BYTES_MAX: usize = 220;

/// Returns whether this is the name of a volume that was set aside, or of a standby copy that became a volume. Either may
/// be the last copy of its data.
#[must_use]
pub fn is_kept_copy(name: &str) -> bool {
    name.contains(".set-aside-") || name.contains(".standby-")
}

impl Volumes {
    /// Returns the directory for snapshots and copies. It is on the volumes' file system, and may not exist.
    #[must_use]
    pub fn copies_directory(&self) -> PathBuf {
        self.root().join(".copies")
    }

    /// Renames a volume to `NAME.SUFFIX`, if it exists. The caller must check that no container runs with it.
    pub fn set_aside(&self, name: &str, suffix: &str) -> Result<(), VolumeError> {
        let _create_guard = self.lock_names();
        self.rename_aside(name, suffix)
    }

    /// Makes the directory `data` a volume, and sets aside any volume of that name. After a crash, it can be repeated as
    /// long as `data` exists.
    pub fn replace(&self, volume: &VolumeDefinition, data: &Path, suffix: &str) -> Result<(), VolumeError> {
        let _create_guard = self.lock_names();
        self.rename_aside(&volume.name, suffix)?;
        self.create_from(
            &VolumeDefinition {
                recovered_at: Some(now()),
                ..volume.clone()
            },
            data,
        )
    }

    /// Makes the directory `data` a new volume, by one rename. The caller holds the lock of the names.
    pub(super) fn create_from(&self, volume: &VolumeDefinition, data: &Path) -> Result<(), VolumeError> {
        let directory = self.directory(&volume.name)?;
        let metadata = VolumeMetadata {
            labels: volume.labels.clone(),
            created_at: volume.created_at,
            recovered_at: volume.recovered_at,
            ..Default::default()
        };
        let create = || {
            reserve::retry(|| DirBuilder::new().recursive(true).mode(0o701).create(&directory))?;
            state_file::replace_essential(&directory.join(METADATA_FILE), &serde_json::to_vec(&metadata)?)?;
            sync_parent(&directory)?;
            fs::rename(data, directory.join(DATA))?;
            self.notify(&volume.name, "create");
            sync_directory(&directory)?;
            sync_parent(data)
        };
        create().map_err(|error| VolumeError::file("create volume", &directory, error))
    }

    /// Fails if a move or a plugin has the name.
    pub(super) fn check_unclaimed(&self, name: &str) -> Result<(), VolumeError> {
        self.shared.locks.check_use(name, false)?;
        match self.shared.records.get(name)? {
            Some(other) => Err(VolumeError::OtherDriver {
                name: other.name,
                driver: other.driver,
            }),
            None => Ok(()),
        }
    }

    /// Like [`Self::set_aside`], for a caller that holds the lock of the names.
    fn rename_aside(&self, name: &str, suffix: &str) -> Result<(), VolumeError> {
        self.check_unclaimed(name)?;
        let directory = self.directory(name)?;
        if matches!(self.inspect(name), Err(VolumeError::NotFound(_))) {
            return Ok(());
        }
        let wanted = self.directory(&format!("{name:.STEM_BYTES_MAX$}.{suffix}"))?;
        let aside = shoal_fs::rename_aside(&directory, &wanted)
            .map_err(|error| VolumeError::file("rename", &directory, error))?;
        self.notify(name, "destroy");
        self.notify(&aside.file_name().unwrap_or_default().to_string_lossy(), "create");
        Ok(())
    }
}
