//! Disk usage of directory trees and file systems, and the space that is set aside for a full disk.

pub mod reserve;
pub mod space;

use std::collections::BTreeSet;
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

/// Returns the total size in bytes of the files under a directory. Hard links count once. Other mounted filesystems,
/// and files deleted during the walk, are skipped.
pub fn directory_size(directory: &Path) -> io::Result<u64> {
    let device = fs::symlink_metadata(directory)?.dev();
    let mut bytes = 0_u64;
    let mut linked_inodes = BTreeSet::new();
    let mut directories = vec![directory.to_owned()];
    while let Some(directory) = directories.pop() {
        let entries = match fs::read_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            let metadata = match entry.metadata() {
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                metadata => metadata?,
            };
            if metadata.dev() != device {
                continue;
            }
            if metadata.is_dir() {
                directories.push(entry.path());
                continue;
            }
            let is_first_link = metadata.nlink() == 1 || linked_inodes.insert(metadata.ino());
            if is_first_link {
                bytes += metadata.len();
            }
        }
    }
    Ok(bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hard_links_count_once_and_symlinks_are_not_followed() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("folder");
        fs::create_dir_all(directory.join("inner")).unwrap();
        fs::write(root.path().join("beside"), [0; 1000]).unwrap();
        fs::write(directory.join("file"), [0; 10]).unwrap();
        fs::write(directory.join("inner/file"), [0; 5]).unwrap();
        fs::hard_link(directory.join("file"), directory.join("inner/same")).unwrap();
        std::os::unix::fs::symlink("..", directory.join("up")).unwrap();
        assert_eq!(directory_size(&directory).unwrap(), 15 + 2);
        assert!(directory_size(&directory.join("none")).is_err());
    }
}
