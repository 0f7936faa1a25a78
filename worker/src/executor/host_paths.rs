//! Keeps a task from starting on another directory in place of a host path whose disk is not mounted.
//!
//! A user may delete a host path on purpose, so its absence alone proves nothing. Two sources say that a path belongs
//! on a disk: `/etc/fstab`, and a record of each mount point below which a task has written to a host path.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

use sha2::{Digest, Sha256};
use shoal_fs::mount_table::{self, MountEntry};
use shoal_fs::state_file::{self, Durability};
use shoal_proto::model::{MountKind, Task};
use shoal_spawn::spawn_blocking;
use shoal_worker_core::{Failure, FailureKind};

use super::failure::temporary;

/// The directory in the data root that has the records. Each is a file that contains only the mount point.
const RECORDS: &str = "host-disks";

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
pub(super) async fn check(task: &Task, data_root: &Path) -> Result<(), Failure> {
    let paths = written_paths(task);
    if paths.is_empty() {
        return Ok(());
    }
    let data_root = data_root.to_owned();
    let checking = spawn_blocking(move || check_paths(&paths, &data_root));
    checking.await.map_err(|error| temporary(&error))?
}

/// Fails if one of the paths lacks its disk. Blocks on the file system.
pub(crate) fn check_paths(paths: &[PathBuf], data_root: &Path) -> Result<(), Failure> {
    let fstab = fs::read("/etc/fstab").unwrap_or_default();
    let mounts = mount_table::read().map_err(|error| temporary(&error))?;
    check_fstab(paths, &String::from_utf8_lossy(&fstab), &mounts)?;
    let records = data_root.join(RECORDS);
    paths.iter().try_for_each(|path| check_record(path, &records, &mounts))
}

fn check_fstab(paths: &[PathBuf], fstab: &str, mounts: &[MountEntry]) -> Result<(), Failure> {
    for point in mount_table::missing_points(fstab, mounts) {
        // The kernel lists a mount point without its links.
        let point = without_links(&point);
        if mounts.iter().any(|mount| mount.point == point) {
            continue;
        }
        let lacks_disk = |path: &&PathBuf| without_links(path).starts_with(&point) && has_no_files(path);
        if let Some(path) = paths.iter().find(lacks_disk) {
            return Err(waiting(path, &point, "or remove that line from /etc/fstab"));
        }
    }
    Ok(())
}

/// Fails if the path lies on a recorded disk that is not mounted, and otherwise records its disk. Files at the path make
/// no difference, because a disk is often mounted over the directory from which its data was copied.
fn check_record(path: &Path, records: &Path, mounts: &[MountEntry]) -> Result<(), Failure> {
    let resolved = without_links(path);
    let disk = disk_of(&resolved, mounts);
    let mut is_recorded = false;
    for (record, point) in read_records(records).map_err(|error| temporary(&error))? {
        is_recorded |= disk == Some(&point);
        let is_on_inner_disk = disk.is_some_and(|disk| disk.starts_with(&point));
        if resolved.starts_with(&point) && !is_on_inner_disk && !mounts.iter().any(|mount| mount.point == point) {
            let alternative = format!(
                "and add it to /etc/fstab; to go on without the data on that disk, delete {} on that node",
                record.display()
            );
            return Err(waiting(path, &point, &alternative));
        }
    }
    if !is_recorded
        && let Some(disk) = disk
        && let Err(error) = write_record(records, disk)
    {
        // A full disk must not keep a task from starting. The next start tries again.
        tracing::warn!(path = %path.display(), %error, "failed to record the disk of a host path");
    }
    Ok(())
}

/// Returns the path of each record, and its mount point.
fn read_records(records: &Path) -> io::Result<Vec<(PathBuf, PathBuf)>> {
    let entries = match fs::read_dir(records) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut found = Vec::new();
    for entry in entries {
        let record = entry?.path();
        // A temporary file has an extension.
        if record.extension().is_none() {
            let point = OsString::from_vec(fs::read(&record)?);
            found.push((record, PathBuf::from(point)));
        }
    }
    Ok(found)
}

