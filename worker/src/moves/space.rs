//! Checks that the target's file systems have room for the directory trees of a move.

use std::collections::BTreeMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::StepError;
use super::messages::TreeSize;
use crate::limits::MOVE_SPACE_MARGIN;

/// Fails if the trees, which may be on different file systems, do not fit. It blocks on the file system.
pub(super) fn check_space(trees: &[(PathBuf, TreeSize)]) -> Result<(), StepError> {
    // For each device: a path on it, and the total size of the trees that will be stored there.
    let mut needed: BTreeMap<u64, (&Path, TreeSize)> = BTreeMap::new();
    for (path, size) in trees {
        // A tree's directory may not exist yet, so its nearest existing ancestor identifies the file system.
        let existing = path.ancestors().find(|path| path.exists()).unwrap_or(path);
        let (_, sum) = needed
            .entry(existing.metadata()?.dev())
            .or_insert((existing, TreeSize::default()));
        *sum = TreeSize {
            bytes: sum.bytes.saturating_add(size.bytes),
            files: sum.files.saturating_add(size.files),
        };
    }
    for (path, size) in needed.into_values() {
        let disk = rustix::fs::statvfs(path).map_err(io::Error::from)?;
        // Some file systems, such as btrfs, have no inode limit and report zero.
        let files = if disk.f_files == 0 { u64::MAX } else { disk.f_favail };
        let free = TreeSize {
            bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
            files,
        };
        if let Some(shortage) = shortage(size, free) {
            return Err(StepError(format!("not enough space in the data root: {shortage}")));
        }
    }
    Ok(())
}

/// Describes what is lacking if `size` does not fit into `free` with a margin.
fn shortage(size: TreeSize, free: TreeSize) -> Option<String> {
    let bytes = size.bytes.saturating_add(MOVE_SPACE_MARGIN);
    if bytes > free.bytes {
        return Some(format!(
            "the move needs {} MiB, and {} MiB are free",
            bytes.div_ceil(1 << 20),
            free.bytes >> 20
        ));
    }
    (size.files > free.files).then(|| format!("the move needs {} inodes, and {} are free", size.files, free.files))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_and_inodes_must_both_suffice() {
        let size = TreeSize {
            bytes: 1 << 30,
            files: 10,
        };
        let enough = TreeSize {
            bytes: size.bytes + MOVE_SPACE_MARGIN,
            ..size
        };
        assert_eq!(shortage(size, enough), None);
        assert!(shortage(size, size).unwrap().ends_with("1024 MiB are free"));
        assert!(
            shortage(size, TreeSize { files: 9, ..enough })
                .unwrap()
                .contains("10 inodes")
        );
    }

    #[test]
    fn trees_on_one_file_system_add_up() {
        let root = tempfile::tempdir().unwrap();
        let disk = rustix::fs::statvfs(root.path()).unwrap();
        let tree = |name| {
            (
                root.path().join(name),
                TreeSize {
                    bytes: disk.f_bavail * disk.f_frsize / 3,
                    files: 1,
                },
            )
        };
        check_space(&[tree("a")]).unwrap();
        check_space(&["a", "b", "c", "d", "e", "f"].map(tree)).unwrap_err();
    }
}
