//! Atomic replacement of the worker's state files, and the error for a file that cannot be parsed.
//!
//! A file is written under a temporary name and then renamed, so a reader finds either the old or the new content,
//! whenever the daemon is killed. Files have mode 0600, because many contain credentials or environment variables.

use std::fmt::Display;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;

use crate::AtomicFile;
pub use crate::Durability;

/// Atomically replaces `path`, using the same name with the extension `new` as the temporary file.
///
/// # Errors
/// Fails if the file cannot be written or synced. `path` then has either its old or its new content.
pub fn replace(path: &Path, bytes: &[u8], durability: Durability) -> io::Result<()> {
    replace_via(&path.with_extension("new"), path, bytes, durability)
}

/// Like [`replace`], for directories that must never contain a temporary file. Both paths must be on one file system.
pub fn replace_via(temporary: &Path, path: &Path, bytes: &[u8], durability: Durability) -> io::Result<()> {
    let directory = File::open(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    // A blocking write can outlive the task that started it, and would share the temporary file with the next write.
    directory.lock()?;
    let mut file = AtomicFile::create(temporary, path, 0o600)?;
    file.write_all(bytes)?;
    // The directory is synced after the lock is released, so that other writers do not wait for it.
    file.commit(if durability == Durability::Synced { Durability::ContentSynced } else { durability })?;
    // Closing is not enough: a process forked by another thread shares the lock until it calls exec.
    directory.unlock()?;
    if durability == Durability::Synced { directory.sync_all() } else { Ok(()) }
}

/// The source of a "failed to read PATH" error for a file that cannot be used. `alternative` completes the sentence
/// "repair or restore the file, or ...".
pub fn unreadable(reason: impl Display, alternative: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{reason}; repair or restore the file, or {alternative}"))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::io::Read;
    use std::os::unix::fs::MetadataExt;

    use super::*;

    #[test]
    fn the_old_file_is_never_modified_in_place() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("record.json");
        replace(&path, b"old", Durability::Synced).unwrap();
        let mut old = File::open(&path).unwrap();
        fs::write(path.with_extension("new"), "left by a crash").unwrap();
        replace(&path, b"new", Durability::Unsynced).unwrap();
        let mut text = String::new();
        old.read_to_string(&mut text).unwrap();
        assert_eq!((text.as_str(), fs::read_to_string(&path).unwrap().as_str()), ("old", "new"));
        assert_eq!(old.metadata().unwrap().mode() & 0o777, 0o600);

        fs::create_dir(path.with_extension("new")).unwrap();
        replace(&path, b"failed", Durability::Synced).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }
}
