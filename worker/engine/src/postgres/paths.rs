//! Translates the paths of containers to the host's, and compares directories however they are reached.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::MountPoint;

/// A directory's device and inode.
type Identity = (u64, u64);

pub(super) fn writes_to_host(mount: &MountPoint) -> bool {
    mount.writable && !is_tmpfs(mount)
}

/// Returns the mount that has this path of the container, and the path on the host.
pub(super) fn on_host<'a>(path: &Path, mounts: &'a [MountPoint]) -> Option<(&'a MountPoint, PathBuf)> {
    let mount = mounts
        .iter()
        .filter(|mount| path.starts_with(&mount.target))
        .max_by_key(|mount| Path::new(&mount.target).components().count())?;
    if is_tmpfs(mount) {
        return None;
    }
    Some((mount, mount.source.join(path.strip_prefix(&mount.target).ok()?)))
}

/// A directory that does not exist yet is compared by its name and its parent. Blocks.
pub(super) fn is_same_directory(left: &Path, right: &Path) -> bool {
    if let (Some(left), Some(right)) = (identity_of(left), identity_of(right)) {
        return left == right;
    }
    match (left.parent(), right.parent()) {
        (Some(left_parent), Some(right_parent)) => {
            left.file_name() == right.file_name() && is_same_directory(left_parent, right_parent)
        }
        (None, _) | (_, None) => false,
    }
}

fn is_tmpfs(mount: &MountPoint) -> bool {
    mount.source.as_os_str().is_empty()
}

/// Returns `None` unless the path is a directory.
fn identity_of(path: &Path) -> Option<Identity> {
    let metadata = fs::metadata(path).ok()?;
    metadata.is_dir().then(|| (metadata.dev(), metadata.ino()))
}

#[cfg(test)]
pub(super) mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    pub(in crate::postgres) fn bind(source: &Path, target: &str) -> MountPoint {
        MountPoint {
            kind: "bind".to_owned(),
            name: None,
            source: source.to_owned(),
            target: target.to_owned(),
            writable: true,
            propagation: String::new(),
            driver: String::new(),
        }
    }

    #[test]
    fn a_directory_is_recognized_by_any_path() {
        let root = tempfile::tempdir().unwrap();
        let parent = root.path().join("db");
        let link = root.path().join("link");
        fs::create_dir(&parent).unwrap();
        symlink(&parent, &link).unwrap();

        assert!(is_same_directory(&parent, &link));
        assert!(is_same_directory(&parent.join("new"), &link.join("new")));
        assert!(!is_same_directory(&parent, &link.join("new")));
        assert!(!is_same_directory(&parent.join("1"), &parent.join("2")));
    }
}
