//! Stores what this host must remember about the volumes of plugins, because a plugin returns neither a volume's labels
//! nor its options.
//!
//! A volume has a directory in `<data-root>/plugin-volumes`, named by the hash of its name, because a plugin may allow
//! any name. It holds `volume.json`, and `mounts/CONTAINER` for each container for which the plugin may have mounted the
//! volume. That is a symbolic link to the plugin's mount point, and dangles until the plugin has named one.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::{fmt, io};

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};
use shoal_fs::state_file::{self, Durability};
use shoal_fs::{remove_tree, sync_directory};
use shoal_plugin::{Plugins, Reference};
use shoal_proto::model::{Labels, Timestamp};
use tokio::sync::OwnedMutexGuard;

use super::VolumeError;

/// A volume that a plugin provides.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PluginVolume {
    pub name: String,
    /// The plugin's name.
    pub driver: String,
    #[serde(default)]
    pub labels: Labels,
    /// May contain passwords.
    #[serde(default)]
    pub options: Labels,
    /// When this host first used the volume. Zero if it never has.
    #[serde(default)]
    pub created_at: Timestamp,
}

impl fmt::Debug for PluginVolume {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} ({})", self.name, self.driver)
    }
}

#[derive(Debug)]
pub(super) struct PluginRecords {
    root: PathBuf,
    plugins: Plugins,
    /// By volume name. Each marks its plugin as in use for as long as the volume is recorded.
    references: Mutex<BTreeMap<String, Reference>>,
    /// The locks of [`Self::lock`]. Each exists only while it is held or awaited.
    locks: Mutex<BTreeMap<PathBuf, Weak<tokio::sync::Mutex<()>>>>,
}

impl PluginRecords {
    pub(super) fn open(data_root: &Path, plugins: Plugins) -> Self {
        let root = data_root.join("plugin-volumes");
        let records = Self {
            root,
            plugins,
            references: Mutex::default(),
            locks: Mutex::default(),
        };
        for volume in records.all().into_iter().flatten() {
            records.hold_plugin(&volume);
        }
        records
    }

    pub(super) fn get(&self, name: &str) -> Result<Option<PluginVolume>, VolumeError> {
        read(&self.directory(name))
    }

    /// Returns every record, or the error of reading it. The result is empty if the directory cannot be read.
    pub(super) fn all(&self) -> Vec<Result<PluginVolume, VolumeError>> {
        let Ok(entries) = fs::read_dir(&self.root) else {
            return Vec::new();
        };
        entries
            .flatten()
            .filter_map(|entry| read(&entry.path()).transpose())
            .collect()
    }

    /// Saves durably: if the record were lost, the volume's next user could get a local directory instead.
    pub(super) fn save(&self, volume: &PluginVolume) -> Result<(), VolumeError> {
        let directory = self.directory(&volume.name);
        let write = || {
            DirBuilder::new()
                .recursive(true)
                .mode(0o701)
                .create(directory.join(MOUNTS))?;
            state_file::replace(
                &directory.join(RECORD),
                &serde_json::to_vec(volume)?,
                Durability::Synced,
            )?;
            // Sync the directory of the records and its parent, because the former may be new too.
            self.root.ancestors().take(2).try_for_each(sync_directory)
        };
        write().map_err(|error| VolumeError::file("create volume", &directory, error))?;
        self.hold_plugin(volume);
        Ok(())
    }

    /// Deletes the record and the links, durably. It follows no link, so the volume's data is safe.
    pub(super) fn delete(&self, name: &str) -> Result<(), VolumeError> {
        let directory = self.directory(name);
        // The record goes last, so that no link is ever left without it.
        let removed = remove_tree(&directory.join(MOUNTS)).and_then(|()| remove_tree(&directory));
        removed.map_err(|error| VolumeError::file("remove", directory, error))?;
        sync_directory(&self.root).map_err(|error| VolumeError::file("sync", &self.root, error))?;
        self.references
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(name);
        Ok(())
    }

    /// Takes an in-memory lock that is named by a path: a volume's directory, its directory of links, or one link.
    pub(super) async fn lock(&self, path: PathBuf) -> OwnedMutexGuard<()> {
        let lock = {
            let mut locks = self.locks.lock().unwrap_or_else(PoisonError::into_inner);
            locks.retain(|_, lock| lock.strong_count() > 0);
            let known = locks.entry(path).or_default();
            let lock = known.upgrade().unwrap_or_default();
            *known = Arc::downgrade(&lock);
            lock
        };
        lock.lock_owned().await
    }

    pub(super) fn directory(&self, name: &str) -> PathBuf {
        self.root.join(shoal_syntax::hex::encode(Sha256::digest(name)))
    }

    /// The directory of a volume's links.
    pub(super) fn mounts(&self, name: &str) -> PathBuf {
        self.directory(name).join(MOUNTS)
    }

    /// Returns the containers that have a link to the volume.
    pub(super) fn containers(&self, name: &str) -> Result<Vec<String>, VolumeError> {
        let directory = self.mounts(name);
        let entries = match fs::read_dir(&directory).and_then(Iterator::collect::<io::Result<Vec<_>>>) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
            entries => entries.map_err(|error| VolumeError::file("list", &directory, error))?,
        };
        let names = entries.iter().filter_map(|entry| entry.file_name().into_string().ok());
        // A name with a dot is the temporary link of `write_link`.
        Ok(names.filter(|name| !name.contains('.')).collect())
    }

    /// Marks the volume's plugin as in use until the record is deleted.
    fn hold_plugin(&self, volume: &PluginVolume) {
        let reference = self.plugins.acquire(&volume.driver);
        self.references
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .insert(volume.name.clone(), reference);
    }
}

/// Creates or replaces a link, atomically and durably. Without a target, it dangles.
pub(super) fn write_link(link: &Path, target: Option<&Path>) -> io::Result<()> {
    let temporary = link.with_extension("new");
    if_present(fs::remove_file(&temporary))?;
    symlink(target.unwrap_or(Path::new("not.mounted")), &temporary)?;
    fs::rename(&temporary, link)?;
    sync_directory(link.parent().unwrap_or(link))
}

/// Treats the removal of a file that does not exist as a success.
pub(super) fn if_present(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

fn read(directory: &Path) -> Result<Option<PluginVolume>, VolumeError> {
    let path = directory.join(RECORD);
    match fs::read(&path).and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        parsed => parsed
            .map(Some)
            .map_err(|reason| VolumeError::UnreadableRecord { path, reason }),
    }
}

const RECORD: &str = "volume.json";
const MOUNTS: &str = "mounts";
