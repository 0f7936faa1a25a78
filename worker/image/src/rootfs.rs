//! Owns the directories of containers' root filesystems, and tracks which images are in use.
//!
//! Creates and removes `upper`, `work` and `merged` under `container/<id>`; the runtime mounts them. Symlinks next to
//! them record the images in use, so that a restarted daemon still knows them: `image` for the container's own image,
//! and `image-<hex>` for each image that it mounts. The target of each link is an image ID, not a path. Other files in
//! a container's directory belong to other modules and are left alone.
//!
//! If another module has made `upper` a symlink, its target is the writable layer, and outlives the container.

use std::{
    collections::{BTreeSet, HashMap},
    fs::{self, DirBuilder},
    io,
    os::unix::fs::{DirBuilderExt as _, PermissionsExt as _, chown, symlink},
    path::{Path, PathBuf},
    sync::{Mutex, PoisonError},
};

use shoal_fs::disk::directory_size;

use super::{
    chain::LayerChain,
    digest::ImageId,
    error::ImageError,
    files::{self, Paths},
    store::ImageStore,
};

/// The overlayfs directories of a container's root filesystem.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rootfs {
    /// Unpacked layers, top first.
    pub lower: Vec<PathBuf>,
    /// The container's writable layer.
    pub upper: PathBuf,
    /// The overlayfs work directory.
    pub work: PathBuf,
    /// The mount point.
    pub merged: PathBuf,
}

/// The images that each container uses.
#[derive(Debug, Default)]
pub(super) struct ImageUsers {
    by_container: Mutex<HashMap<String, BTreeSet<ImageId>>>,
}

impl ImageUsers {
    pub(super) fn open(paths: &Paths) -> Result<Self, ImageError> {
        let mut by_container = HashMap::new();
        for name in files::list_directory(&paths.containers)? {
            let images = linked_images(&paths.containers.join(&name));
            by_container.insert(name, images);
        }
        Ok(Self {
            by_container: Mutex::new(by_container),
        })
    }

