//! Removes local volumes. A crash leaves all of a volume or nothing, and no mounted file system loses a file.

use std::path::PathBuf;
use std::{fs, io};

use shoal_fs::disk::reserve;
use shoal_fs::{mount_table, remove_tree, sync_directory};

use super::file_system::unmount;
use super::store::DATA;
use super::{VolumeError, Volumes};

/// Marks a directory that is being deleted. No volume name starts with a dot.
const REMOVED_PREFIX: &str = ".removed-";

impl Volumes {
    /// Removes a volume and its data, durably. A filesystem that is mounted on its data directory is unmounted, and keeps
    /// its content. Idempotent. The caller must check that the volume is unused. May block on a remote server.
    ///
    /// # Errors
    /// Fails if the name is invalid, a container needs the volume mounted, something is mounted inside it or a disk
    /// operation fails.
    pub fn remove(&self, name: &str) -> Result<(), VolumeError> {
        let directory = self.directory(name)?;
        if self.is_needed(name) || !self.shared.locks.allows_removal(name) {
            return Err(VolumeError::InUse(name.to_owned()));
        }
        self.check_no_mounts(name)?;
        // rmdir serves as the test for a mount point: it fails with EBUSY before the kernel checks whether the
        // directory is empty. If it succeeds instead, it has only removed an empty directory that was to go anyway.
        let data = directory.join(DATA);
        let is_mounted = || fs::remove_dir(&data).is_err_and(|error| error.kind() == io::ErrorKind::ResourceBusy);
        if is_mounted() {
            unmount(&data).map_err(|error| VolumeError::file("unmount", &data, error))?;
            if is_mounted() {
                return Err(VolumeError::InUse(name.to_owned()));
            }
        }
        // Renamed first, so that a crash cannot leave a volume that has lost some of its files.
        let removed = self.temporary_path();
        match reserve::retry(|| fs::rename(&directory, &removed)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            renamed => renamed.map_err(|error| VolumeError::file("remove", directory, error))?,
        }
        self.notify(name, "destroy");
        sync_directory(self.root()).map_err(|error| VolumeError::file("sync", self.root(), error))?;
        remove_tree(&removed).map_err(|error| VolumeError::file("remove", &removed, error))
    }

    /// Fails if the volume is unreadable, or if something is mounted inside it. A copy would leave such a mount out,
    /// and a removal would stop at it. A mount on the data directory itself is allowed.
    pub fn check_no_mounts(&self, name: &str) -> Result<(), VolumeError> {
        let has_options = match self.inspect(name) {
            Err(VolumeError::NotFound(_)) => false,
            found => !found?.options.is_empty(),
        };
        let failed = |error| VolumeError::file("list mounts under", self.root(), error);
        let directory = match self.directory(name)?.canonicalize() {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            resolved => resolved.map_err(failed)?,
        };
        let data = directory.join(DATA);
        let mut points = mount_table::points_in(&directory).map_err(failed)?;
        // The mounts below the one that the options specify belong to it, as with `o=rbind`.
        if has_options && points.contains(&data) {
            points.retain(|point| !point.starts_with(&data));
        }
        match points.into_iter().find(|point| *point != data) {
            Some(point) => Err(VolumeError::ContainsMount {
                name: name.to_owned(),
                point,
            }),
            None => Ok(()),
        }
    }

    /// Returns an unused path beside the volumes. If a crash leaves something there, the next daemon deletes it.
    pub(super) fn temporary_path(&self) -> PathBuf {
        self.root()
            .join(format!("{REMOVED_PREFIX}{:016x}", rand::random::<u64>()))
    }

    /// Deletes what interrupted removals have left.
    pub(super) fn finish_removals(&self) -> Result<(), VolumeError> {
        let mut leftovers = self.names()?;
        leftovers.retain(|name| name.starts_with(REMOVED_PREFIX));
        for name in leftovers {
            let path = self.root().join(name);
            if let Err(error) = remove_tree(&path) {
                tracing::warn!(path = %path.display(), %error, "failed to finish removing a volume");
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use rustix::mount::mount_bind;
    use shoal_proto::model::Labels;
    use tempfile::TempDir;

    use super::*;
    use crate::DriverOptions;
    use crate::store::is_empty;

    /// A store with the volume `db`. It and the directory `disk`, on the same file system, each contain `wal/log`.
    struct TestHost {
        volumes: Volumes,
        data: PathBuf,
        disk: PathBuf,
        root: TempDir,
    }

    impl TestHost {
        fn new() -> Self {
            let root = tempfile::Builder::new().prefix("with space").tempdir().unwrap();
            let volumes = Volumes::open(root.path()).unwrap();
            let data = volumes
                .create("db", &Labels::new(), DriverOptions::default())
                .unwrap()
                .mountpoint;
            let disk = root.path().join("disk");
            for directory in [&data, &disk] {
                fs::create_dir_all(directory.join("wal")).unwrap();
                fs::write(directory.join("wal/log"), "").unwrap();
            }
            Self {
                volumes,
                data,
                disk,
                root,
            }
        }
    }

    impl Drop for TestHost {
        fn drop(&mut self) {
            mount_table::points_in(self.root.path())
                .unwrap()
                .iter()
                .for_each(|point| unmount(point).unwrap());
        }
    }

    #[track_caller]
    fn assert_names(error: &dyn std::error::Error, point: &Path) {
        let message = error.to_string();
        assert!(
            message.contains(point.to_str().unwrap()) && message.ends_with("unmount it first"),
            "{message}"
        );
    }

    #[test]
    fn a_volume_with_a_mount_inside_is_left_complete() {
        for inner in ["wal", "wal/log"] {
            let host = TestHost::new();
            let point = host.data.join(inner);
            mount_bind(host.disk.join(inner), &point).unwrap();
            assert_names(&host.volumes.remove("db").unwrap_err(), &point);
            unmount(&point).unwrap();
            assert!(host.data.join("wal/log").exists() && host.disk.join("wal/log").exists());
            host.volumes.remove("db").unwrap();
        }
    }

    #[test]
    fn removing_a_tree_stops_at_a_bind_mount_of_the_same_file_system() {
        for (inner, tree) in [("wal", ""), ("wal/log", ""), ("wal", "wal")] {
            let host = TestHost::new();
            let point = host.data.join(inner);
            mount_bind(host.disk.join(inner), &point).unwrap();
            assert_names(&remove_tree(&host.data.join(tree)).unwrap_err(), &point);
            assert!(host.disk.join("wal/log").exists());
        }
    }

    #[test]
    fn a_disk_on_the_data_directory_is_unmounted_and_keeps_its_files() {
        let host = TestHost::new();
        mount_bind(&host.disk, &host.data).unwrap();
        host.volumes.remove("db").unwrap();
        assert!(is_empty(host.volumes.root()).unwrap() && host.disk.join("wal/log").exists());
    }

    #[test]
    fn an_interrupted_removal_is_finished_at_startup() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir_all(root.path().join(format!("volumes/{REMOVED_PREFIX}1/{DATA}/file"))).unwrap();
        assert!(is_empty(Volumes::open(root.path()).unwrap().root()).unwrap());
    }
}