/// Returns the mount point of the path's file system, unless that is the root or keeps nothing across a reboot.
fn disk_of<'a>(resolved: &Path, mounts: &'a [MountEntry]) -> Option<&'a Path> {
    let mount = resolved
        .ancestors()
        .find_map(|ancestor| mounts.iter().find(|mount| mount.point == ancestor))?;
    let is_in_memory = matches!(mount.file_system.as_str(), "tmpfs" | "ramfs" | "devtmpfs");
    if is_in_memory || mount.point == Path::new("/") {
        return None;
    }
    Some(&mount.point)
}

fn write_record(records: &Path, disk: &Path) -> io::Result<()> {
    fs::create_dir_all(records)?;
    shoal_fs::sync_parent(records)?;
    let point = disk.as_os_str().as_encoded_bytes();
    let name = shoal_syntax::hex::encode(Sha256::digest(point));
    state_file::replace(&records.join(&name[..16]), point, Durability::Synced)
}

fn waiting(path: &Path, point: &Path, alternative: &str) -> Failure {
    Failure {
        message: format!(
            "host path {} is on a disk that is not mounted: mount its disk at {}, {alternative}",
            path.display(),
            point.display()
        ),
        kind: FailureKind::Early,
    }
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
        let waits = |fstab: &str, mountinfo: &str| check_fstab(&paths, fstab, &mount_table::parse(mountinfo)).is_err();
        assert!(waits(&fstab, ""));
        assert!(!waits(&fstab, &format!("1 0 8:1 / {point} rw - ext4 /dev/sdb rw")));
        assert!(!waits(&format!("#{fstab}"), ""));
        assert!(!waits(&fstab.replace("nofail", "noauto"), ""));

        fs::create_dir(&paths[0]).unwrap();
        assert!(waits(&fstab, ""));
        let elsewhere = tempfile::tempdir().unwrap();
        let link = elsewhere.path().join("link");
        std::os::unix::fs::symlink(&paths[0], &link).unwrap();
        assert!(check_fstab(&[link], &fstab, &[]).is_err());

        fs::write(paths[0].join("rows"), "").unwrap();
        assert!(!waits(&fstab, ""));
    }

    /// Checks `/nowhere/disk/db` while the root and these file systems, given with their types, are mounted.
    fn check_with(records: &Path, mounted: &[(&str, &str)]) -> Result<(), Failure> {
        let mut mountinfo = "1 0 8:1 / / rw - ext4 /dev/sda rw\n".to_owned();
        for (point, file_system) in mounted {
            mountinfo += &format!("2 1 8:2 / {point} rw - {file_system} /dev/sdb rw\n");
        }
        check_record(Path::new("/nowhere/disk/db"), records, &mount_table::parse(mountinfo))
    }

    #[test]
    fn a_path_waits_for_its_last_disk_until_the_user_deletes_the_record() {
        let root = tempfile::tempdir().unwrap();
        let records = root.path().join(RECORDS);
        check_with(&records, &[]).unwrap();
        assert!(!records.exists());
        check_with(&records, &[("/nowhere/disk", "ext4")]).unwrap();

        assert!(check_with(&records, &[("/nowhere", "ext4")]).is_err());
        let failure = check_with(&records, &[]).unwrap_err();
        assert_eq!(failure.kind, FailureKind::Early);
        assert!(failure.message.contains("mount its disk at /nowhere/disk,"));
        assert!(check_record(Path::new("/nowhere/disk/other/"), &records, &[]).is_err());
        check_with(&records, &[("/nowhere/disk", "xfs")]).unwrap();

        let (_, advice) = failure.message.split_once(" delete ").unwrap();
        fs::remove_file(advice.split(' ').next().unwrap()).unwrap();
        check_with(&records, &[]).unwrap();
    }

    #[test]
    fn a_path_waits_neither_for_a_replaced_disk_nor_for_a_tmpfs() {
        let root = tempfile::tempdir().unwrap();
        let records = root.path().join(RECORDS);
        check_with(&records, &[("/nowhere/disk", "tmpfs")]).unwrap();
        check_with(&records, &[]).unwrap();

        check_with(&records, &[("/nowhere/disk", "ext4")]).unwrap();
        check_with(&records, &[("/nowhere/disk/db", "ext4")]).unwrap();
        assert!(check_with(&records, &[("/nowhere/disk", "ext4")]).is_err());
    }
}
