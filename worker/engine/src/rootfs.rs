//! The containers' root file systems and directories. It owns the lowest layer, which all containers share, and keeps
//! the images that a container mounts from being removed.
//!
//! A deletion first marks the record as removed, so the next daemon finishes one that was interrupted.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use shoal_image::ImageStore;
use shoal_runtime::spec as runtime;

use crate::memory_files::unmount_files;
use crate::mounts::Mounted;
use crate::plan::ETC_FILES;
use crate::record::Roots;
use crate::{ContainerError, ContainerSpec, ImageMount, MountPoint};

/// The suffix of a directory that has been renamed and only waits to be deleted.
pub(crate) const ASIDE_SUFFIX: &str = ".removed";

#[derive(Debug)]
pub(crate) struct RootFilesystems {
    mountpoints: PathBuf,
    roots: Roots,
    images: ImageStore,
}

impl RootFilesystems {
    /// Creates the lowest layer and the parents of the containers' directories.
    pub(crate) fn open(roots: Roots, images: ImageStore) -> Result<Self, ContainerError> {
        let mountpoints = roots.data.join("worker/mountpoints");
        create_mountpoints(&mountpoints).map_err(|error| ContainerError::file("create", &mountpoints, error))?;
        for parent in roots.parents() {
            let created = DirBuilder::new().recursive(true).mode(0o700).create(&parent);
            created.map_err(|error| ContainerError::file("create", &parent, error))?;
        }
        Ok(Self {
            mountpoints,
            roots,
            images,
        })
    }

    /// The lowest layer of every container. It holds the mount points, so that they need not be created in each,
    /// and the files that Docker adds to every container.
    pub(crate) fn lowest_layer(&self) -> PathBuf {
        self.mountpoints.clone()
    }

    /// Resolves the image mounts. Their images are in use until the container's root file system is removed.
    pub(crate) fn image_mounts(&self, id: &str, spec: &ContainerSpec) -> Result<Vec<Mounted>, ContainerError> {
        spec.image_mounts
            .iter()
            .map(|image| self.image_mount(id, image))
            .collect()
    }

    fn image_mount(&self, id: &str, image: &ImageMount) -> Result<Mounted, ContainerError> {
        let lower = self.hold_image(id, image)?;
        let point = MountPoint {
            kind: "image".to_owned(),
            name: Some(image.source.clone()),
            source: lower.first().cloned().unwrap_or_default(),
            target: image.target.clone(),
            writable: false,
            propagation: "rprivate".to_owned(),
            driver: String::new(),
        };
        let subpath = image.subpath.as_ref().map(PathBuf::from);
        let kind = runtime::MountKind::Overlay(runtime::OverlayMount {
            lower,
            subpath,
            writable: false,
        });
        Ok(Mounted {
            mount: runtime::Mount {
                target: PathBuf::from(&image.target),
                kind,
            },
            point,
        })
    }

    /// Keeps a mounted image from being removed while container `id` exists, and returns its layers, top first.
    pub(crate) fn hold_image(&self, id: &str, image: &ImageMount) -> Result<Vec<PathBuf>, ContainerError> {
        let stored = self.images.inspect(&image.image_id)?;
        Ok(self.images.hold_image(id, &stored.id)?)
    }

    /// Renames the container's directories, which is much faster than deleting them, and returns their new name. If a
    /// rename fails, as on a full disk, that directory keeps the ID as its name.
    pub(crate) fn set_aside(&self, id: &str) -> String {
        let name = format!("{id}{ASIDE_SUFFIX}");
        for parent in self.roots.parents() {
            let _stays = std::fs::rename(parent.join(id), parent.join(&name));
        }
        name
    }

    /// Deletes the container's root file system and directories.
    pub(crate) fn delete_files(&self, id: &str) -> Result<(), ContainerError> {
        let dir = self.roots.dir(id);
        dir.mark_removed()?;
        self.images.remove_rootfs(id)?;
        unmount_files(&dir.memory_files())?;
        for path in [dir.exec, dir.data] {
            remove_locked(&path).map_err(|error| ContainerError::file("remove", path, error))?;
        }
        Ok(())
    }
}

/// Removes a directory while it holds the lock that every write of a state file takes. A log shipper outlives its
/// container, and could otherwise save its cursor in the directory that has just been emptied.
fn remove_locked(path: &Path) -> io::Result<()> {
    let directory = match File::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        opened => opened?,
    };
    directory.lock()?;
    shoal_fs::remove_tree(path).and(directory.unlock())
}

fn create_mountpoints(layer: &Path) -> io::Result<()> {
    for name in ["dev", "proc", "sys", "etc"] {
        DirBuilder::new().recursive(true).mode(0o755).create(layer.join(name))?;
    }
    let etc_files = ETC_FILES.map(|name| format!("etc/{name}"));
    // Many programs look for `/.dockerenv` to learn that they run in a container.
    for file in etc_files.into_iter().chain([".dockerenv".to_owned()]) {
        OpenOptions::new().create(true).append(true).open(layer.join(file))?;
    }
    match symlink("/proc/mounts", layer.join("etc/mtab")) {
        Err(error) if error.kind() != io::ErrorKind::AlreadyExists => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use shoal_fs::{Durability, state_file};

    use super::*;

    #[test]
    fn a_directory_is_removed_while_a_state_file_is_being_saved_in_it() {
        for _ in 0..200 {
            let directory = tempfile::tempdir().unwrap();
            let save = || state_file::replace(&directory.path().join("cursor"), b"1", Durability::Unsynced);
            save().unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| (0..20).try_for_each(|_| save()));
                remove_locked(directory.path()).unwrap();
            });
            assert!(!directory.path().exists());
        }
    }
}
