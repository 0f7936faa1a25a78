//! The volume store's part in moving volumes between hosts: locks, and staged volumes that no request can see.
//!
//! `volumes/.move-<id>/<name>/` is a complete volume directory, so one rename publishes it. Locks are in memory. The
//! engine stores them with the move, and restores them before it serves any request.
//!
//! A move copies a volume from its *source* node to its *target* node. It ends with a *commit*, after which the
//! target's copy is the volume, or is aborted.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};
use shoal_fs::{remove_tree, sync_directory};
use shoal_proto::model::{Labels, MoveId, Timestamp};

use super::store::{DATA, VolumeMetadata, create_volume_directory};
use super::{DriverOptions, Volume, VolumeError, Volumes};

/// What another host needs to create the same volume. Serialized field names are part of the disk and wire formats.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeDefinition {
    pub name: String,
    /// `None` for the local driver.
    pub plugin: Option<String>,
    /// These may not have been validated, because a plugin defines its own options.
    pub options: DriverOptions,
    pub labels: Labels,
    /// For local data, this is also its identity.
    pub created_at: Timestamp,
    /// When a restore or a failover last replaced the data.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovered_at: Option<Timestamp>,
    /// See [`Volume::record_digest`].
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub record_digest: Option<String>,
    pub anonymous: bool,
}

impl VolumeDefinition {
    /// Whether the data is in the store's directory, and not in a mounted file system or a plugin.
    #[must_use]
    pub fn has_local_data(&self) -> bool {
        self.plugin.is_none() && self.options.is_empty()
    }
}

/// What a move allows to be done with a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum VolumeLock {
    /// On the source, until the move is committed or aborted. The volume can be neither used nor removed.
    Fenced,
    /// On the source, after the commit. The volume can only be removed.
    Moved,
    /// On the target. The volume can be used once the move has published it, but can be neither created nor removed.
    Reserved,
}

#[derive(Debug, Default)]
pub(super) struct VolumeLocks(Mutex<BTreeMap<String, (MoveId, VolumeLock)>>);

impl VolumeLocks {
    /// Fails if a move forbids using the volume or, if `exists` is false, creating it.
    pub(super) fn check_use(&self, name: &str, exists: bool) -> Result<(), VolumeError> {
        let is_allowed = match self.all().get(name) {
            None => true,
            Some((_, lock)) => exists && *lock == VolumeLock::Reserved,
        };
        if is_allowed {
            Ok(())
        } else {
            Err(VolumeError::Moving(name.to_owned()))
        }
    }

    pub(super) fn allows_removal(&self, name: &str) -> bool {
        self.all().get(name).is_none_or(|(_, lock)| *lock == VolumeLock::Moved)
    }

    fn all(&self) -> MutexGuard<'_, BTreeMap<String, (MoveId, VolumeLock)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Volumes {
    /// Describes a local volume or a plugin's.
    pub fn definition(&self, name: &str) -> Result<VolumeDefinition, VolumeError> {
        if let Some(volume) = self.plugin_volume(name)? {
            let plugin = Some(volume.driver);
            let options = DriverOptions::unchecked(volume.options);
            return Ok(VolumeDefinition {
                name: volume.name,
                plugin,
                options,
                labels: volume.labels,
                ..Default::default()
            });
        }
        let Volume {
            name,
            labels,
            options,
            mut created_at,
            recovered_at,
            record_digest,
            anonymous,
            ..
        } = self.inspect(name)?;
        // The other host derives the data's identity from `created_at`, so pass the present identity in that field.
        if options.is_empty()
            && let Some(identity) = self.read_identity(&name)?
        {
            created_at = Timestamp(identity.0);
        }
        Ok(VolumeDefinition {
            name,
            plugin: None,
            options,
            labels,
            created_at,
            recovered_at,
            record_digest,
            anonymous,
        })
    }

    /// Locks a name for a move, or changes its lock. Fails if another move has locked it.
    pub fn lock(&self, id: MoveId, name: &str, lock: VolumeLock) -> Result<(), VolumeError> {
        // A request that has passed its check must finish first.
        let _create_guard = self.lock_names();
        let mut locks = self.shared.locks.all();
        if locks.get(name).is_some_and(|(holder, _)| *holder != id) {
            return Err(VolumeError::Moving(name.to_owned()));
        }
        locks.insert(name.to_owned(), (id, lock));
        Ok(())
    }

    /// Removes all locks of a move.
    pub fn unlock(&self, id: MoveId) {
        self.shared.locks.all().retain(|_, (holder, _)| *holder != id);
    }

    /// Validates a volume from another host. Its name must be free, unless both volumes refer to the same storage.
    pub fn check_arrival(&self, volume: &VolumeDefinition) -> Result<(), VolumeError> {
        if volume.plugin.is_none() {
            let _name_is_valid = self.directory(&volume.name)?;
            let options = DriverOptions::new(volume.options.clone().into_labels())?;
            let device = options.file_system().device;
            // `//server/share` is a CIFS share.
            if device.starts_with('/') && !device.starts_with("//") && !Path::new(&device).exists() {
                return Err(VolumeError::option("device", &device, "the path does not exist"));
            }
        }
        let existing = match self.definition(&volume.name) {
            Ok(existing) => existing,
            Err(VolumeError::NotFound(_)) => return Ok(()),
            Err(error) => return Err(error),
        };
        let is_same_storage =
            !existing.has_local_data() && existing.plugin == volume.plugin && existing.options == volume.options;
        if is_same_storage {
            Ok(())
        } else {
            Err(VolumeError::NameTaken(volume.name.clone()))
        }
    }

