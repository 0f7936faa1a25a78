//! Keeps a task from starting on an empty directory in place of a host path whose disk is not mounted.
//!
//! A user may delete a host path on purpose, so its absence alone proves nothing. `/etc/fstab` tells the two apart.

use std::fs;
use std::path::{Path, PathBuf};

use shoal_fs::mount_table::{self, MountEntry};
use shoal_proto::model::{MountKind, Task};
use shoal_spawn::spawn_blocking;
use shoal_worker_core::{Failure, FailureKind};

use super::failure::temporary;

/// Returns the sources of the task's writable bind mounts and bind volumes.
pub(crate) fn written_paths(task: &Task) -> Vec<PathBuf> {
    let mut paths = Vec::new();
    for mount in task.spec.container.mounts.iter().filter(|mount| !mount.read_only) {
        match &mount.kind {
            MountKind::Bind { source, .. } => paths.push(PathBuf::from(source)),
            MountKind::Volume { options, .. } => {
                let flags = options.driver_options.get("o").map_or("", String::as_str);
                if flags.split(',').any(|flag| matches!(flag, "bind" | "rbind")) {
                    paths.extend(options.driver_options.get("device").map(PathBuf::from));
                }
            }
            MountKind::Tmpfs { .. } | MountKind::Cluster { .. } | MountKind::Image { .. } => {}
        }
    }
    paths
}

/// Returns a [`FailureKind::Early`] failure, so that the task waits, if one of its host paths lacks its disk.
pub(super) async fn check(task: &Task) -> Result<(), Failure> {
    let paths = written_paths(task);
    if paths.is_empty() {
        return Ok(());
    }
    let checking = spawn_blocking(move || {
        let fstab = fs::read("/etc/fstab").unwrap_or_default();
        let mounts = mount_table::read().map_err(|error| temporary(&error))?;
        check_paths(&paths, &String::from_utf8_lossy(&fstab), &mounts)
    });
    checking.await.map_err(|error| temporary(&error))?
}

fn check_paths(paths: &[PathBuf], fstab: &str, mounts: &[MountEntry]) -> Result<(), Failure> {
    for point in mount_table::missing_points(fstab, mounts) {
        // The kernel lists a mount point without its links.
        let point = without_links(&point);
        if mounts.iter().any(|mount| mount.point == point) {
            continue;
        }
        let lacks_disk = |path: &&PathBuf| without_links(path).starts_with(&point) && has_no_files(path);
        if let Some(path) = paths.iter().find(lacks_disk) {
            let message = format!(
                "the task waits for the disk of host path {}: mount its disk at {}, or remove that line from /etc/fstab",
                path.display(),
                point.display()
            );
            return Err(Failure {
                message,
                kind: FailureKind::Early,
            });
        }
    }
    Ok(())
}

/// Resolves the links in the part of the path that exists.
fn without_links(path: &Path) -> PathBuf {
    for ancestor in path.ancestors() {
        if let Ok(mut resolved) = ancestor.canonicalize()
            && let Ok(rest) = path.strip_prefix(ancestor)
        {
            resolved.extend(rest);
            return resolved;
        }
    }
    path.to_owned()
}

fn has_no_files(path: &Path) -> bool {
    !path.exists() || fs::read_dir(path).is_ok_and(|mut entries| entries.next().is_none())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_path_without_files_waits_for_a_disk_of_fstab() {
        let directory = tempfile::tempdir().unwrap();
        let point = directory.path().display();
        let paths = [directory.path().join("db")];
        let fstab = format!("/dev/sdb {point}/ ext4 nofail 0 2");
        let waits = |fstab: &str, mountinfo: &str| check_paths(&paths, fstab, &mount_table::parse(mountinfo)).is_err();
        assert!(waits(&fstab, ""));
        assert!(!waits(&fstab, &format!("1 0 8:1 / {point} rw - ext4 /dev/sdb rw")));
        assert!(!waits(&format!("#{fstab}"), ""));
        assert!(!waits(&fstab.replace("nofail", "noauto"), ""));

        fs::create_dir(&paths[0]).unwrap();
        assert!(waits(&fstab, ""));
        let elsewhere = tempfile::tempdir().unwrap();
        let link = elsewhere.path().join("link");
        std::os::unix::fs::symlink(&paths[0], &link).unwrap();
        assert!(check_paths(&[link], &fstab, &[]).is_err());

        fs::write(paths[0].join("rows"), "").unwrap();
        assert!(!waits(&fstab, ""));
    }
}
