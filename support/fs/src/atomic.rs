//! Atomic file replacement: write a temporary file, optionally sync it, and rename it over the target.
//!
//! A reader sees either the old or the new content, whenever the writer is killed. The caller chooses the temporary
//! name, which must be on the target's file system, and ensures that only one writer uses it at a time.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

/// Whether a write must survive a power failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Durability {
    /// The file and its directory are synced before the call returns.
    Synced,
    /// Only the file is synced. After a power failure it is complete, but may be the old version.
    ContentSynced,
    /// Nothing is synced. After a power failure the file may be outdated or empty.
    Unsynced,
}

/// A file that replaces its target when it is committed. Dropping it leaves the temporary file behind.
#[derive(Debug)]
pub struct AtomicFile {
    file: File,
    temporary: PathBuf,
    target: PathBuf,
}

impl AtomicFile {
    /// Creates the temporary file with `mode`, less the umask.
    ///
    /// A leftover file of that name is deleted rather than reused, because it may have another mode or be a symlink.
    ///
    /// # Errors
    /// Fails if the temporary file cannot be created.
    pub fn create(temporary: &Path, target: &Path, mode: u32) -> io::Result<Self> {
        let create = || {
            OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(mode)
                .open(temporary)
        };
        let file = match create() {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                fs::remove_file(temporary)?;
                create()?
            }
            created => created?,
        };
        Ok(Self {
            file,
            temporary: temporary.to_owned(),
            target: target.to_owned(),
        })
    }

    /// Renames the temporary file to the target.
    ///
    /// # Errors
    /// Fails if syncing or renaming fails. The target then has either its old or its new content.
    pub fn commit(self, durability: Durability) -> io::Result<()> {
        if durability != Durability::Unsynced {
            self.file.sync_all()?;
        }
        fs::rename(&self.temporary, &self.target)?;
        if durability == Durability::Synced {
            sync_parent(&self.target)
        } else {
            Ok(())
        }
    }
}

impl Write for AtomicFile {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.file.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Replaces `target` with `bytes` through an [`AtomicFile`].
///
/// # Errors
/// Fails if the file cannot be written, synced or renamed.
pub fn write_atomic(
    temporary: &Path,
    target: &Path,
    bytes: &[u8],
    mode: u32,
    durability: Durability,
) -> io::Result<()> {
    let mut file = AtomicFile::create(temporary, target, mode)?;
    file.write_all(bytes)?;
    file.commit(durability)
}

/// Makes the creation, removal and renaming of a directory's entries durable.
///
/// # Errors
/// Fails if the directory cannot be opened or synced.
pub fn sync_directory(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
}

/// Makes the creation, removal or renaming of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    sync_directory(parent_of(path)?)
}

/// Returns the directory that contains `path`, which is `.` for a bare file name.
pub(crate) fn parent_of(path: &Path) -> io::Result<&Path> {
    let parent = path.parent().ok_or(io::ErrorKind::InvalidInput)?;
    Ok(if parent.as_os_str().is_empty() {
        Path::new(".")
    } else {
        parent
    })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, symlink};

    use super::*;

    #[test]
    fn the_target_changes_on_commit_and_a_leftover_is_not_reused() {
        let directory = tempfile::tempdir().unwrap();
        let [temporary, target, other] = ["temporary", "target", "other"].map(|name| directory.path().join(name));
        fs::write(&other, "other").unwrap();
        for durability in [Durability::Synced, Durability::ContentSynced, Durability::Unsynced] {
            fs::write(&target, "old").unwrap();
            symlink(&other, &temporary).unwrap();
            let mut file = AtomicFile::create(&temporary, &target, 0o600).unwrap();
            file.write_all(b"new").unwrap();
            assert_eq!(fs::read(&target).unwrap(), b"old");
            file.commit(durability).unwrap();
            assert_eq!(fs::read(&target).unwrap(), b"new");
            assert_eq!(fs::symlink_metadata(&target).unwrap().mode() & 0o777, 0o600);
            assert_eq!(fs::read(&other).unwrap(), b"other");
        }
    }
}