    pub(super) fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<String, BTreeSet<ImageId>>> {
        self.by_container.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ImageStore {
    /// Creates the directories of a container's root filesystem and marks the image as in use. Existing directories
    /// (after a daemon restart) keep their content. Blocks briefly.
    ///
    /// # Errors
    /// Fails, leaving nothing behind, if the image does not exist, the ID is not a valid directory name or a disk
    /// operation fails.
    pub fn prepare_rootfs(&self, container: &str, image: &ImageId) -> Result<Rootfs, ImageError> {
        let mut uses = self.inner.uses.lock();
        // Look up under the lock, so a concurrent removal either sees this container or has already finished.
        let rootfs = self.create_rootfs(container, self.lower_dirs(image)?, Some(image))?;
        uses.entry(container.into()).or_default().insert(image.clone());
        Ok(rootfs)
    }

    /// Like [`Self::prepare_rootfs`], for layers that are not an image. The caller keeps the chain while it uses them.
    pub fn prepare_rootfs_on(&self, container: &str, chain: &LayerChain) -> Result<Rootfs, ImageError> {
        self.create_rootfs(container, chain.lower_dirs(), None)
    }

    /// Marks an image that a container mounts as in use until [`Self::remove_rootfs`], and returns its lower directories,
    /// top first. Idempotent. Blocks briefly.
    ///
    /// # Errors
    /// Fails if the image does not exist, the container has no root filesystem or a disk operation fails.
    pub fn hold_image(&self, container: &str, image: &ImageId) -> Result<Vec<PathBuf>, ImageError> {
        check_container_id(container)?;
        let mut uses = self.inner.uses.lock();
        let lower = self.lower_dirs(image)?;
        let link = self.inner.paths.containers.join(container).join(mount_link(image));
        link_image(&link, image).map_err(|error| ImageError::storage("create", link, error))?;
        uses.entry(container.into()).or_default().insert(image.clone());
        Ok(lower)
    }

    fn lower_dirs(&self, image: &ImageId) -> Result<Vec<PathBuf>, ImageError> {
        let lower = self.layers(image)?;
        // overlayfs requires at least one lower directory.
        Ok(if lower.is_empty() {
            vec![self.inner.paths.empty_layer()]
        } else {
            lower
        })
    }

    fn create_rootfs(
        &self,
        container: &str,
        lower: Vec<PathBuf>,
        image: Option<&ImageId>,
    ) -> Result<Rootfs, ImageError> {
        check_container_id(container)?;
        let directory = self.inner.paths.containers.join(container);
        let existed = directory.exists();
        let created = create_directories(&directory).and_then(|()| match image {
            Some(image) => link_image(&directory.join(IMAGE_LINK), image),
            None => Ok(()),
        });
        if let Err(error) = created {
            if !existed {
                files::discard(&directory);
            }
            return Err(ImageError::storage("create", directory, error));
        }
        let [upper, work, merged] = DIRECTORIES.map(|name| directory.join(name));
        // If `upper` is a symlink, its target is the writable layer.
        let upper = fs::read_link(&upper).unwrap_or(upper);
        Ok(Rootfs {
            lower,
            upper,
            work,
            merged,
        })
    }

    /// Returns the size in bytes of a container's writable layer. Blocks while it walks every file.
    pub fn writable_layer_size(&self, container: &str) -> Result<u64, ImageError> {
        check_container_id(container)?;
        let upper = self.inner.paths.containers.join(container).join(UPPER);
        directory_size(&upper).map_err(|error| ImageError::storage("read", upper, error))
    }

    /// Removes the directories of a container's root filesystem and releases its image. Idempotent. Blocks while the
    /// writable layer is deleted.
    ///
    /// # Errors
    /// Fails if the filesystem is still mounted, the ID is not a valid directory name or a disk operation fails.
    pub fn remove_rootfs(&self, container: &str) -> Result<(), ImageError> {
        check_container_id(container)?;
        let directory = self.inner.paths.containers.join(container);
        let [upper, work, merged] = DIRECTORIES.map(|name| directory.join(name));
        // Remove the mount point first. That fails while the file system is still mounted, and then nothing is deleted.
        match fs::remove_dir(&merged) {
            Err(error)
                if matches!(
                    error.kind(),
                    io::ErrorKind::ResourceBusy | io::ErrorKind::DirectoryNotEmpty
                ) =>
            {
                return Err(ImageError::StillMounted(container.into()));
            }
            outcome => ignore_not_found(outcome).map_err(|error| ImageError::storage("remove", &merged, error))?,
        }
        for tree in [&upper, &work] {
            shoal_fs::remove_tree(tree).map_err(|error| ImageError::storage("remove", tree, error))?;
        }
        files::remove_file(&directory.join(IMAGE_LINK))?;
        let images = self.inner.uses.lock().get(container).cloned().unwrap_or_default();
        images
            .iter()
            .try_for_each(|image| files::remove_file(&directory.join(mount_link(image))))?;
        self.inner.uses.lock().remove(container);
        // The directory stays if other modules still have files in it.
        match fs::remove_dir(&directory) {
            Err(error) if error.kind() == io::ErrorKind::DirectoryNotEmpty => Ok(()),
            outcome => ignore_not_found(outcome).map_err(|error| ImageError::storage("remove", &directory, error)),
        }
    }
}

/// Returns the images that the symlinks in a container's directory record. Skips whatever cannot be read.
fn linked_images(directory: &Path) -> BTreeSet<ImageId> {
    let Ok(entries) = fs::read_dir(directory) else {
        return BTreeSet::new();
    };
    entries
        .filter_map(Result::ok)
        .filter(|entry| entry.file_name().as_encoded_bytes().starts_with(IMAGE_LINK.as_bytes()))
        .filter_map(|link| read_image_link(&link.path()))
        .collect()
}

fn read_image_link(link: &Path) -> Option<ImageId> {
    let target = fs::read_link(link).ok()?;
    target.to_str()?.parse().ok()
}

/// Returns the name of the symlink that records a mounted image.
fn mount_link(image: &ImageId) -> String {
    format!("{IMAGE_LINK}-{}", image.0.hex())
}

fn create_directories(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
    for name in DIRECTORIES {
        let path = directory.join(name);
        match DirBuilder::new().mode(0o700).create(&path) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
    }
    // A mount with overlayfs's `volatile` option leaves this marker, which would make the next mount fail.
    shoal_fs::remove_tree(&directory.join("work/work/incompat"))?;
    // The mount's root takes its owner and mode from `upper`. Like Docker, ignore a layer's `./` entry: it often has the
    // mode 0700 of a temporary directory, which would lock out every user but root.
    let upper = directory.join(UPPER);
    if is_new_layer(&upper)? {
        chown(&upper, Some(0), Some(0))?;
        fs::set_permissions(&upper, fs::Permissions::from_mode(0o755))?;
    }
    Ok(())
}

/// Returns whether a writable layer is still as it was created, here or by the module that has linked to it: empty, with
/// mode 0700. In any other layer, the container may have changed the owner or the mode of `/`.
fn is_new_layer(upper: &Path) -> io::Result<bool> {
    let is_private = fs::metadata(upper)?.permissions().mode() & 0o777 == 0o700;
    Ok(is_private && fs::read_dir(upper)?.next().is_none())
}

fn link_image(link: &Path, image: &ImageId) -> io::Result<()> {
    match symlink(image.as_str(), link) {
        // Keep a link that is already right. Replacing it is not atomic, and a crash in between would leave the image
        // unprotected from pruning.
        Err(_) if fs::read_link(link).is_ok_and(|target| target == Path::new(image.as_str())) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            fs::remove_file(link)?;
            symlink(image.as_str(), link)
        }
        outcome => outcome,
    }
}

fn ignore_not_found(outcome: io::Result<()>) -> io::Result<()> {
    match outcome {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        outcome => outcome,
    }
}

fn check_container_id(id: &str) -> Result<(), ImageError> {
    let is_valid = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_' | b'.');
    if id.is_empty() || id.len() > 128 || id.starts_with('.') || !id.bytes().all(is_valid) {
        return Err(ImageError::ContainerId(id.chars().take(160).collect()));
    }
    Ok(())
}

const UPPER: &str = "upper";
const DIRECTORIES: [&str; 3] = [UPPER, "work", "merged"];
const IMAGE_LINK: &str = "image";
