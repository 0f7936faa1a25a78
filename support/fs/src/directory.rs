//! Crash-safe removal of directories, and the paths of open ones.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};

use crate::atomic::sync_parent;
use crate::mount_table::check_unmounted;

/// Returns a path to the file or directory behind a descriptor, wherever it is now. It is valid while that is open.
pub fn descriptor_path(descriptor: impl AsFd) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", descriptor.as_fd().as_raw_fd()))
}

/// Removes a directory tree so that a crash leaves either all of it or nothing under its name. Succeeds if the
/// directory does not exist.
///
/// # Errors
/// Fails if something is mounted in the directory, or it cannot be renamed or deleted.
pub fn remove_directory(path: &Path) -> io::Result<()> {
    check_unmounted(path)?;
    finish_removal(path)?;
    match fs::rename(path, removed_name(path)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        renamed => renamed?,
    }
    sync_parent(path)?;
    finish_removal(path)
}

/// Deletes what an interrupted [`remove_directory`] left behind, if anything.
///
/// # Errors
/// Fails if that cannot be deleted.
pub fn finish_removal(path: &Path) -> io::Result<()> {
    crate::remove_tree(&removed_name(path))
}

fn removed_name(path: &Path) -> PathBuf {
    path.with_added_extension("removed")
}

/// Durably renames `path` to `wanted` in the same directory, or to `wanted-2` and so on if that exists. Returns the new path.
pub fn rename_aside(path: &Path, wanted: &Path) -> io::Result<PathBuf> {
    let mut free = wanted.to_owned();
    let mut number = 1;
    while free.symlink_metadata().is_ok() {
        number += 1;
        free = wanted.to_owned();
        free.as_mut_os_string().push(format!("-{number}"));
    }
    fs::rename(path, &free)?;
    sync_parent(&free)?;
    Ok(free)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removal_also_deletes_what_an_interrupted_one_left() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("raft");
        for directories in [&["raft/log", "raft.removed/log"][..], &["raft.removed/log"], &[]] {
            directories
                .iter()
                .for_each(|name| fs::create_dir_all(root.path().join(name)).unwrap());
            remove_directory(&path).unwrap();
            assert_eq!(fs::read_dir(root.path()).unwrap().count(), 0);
        }
    }
}