    /// Creates the local volumes out of sight. Returns the data directories of those that have local data.
    pub fn stage(&self, id: MoveId, volumes: &[VolumeDefinition]) -> Result<Vec<PathBuf>, VolumeError> {
        let staging = self.staging(id);
        let mut directories = Vec::new();
        let failed = |error| VolumeError::file("create", &staging, error);
        DirBuilder::new().mode(0o700).create(&staging).map_err(failed)?;
        for volume in volumes.iter().filter(|volume| volume.plugin.is_none()) {
            let _name_is_valid = self.directory(&volume.name)?;
            let VolumeDefinition {
                labels,
                options,
                created_at,
                recovered_at,
                record_digest,
                anonymous,
                ..
            } = volume.clone();
            let directory = staging.join(&volume.name);
            let metadata = VolumeMetadata {
                labels,
                options,
                created_at,
                recovered_at,
                record_digest,
                anonymous,
                data_directory: None,
            };
            create_volume_directory(&directory, &metadata).map_err(failed)?;
            if volume.has_local_data() {
                directories.push(directory.join(DATA));
            }
        }
        sync_directory(self.root()).map_err(failed)?;
        Ok(directories)
    }

    /// Makes the staged volumes visible. It can be repeated after a crash.
    pub fn publish_staged(&self, id: MoveId, volumes: &[VolumeDefinition]) -> Result<(), VolumeError> {
        let create_guard = self.lock_names();
        for volume in volumes.iter().filter(|volume| volume.plugin.is_none()) {
            let directory = self.directory(&volume.name)?;
            let staged = self.staging(id).join(&volume.name);
            if !staged.exists() {
                continue;
            }
            // This host may already have a volume that refers to the same external storage.
            let is_known_here = !volume.has_local_data() && directory.exists();
            if !is_known_here {
                fs::rename(&staged, &directory)
                    .map_err(|error| VolumeError::file("create volume", &directory, error))?;
                self.notify(&volume.name, "create");
            }
        }
        drop(create_guard);
        for volume in volumes.iter().filter(|volume| volume.has_local_data()) {
            // Report the identity to the managers. A failure is ignored, because the user may have removed the volume
            // since an earlier attempt.
            let _reported = self.identify(&volume.name);
        }
        sync_directory(self.root()).map_err(|error| VolumeError::file("sync", self.root(), error))
    }

    /// Deletes what is still staged, and makes that and the move's other removals durable.
    pub fn discard_staged(&self, id: MoveId) -> Result<(), VolumeError> {
        let staging = self.staging(id);
        remove_tree(&staging).map_err(|error| VolumeError::file("remove", staging, error))?;
        sync_directory(self.root()).map_err(|error| VolumeError::file("sync", self.root(), error))
    }

    /// Returns the directory of a move's staged volumes. It cannot collide with a volume, whose name never starts with
    /// a dot.
    fn staging(&self, id: MoveId) -> PathBuf {
        self.root().join(format!(".move-{id}"))
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    fn create(volumes: &Volumes, name: &str) -> Result<Volume, VolumeError> {
        volumes.create(name, &Labels::new(), DriverOptions::default())
    }

    #[test]
    fn a_fenced_volume_can_be_removed_only_after_the_commit() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, id) = (Volumes::open(root.path()).unwrap(), MoveId::from_random(1));
        create(&volumes, "db").unwrap();
        volumes.lock(id, "db", VolumeLock::Fenced).unwrap();
        volumes
            .lock(MoveId::from_random(2), "db", VolumeLock::Fenced)
            .unwrap_err();
        assert!(matches!(create(&volumes, "db"), Err(VolumeError::Moving(_))));
        assert!(matches!(volumes.remove("db"), Err(VolumeError::InUse(_))));
        volumes.lock(id, "db", VolumeLock::Moved).unwrap();
        volumes.remove("db").unwrap();
        create(&volumes, "db").unwrap_err();
        volumes.unlock(id);
        create(&volumes, "db").unwrap();
    }

    #[test]
    fn a_staged_volume_is_invisible_until_it_is_published() {
        let root = tempfile::tempdir().unwrap();
        let (volumes, id) = (Volumes::open(root.path()).unwrap(), MoveId::from_random(1));
        let labels = Labels::from([("tier".to_owned(), "data".to_owned())]);
        let moved = [VolumeDefinition {
            name: "db".into(),
            labels,
            created_at: Timestamp(7),
            ..Default::default()
        }];
        volumes.lock(id, "db", VolumeLock::Reserved).unwrap();
        volumes.check_arrival(&moved[0]).unwrap();
        fs::write(volumes.stage(id, &moved).unwrap()[0].join("rows"), "1").unwrap();
        assert_eq!(volumes.list().unwrap(), []);
        create(&volumes, "db").unwrap_err();
        for _ in 0..2 {
            volumes.publish_staged(id, &moved).unwrap();
            volumes.discard_staged(id).unwrap();
        }
        assert_eq!(
            fs::read_to_string(create(&volumes, "db").unwrap().mountpoint.join("rows")).unwrap(),
            "1"
        );
        assert_eq!(volumes.definition("db").unwrap(), moved[0]);
        assert!(matches!(
            volumes.check_arrival(&moved[0]),
            Err(VolumeError::NameTaken(_))
        ));
    }

    #[test]
    fn a_name_from_another_host_cannot_leave_the_store() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        let moved = [VolumeDefinition {
            name: "../../outside".into(),
            ..Default::default()
        }];
        assert!(matches!(volumes.check_arrival(&moved[0]), Err(VolumeError::Name(_))));
        assert!(matches!(
            volumes.stage(MoveId::from_random(1), &moved),
            Err(VolumeError::Name(_))
        ));
        assert!(!root.path().join("outside").exists());
    }
}
