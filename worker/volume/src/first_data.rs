//! Creates a volume that has data from the start: the files of an image, or the data of an anonymous volume.
//!
//! A volume exists once it has its data directory, and one rename puts that in place. After a crash the volume is therefore
//! complete or missing, and one that exists is never filled again.

use std::fs::{self, File};
use std::path::{Path, PathBuf};

use rustix::fs::Mode;
use rustix::io::Errno;
use shoal_fs::remove_tree;
use shoal_proto::model::Labels;

use super::store::{now, open_subdirectory};
use super::{VolumeDefinition, VolumeError, Volumes, copy};

/// Where a new volume's data comes from.
#[derive(Debug, Clone, Copy)]
pub enum FirstData<'a> {
    /// A copy of the root of these unpacked layers, top first.
    Image(&'a [PathBuf]),
    /// The directory of this plain local volume, which ceases to exist. A container that has it mounted keeps it.
    Volume(&'a str),
}

impl Volumes {
    /// Creates a plain local volume with data, durably. Does nothing if the volume exists.
    ///
    /// # Errors
    /// Fails if a move or a plugin has the name, or a disk operation fails.
    pub fn create_with(&self, name: &str, labels: &Labels, data: FirstData<'_>) -> Result<(), VolumeError> {
        let _create_guard = self.lock_names();
        match self.inspect(name) {
            Err(VolumeError::NotFound(_)) => self.check_unclaimed(name)?,
            Err(error) => return Err(error),
            Ok(_) => return Ok(()),
        }
        let volume = VolumeDefinition {
            name: name.to_owned(),
            labels: labels.clone(),
            created_at: now(),
            ..Default::default()
        };
        match data {
            FirstData::Image(layers) => {
                let staging = self.temporary_path();
                let created = copy_durably(layers, &staging).and_then(|()| self.create_from(&volume, &staging));
                let removed = remove_tree(&staging).map_err(|error| VolumeError::file("remove", &staging, error));
                created.and(removed)
            }
            FirstData::Volume(source_volume) => {
                self.check_unclaimed(source_volume)?;
                self.create_from(&volume, &self.inspect(source_volume)?.mountpoint)?;
                self.remove(source_volume)
            }
        }
    }

    /// Creates the missing directories of a subpath in a plain local volume. A path that a file or a symlink obstructs, or
    /// that leaves the volume, is left for the mount to refuse.
    ///
    /// # Errors
    /// Fails if the volume does not exist or a disk operation fails.
    pub fn create_subpath(&self, name: &str, subpath: &str) -> Result<(), VolumeError> {
        let data = self.inspect(name)?.mountpoint;
        let mut path = String::from(".");
        for part in subpath.split('/').filter(|part| !part.is_empty()) {
            // Containers may be changing the volume, so each step starts from a descriptor inside it.
            let Some(parent) = open_subdirectory(&data, &path) else {
                break;
            };
            match rustix::fs::mkdirat(parent, part, Mode::from_raw_mode(0o755)) {
                Ok(()) | Err(Errno::EXIST) => path.extend(["/", part]),
                Err(error) => return Err(VolumeError::file("create", data.join(subpath), error.into())),
            }
        }
        Ok(())
    }
}

fn copy_durably(layers: &[PathBuf], staging: &Path) -> Result<(), VolumeError> {
    fs::create_dir(staging).map_err(|error| VolumeError::file("create", staging, error))?;
    copy::populate(staging, layers, "/")?;
    let synced = File::open(staging).and_then(|directory| Ok(rustix::fs::syncfs(directory)?));
    synced.map_err(|error| VolumeError::file("sync", staging, error))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{MetadataExt, PermissionsExt};

    use super::*;
    use crate::DriverOptions;
    use crate::store::is_empty;

    #[test]
    fn a_volume_is_filled_once_and_only_completely() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        let layers = [root.path().join("layer")];
        let fill = || volumes.create_with("site", &Labels::new(), FirstData::Image(&layers));
        fill().unwrap_err();
        assert!(is_empty(volumes.root()).unwrap());

        fs::create_dir(&layers[0]).unwrap();
        fs::write(layers[0].join("index"), "hello").unwrap();
        fs::set_permissions(&layers[0], fs::Permissions::from_mode(0o750)).unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| fill().unwrap());
            fill().unwrap();
        });
        let data = volumes.inspect("site").unwrap().mountpoint;
        assert_eq!(data.metadata().unwrap().mode() & 0o777, 0o750);
        fs::remove_file(data.join("index")).unwrap();
        fill().unwrap();
        assert!(is_empty(&data).unwrap());
    }

    #[test]
    fn a_missing_subpath_is_created_only_inside_the_volume() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        let data = volumes
            .create("site", &Labels::new(), DriverOptions::default())
            .unwrap()
            .mountpoint;
        std::os::unix::fs::symlink(root.path(), data.join("link")).unwrap();
        fs::write(data.join("file"), "").unwrap();
        for subpath in ["a/b", "file", "link/c", "../c"] {
            volumes.create_subpath("site", subpath).unwrap();
        }
        assert!(data.join("a/b").is_dir() && data.join("file").is_file());
        assert!(!root.path().join("c").exists() && !data.with_file_name("c").exists());
    }

    #[test]
    fn a_takeover_keeps_the_directory_and_survives_the_removal_of_the_old_volume() {
        let root = tempfile::tempdir().unwrap();
        let volumes = Volumes::open(root.path()).unwrap();
        let old = volumes.create("", &Labels::new(), DriverOptions::default()).unwrap();
        let inode = old.mountpoint.metadata().unwrap().ino();
        // An attempt that a crash interrupted before the rename.
        fs::create_dir(volumes.root().join("db")).unwrap();
        for _ in 0..2 {
            volumes
                .create_with("db", &Labels::new(), FirstData::Volume(&old.name))
                .unwrap();
            volumes.remove(&old.name).unwrap();
        }
        let [new] = volumes.list().unwrap().try_into().unwrap();
        assert!(new.name == "db" && !new.anonymous);
        assert_eq!(new.mountpoint.metadata().unwrap().ino(), inode);
    }
}
