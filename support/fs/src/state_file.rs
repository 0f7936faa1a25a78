//! Atomic replacement of the worker's state files, and the error for a file that cannot be parsed.
//!
//! A file is written under a temporary name and then renamed, so a reader finds either the old or the new content,
//! whenever the daemon is killed. Files have mode 0600, because many contain credentials or environment variables.
//!
//! A synced replacement of an existing file also works on a full disk, through the [`reserve`].

use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::Path;

pub use crate::Durability;
use crate::disk::reserve;
use crate::write_atomic;

/// Atomically replaces `path`, using the same name with the extension `new` as the temporary file.
///
/// # Errors
/// Fails if the file cannot be written or synced. `path` then has either its old or its new content.
pub fn replace(path: &Path, bytes: &[u8], durability: Durability) -> io::Result<()> {
    replace_via(&path.with_extension("new"), path, bytes, durability)
}

/// Like a synced [`replace`], but on a full disk even a new file comes from the reserve. It is for the few files that
/// the daemon needs in order to free space.
pub fn replace_essential(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let Err(error) = replace(path, bytes, Durability::Synced) else {
        return Ok(());
    };
    if !reserve::is_full(&error) {
        return Err(error);
    }
    let is_written = reserve::write(path, bytes);
    if is_written { Ok(()) } else { Err(error) }
}

/// Like [`replace`], for directories that must never contain a temporary file. Both paths must be on one file system.
pub fn replace_via(temporary: &Path, path: &Path, bytes: &[u8], durability: Durability) -> io::Result<()> {
    let is_synced = durability == Durability::Synced;
    // The directory is synced after the lock is released, so that other writers do not wait for it.
    let file_durability = if is_synced {
        Durability::ContentSynced
    } else {
        durability
    };
    let directory = with_directory_lock(path, || {
        let Err(error) = write_atomic(temporary, path, bytes, 0o600, file_durability) else {
            reserve::refill();
            return Ok(());
        };
        let _missing = fs::remove_file(temporary);
        let may_use_reserve = is_synced && reserve::is_full(&error) && path.exists();
        if may_use_reserve && reserve::write(path, bytes) {
            Ok(())
        } else {
            Err(error)
        }
    })?;
    if is_synced { directory.sync_all() } else { Ok(()) }
}

/// Appends to an existing file without syncing it.
///
/// # Errors
/// Fails if not all of `bytes` can be written. None of them are then left in the file.
pub fn append(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let append = || {
        let mut file = File::options().append(true).open(path)?;
        let length = file.metadata()?.len();
        let written = file.write_all(bytes);
        if written.is_err() {
            file.set_len(length)?;
        }
        written
    };
    with_directory_lock(path, append).map(drop)
}

/// Runs `write` while the directory of `path` is locked, and returns the open directory. The lock is needed because a
/// blocking write can outlive the task that started it, and would otherwise share the temporary file with the next
/// write.
fn with_directory_lock(path: &Path, write: impl FnOnce() -> io::Result<()>) -> io::Result<File> {
    let directory = File::open(path.parent().ok_or(io::ErrorKind::InvalidInput)?)?;
    directory.lock()?;
    let written = write();
    // Unlock explicitly. Closing is not enough: a process forked by another thread shares the lock until it calls exec.
    directory.unlock()?;
    written.map(|()| directory)
}

/// The source of a "failed to read PATH" error for a file that cannot be used. `alternative` completes the sentence
/// "repair or restore the file, or ...".
pub fn unreadable(reason: impl Display, alternative: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{reason}; repair or restore the file, or {alternative}"),
    )
}

#[cfg(test)]
mod tests {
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
        assert_eq!(
            (text.as_str(), fs::read_to_string(&path).unwrap().as_str()),
            ("old", "new")
        );
        assert_eq!(old.metadata().unwrap().mode() & 0o777, 0o600);

        fs::create_dir(path.with_extension("new")).unwrap();
        replace(&path, b"failed", Durability::Synced).unwrap_err();
        assert_eq!(fs::read(&path).unwrap(), b"new");
    }
}
