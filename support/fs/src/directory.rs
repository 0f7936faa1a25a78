//! Removes and renames directories so that a crash leaves no partial state, and gives open descriptors a path.

use std::fs;
use std::io;
use std::os::fd::{AsFd, AsRawFd};
use std::path::{Path, PathBuf};

use crate::atomic::sync_parent;
use crate::mount_table::check_unmounted;

/// Returns a path to the file or directory behind a descriptor, even if it has been renamed. The path is valid while
/// the descriptor is open.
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

/// Returns the name that a directory has while its content is being deleted.
fn removed_name(path: &Path) -> PathBuf {
    path.with_added_extension("removed")
}

/// Durably renames `path` to `wanted` in the same directory. If that name is taken, it tries `wanted-2`, `wanted-3` and
/// so on. Returns the new path.
pub fn rename_aside(path: &Path, wanted: &Path) -> io::Result<PathBuf> {
    let mut candidate = wanted.to_owned();
    let mut number = 1;
    while candidate.symlink_metadata().is_ok() {
        number += 1;
        candidate = wanted.to_owned();
        candidate.as_mut_os_string().push(format!("-{number}"));
    }
    fs::rename(path, &candidate)?;
    sync_parent(&candidate)?;
    Ok(candidate)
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
