//! Translates the paths of containers to the host's.

use std::path::{Path, PathBuf};

use crate::MountPoint;

pub(crate) fn writes_to_host(mount: &MountPoint) -> bool {
    mount.writable && !is_tmpfs(mount)
}

/// Returns the mount that has this path of the container, and the path on the host.
pub(crate) fn on_host<'a>(path: &Path, mounts: &'a [MountPoint]) -> Option<(&'a MountPoint, PathBuf)> {
    let mount = mounts
        .iter()
        .filter(|mount| path.starts_with(&mount.target))
        .max_by_key(|mount| Path::new(&mount.target).components().count())?;
    if is_tmpfs(mount) {
        return None;
    }
    Some((mount, mount.source.join(path.strip_prefix(&mount.target).ok()?)))
}

fn is_tmpfs(mount: &MountPoint) -> bool {
    mount.source.as_os_str().is_empty()
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    pub(crate) fn bind(source: &Path, target: &str) -> MountPoint {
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
}
