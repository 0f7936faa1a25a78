//! Directories that persist between builds: cache mounts and transferred build contexts.
//!
//! Each is `cache/<hash of its ID>/data`, next to its `record.json`. Nothing here is synced. Invariant: a directory is
//! removed only while the lock on its users is held and it has none.

use std::{
    collections::HashMap,
    fs, io,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

use serde::{Deserialize, Serialize};
use shoal_fs::{Durability, state_file};

use super::{CacheKind, Usage};
use crate::{
    digest::Digest,
    error::ImageError,
    files::{Paths, TempPath},
    store::{ImageStore, Inner},
};

/// A cache directory that is in use. It is not pruned until this is dropped.
#[derive(Debug)]
pub struct CacheDirectory {
    path: PathBuf,
    is_new: bool,
    _user: Arc<()>,
}

impl CacheDirectory {
    #[must_use]
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Returns whether this use created the directory. It is then empty, belongs to root and has mode 0755.
    #[must_use]
    pub fn is_new(&self) -> bool {
        self.is_new
    }
}

/// `record.json`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct DirectoryRecord {
    pub(super) kind: CacheKind,
    pub(super) usage: Usage,
}

/// The directories that are in use, by name. Each user holds a clone of the `Arc`, so a directory whose `Arc` has no
/// other reference is unused.
#[derive(Debug, Default)]
pub(crate) struct DirectoryUsers(Mutex<HashMap<String, Arc<()>>>);

impl DirectoryUsers {
    /// Drops the entries of unused directories, and calls `action` with the rest. No directory gains a user meanwhile.
    pub(super) fn with<T>(&self, action: impl FnOnce(&mut HashMap<String, Arc<()>>) -> T) -> T {
        let mut users = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        users.retain(|_, user| Arc::strong_count(user) > 1);
        action(&mut users)
    }
}

impl ImageStore {
    /// Opens the cache directory with this kind and ID, and creates it if necessary. Several users may share it.
    ///
    /// # Errors
    /// Fails if a disk operation fails.
    pub async fn cache_directory(
        &self,
        kind: CacheKind,
        id: &str,
        description: &str,
    ) -> Result<CacheDirectory, ImageError> {
        let name = Digest::sha256(format!("{} {id}", kind.as_str()).as_bytes())
            .hex()
            .to_owned();
        let new_record = DirectoryRecord {
            kind,
            usage: Usage::new(description),
        };
        self.blocking(move |inner| {
            let user = inner
                .directory_users
                .with(|users| Arc::clone(users.entry(name.clone()).or_default()));
            let directory = inner.paths.cache().join(&name);
            let mut record = DirectoryRecord::read(&inner.paths, &name);
            if let Some(record) = &mut record {
                record.usage.touch();
            }
            let created = create(&inner.paths, &directory, &record.unwrap_or(new_record));
            let is_new = created.map_err(|error| ImageError::storage("create", &directory, error))?;
            Ok(CacheDirectory {
                path: directory.join(DATA),
                is_new,
                _user: user,
            })
        })
        .await
    }
}

impl Inner {
    /// Moves a directory out of the cache, unless it is in use or gone. Dropping the result deletes it.
    pub(super) fn detach_cache_directory(&self, name: &str) -> Result<Option<TempPath>, ImageError> {
        let path = self.paths.cache().join(name);
        self.directory_users.with(|users| {
            if users.contains_key(name) || !path.exists() {
                return Ok(None);
            }
            self.move_to_trash(path).map(Some)
        })
    }
}

impl DirectoryRecord {
    /// Returns `None` if the record is missing or was cut off by a host crash.
    pub(super) fn read(paths: &Paths, name: &str) -> Option<Self> {
        let bytes = fs::read(paths.cache().join(name).join(RECORD)).ok()?;
        serde_json::from_slice(&bytes).ok()
    }
}

/// Writes the record, and returns whether the data directory had to be created.
fn create(paths: &Paths, directory: &Path, record: &DirectoryRecord) -> io::Result<bool> {
    fs::create_dir_all(directory)?;
    let temp = TempPath::new(paths.temp_path("cache"));
    let bytes = serde_json::to_vec(record)?;
    state_file::replace_via(temp.path(), &directory.join(RECORD), &bytes, Durability::Unsynced)?;
    let data = directory.join(DATA);
    match fs::create_dir(&data) {
        Ok(()) => fs::set_permissions(&data, fs::Permissions::from_mode(0o755)).map(|()| true),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(false),
        Err(error) => Err(error),
    }
}

pub(super) const DATA: &str = "data";
const RECORD: &str = "record.json";
