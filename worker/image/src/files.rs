//! Paths of the image store, temporary files and atomic writes.
//!
//! Files are replaced by writing a temporary file, syncing it, renaming it and syncing the directory, so a crash leaves
//! either the old or the new content. All functions block and must run on a blocking thread.

use std::{
    fs::{self, DirBuilder, File, OpenOptions},
    io,
    os::fd::AsFd as _,
    os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
    sync::atomic::{AtomicU64, Ordering},
};

use shoal_fs::state_file::{self, Durability};

use super::{digest::Digest, error::ImageError};

/// Directory layout of the store.
#[derive(Debug, Clone)]
pub(super) struct Paths {
    /// `<data root>/image`.
    pub(super) root: PathBuf,
    /// `<data root>/container`.
    pub(super) containers: PathBuf,
}

impl Paths {
    /// Creates any missing directories with mode 0700.
    pub(super) fn create(data_root: &Path) -> Result<Self, ImageError> {
        let paths = Self {
            root: data_root.join("image"),
            containers: data_root.join("container"),
        };
        // An existing data root keeps its mode, but the store's own directories are reset to 0700.
        create_private_directory(data_root)?;
        let store_directories = [
            paths.root.clone(),
            paths.containers.clone(),
            paths.empty_layer(),
            paths.content().join("sha256"),
            paths.content().join("sha512"),
            paths.layers(),
            paths.images(),
            paths.cache(),
            paths.ingest(),
        ];
        for directory in &store_directories {
            create_private_directory(directory)?;
            fs::set_permissions(directory, fs::Permissions::from_mode(0o700))
                .map_err(|error| ImageError::storage("create", directory, error))?;
        }
        Ok(paths)
    }

    pub(super) fn content(&self) -> PathBuf {
        self.root.join("content")
    }

    pub(super) fn blob(&self, digest: &Digest) -> PathBuf {
        let (algorithm, hex) = digest.as_str().split_once(':').unwrap_or(("sha256", digest.as_str()));
        self.content().join(algorithm).join(hex)
    }

    pub(super) fn layers(&self) -> PathBuf {
        self.root.join("layers")
    }

    /// Returns the empty directory that serves as the lower layer of an image without layers.
    pub(super) fn empty_layer(&self) -> PathBuf {
        self.root.join("empty")
    }

    pub(super) fn images(&self) -> PathBuf {
        self.root.join("images")
    }

    pub(super) fn repositories(&self) -> PathBuf {
        self.root.join("repositories.json")
    }

    pub(super) fn build_cache(&self) -> PathBuf {
        self.root.join("build-cache.json")
    }

    pub(super) fn cache(&self) -> PathBuf {
        self.root.join("cache")
    }

    pub(super) fn ingest(&self) -> PathBuf {
        self.root.join("ingest")
    }

    /// Returns a temporary path that is unique within this process. It is in `ingest`, which is emptied when the store
    /// opens.
    pub(super) fn temp_path(&self, kind: &str) -> PathBuf {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        self.ingest().join(format!("{kind}-{}-{number}", std::process::id()))
    }
}

/// A temporary file or directory that is removed on drop unless it was persisted.
#[derive(Debug)]
pub(super) struct TempPath {
    path: PathBuf,
    persisted: bool,
}

impl TempPath {
    pub(super) fn new(path: PathBuf) -> Self {
        Self { path, persisted: false }
    }

    pub(super) fn path(&self) -> &Path {
        &self.path
    }

    /// Renames the path to `target` without syncing. A host crash may undo the rename or leave the content incomplete.
    pub(super) fn persist_unsynced(mut self, target: &Path) -> Result<(), ImageError> {
        fs::rename(&self.path, target).map_err(|error| ImageError::storage("create", target, error))?;
        self.persisted = true;
        Ok(())
    }
}

impl Drop for TempPath {
    fn drop(&mut self) {
        if !self.persisted {
            discard(&self.path);
        }
    }
}

/// Removes a file or directory tree. If that fails, it is removed when the store next opens.
pub(super) fn discard(path: &Path) {
    if let Err(error) = shoal_fs::remove_tree(path) {
        tracing::warn!(path = %path.display(), %error, "failed to remove temporary image data; it will be removed at the next start");
    }
}

/// Atomically replaces the content of `path` with `bytes`.
pub(super) fn replace(path: &Path, bytes: &[u8], temp_path: PathBuf) -> Result<(), ImageError> {
    let temporary = TempPath::new(temp_path);
    state_file::replace_via(temporary.path(), path, bytes, Durability::Synced)
        .map_err(|error| ImageError::storage("write", path, error))
}

pub(super) fn create_private(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
}

pub(super) fn sync_parent_directory(path: &Path) -> Result<(), ImageError> {
    let directory = path.parent().unwrap_or(Path::new("/"));
    shoal_fs::sync_directory(directory).map_err(|error| ImageError::storage("sync", directory, error))
}

/// Flushes the whole filesystem that contains the directory (syncfs).
pub(super) fn sync_filesystem(directory: &Path) -> Result<(), ImageError> {
    let sync = || rustix::fs::syncfs(File::open(directory)?.as_fd()).map_err(io::Error::from);
    sync().map_err(|error| ImageError::storage("sync", directory, error))
}

/// Removes a file. A missing file is not an error.
pub(super) fn remove_file(path: &Path) -> Result<(), ImageError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(ImageError::storage("remove", path, error)),
        _ => Ok(()),
    }
}

/// Returns the names of a directory's entries.
pub(super) fn list_directory(directory: &Path) -> Result<Vec<String>, ImageError> {
    let read = || {
        fs::read_dir(directory)?
            .map(|entry| Ok(entry?.file_name()))
            .collect::<io::Result<Vec<_>>>()
    };
    let names = read().map_err(|error| ImageError::storage("list", directory, error))?;
    Ok(names.into_iter().filter_map(|name| name.into_string().ok()).collect())
}

/// Creates a directory and its parents with mode 0700. An existing directory keeps its mode.
fn create_private_directory(directory: &Path) -> Result<(), ImageError> {
    let created = DirBuilder::new().recursive(true).mode(0o700).create(directory);
    created.map_err(|error| ImageError::storage("create", directory, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories_are_private_and_files_are_replaced_atomically() {
        let scratch = tempfile::tempdir().unwrap();
        let paths = Paths::create(&scratch.path().join("data")).unwrap();
        for directory in [
            &paths.root,
            &paths.containers,
            &paths.layers(),
            &scratch.path().join("data"),
        ] {
            assert_eq!(
                fs::metadata(directory).unwrap().permissions().mode() & 0o777,
                0o700,
                "{}",
                directory.display()
            );
        }
        let file = paths.repositories();
        for text in ["one", "two"] {
            replace(&file, text.as_bytes(), paths.temp_path("file")).unwrap();
            assert_eq!(fs::read_to_string(&file).unwrap(), text);
        }
        assert!(list_directory(&paths.ingest()).unwrap().is_empty());
    }

    #[test]
    fn temp_path_is_removed_on_drop() {
        let scratch = tempfile::tempdir().unwrap();
        let path = scratch.path().join("tree");
        fs::create_dir_all(path.join("a/b")).unwrap();
        drop(TempPath::new(path.clone()));
        assert!(!path.exists());
    }
}
