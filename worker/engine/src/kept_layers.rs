//! Keeps writable layers beyond the life of their containers, so that an owner (a client that supervises its
//! containers, such as the agent) can pass a layer from one container to the next.
//!
//! `worker/kept-layers/NAME/upper` is the layer. The file `user` beside it names the layer's last container and the
//! image of that container. A container's own `upper` is a symlink to the layer. The layer never moves, so neither a
//! failed creation, a removal nor a crash can lose it. The owner decides which layers it still needs.
//!
//! Invariant: only the last container has the link, because overlayfs must not mount a directory twice. An earlier one
//! keeps its log, and shows the files of its image.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use shoal_fs::{Durability, state_file};
use shoal_proto::model::{ContainerKey, container_id};

use crate::ContainerError;
use crate::base::Base;
use crate::containers::Containers;
use crate::files::Files;
use crate::rootfs::ASIDE_SUFFIX;
use crate::stored::StoredSpec;
use crate::threads::Threads;
use crate::volumes::Mounts;

const UPPER: &str = "upper";
const USER_FILE: &str = "user";

/// The layer that a container asks for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptLayer {
    /// A file name.
    pub name: String,
    pub earlier_files: EarlierFiles,
}

/// What happens to the files that another container has left in a layer. A container that is created again always
/// keeps its own, unless its image has changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EarlierFiles {
    /// Keep them if both have the same image. The other container's anonymous volumes are taken over too.
    Inherit,
    Discard,
}

/// The last container of a layer.
#[derive(Debug, PartialEq, Eq)]
struct LayerUser {
    key: ContainerKey,
    image_id: String,
}

/// The kept layers of this host.
#[derive(Debug)]
pub struct KeptLayers {
    directory: PathBuf,
    /// Held while a layer changes its user or is set aside.
    changing: Mutex<()>,
    containers: Arc<Containers>,
    threads: Threads,
    mounts: Arc<Mounts>,
    files: Arc<Files>,
}

impl KeptLayers {
    pub(crate) fn new(base: &Base, mounts: Arc<Mounts>, files: Arc<Files>) -> Self {
        Self {
            directory: base.roots.data.join("worker/kept-layers"),
            changing: Mutex::default(),
            containers: base.containers.clone(),
            threads: base.threads.clone(),
            mounts,
            files,
        }
    }

    /// Links a container that is about to be created to its layer, if it asks for one. Can be repeated after a crash.
    pub(crate) async fn attach(self: &Arc<Self>, stored: &Arc<StoredSpec>) -> Result<(), ContainerError> {
        let Some(wanted) = stored.spec.kept_layer.clone() else {
            return Ok(());
        };
        let layer = self.directory.join(&wanted.name);
        let previous = self.threads.run(&layer, |layer| read_user(layer)).await?;
        let predecessor = previous
            .as_ref()
            .filter(|user| user.key != stored.key)
            .map(|user| container_id(user.key));
        // The lock keeps the predecessor from starting until it has lost its link.
        let mut _predecessor_lock = None;
        if let Some(id) = &predecessor {
            _predecessor_lock = Some(self.containers.lock(id).await);
            if self.containers.has_process(id) || self.containers.unreadable().live().contains(id) {
                return Err(ContainerError::Conflict(format!(
                    "container {id} still uses the files: stop it first"
                )));
            }
            self.files.close_files(id).await?;
        }
        let stored = Arc::clone(stored);
        self.threads
            .run(self, move |this| {
                this.change_user(&layer, previous, &stored, wanted.earlier_files)
            })
            .await
    }

    /// Moves the link from the previous container to this one, and keeps or discards the files in the layer.
    fn change_user(
        &self,
        layer: &Path,
        previous: Option<LayerUser>,
        stored: &StoredSpec,
        earlier_files: EarlierFiles,
    ) -> Result<(), ContainerError> {
        let user = LayerUser {
            key: stored.key,
            image_id: stored.image_id.clone(),
        };
        let changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let mut discarded = None;
        if let Some(previous) = previous.filter(|previous| *previous != user) {
            remove_link(&self.link_of(previous.key))?;
            if earlier_files == EarlierFiles::Inherit && previous.image_id == user.image_id {
                self.mounts.take_over_anonymous_volumes(previous.key, stored)?;
            } else {
                discarded = set_aside(layer)?;
            }
        }
        save_user(layer, &user).map_err(|error| ContainerError::file("create", layer, error))?;
        let link = self.link_of(user.key);
        create_link(&link, &layer.join(UPPER)).map_err(|error| ContainerError::file("create", &link, error))?;
        drop(changing);
        if let Some(path) = discarded {
            delete(&path);
        }
        Ok(())
    }

    /// Deletes the layers to which no container links, except those for whose name `is_needed` is true.
    pub async fn remove_unused(
        self: &Arc<Self>,
        is_needed: impl Fn(&str) -> bool + Send + 'static,
    ) -> Result<(), ContainerError> {
        self.threads
            .run(self, move |this| this.remove_unused_now(&is_needed))
            .await
    }

    fn remove_unused_now(&self, is_needed: &dyn Fn(&str) -> bool) -> Result<(), ContainerError> {
        let entries = match fs::read_dir(&self.directory) {
            Ok(entries) => entries,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
            Err(error) => return Err(ContainerError::file("list", &self.directory, error)),
        };
        for entry in entries.flatten() {
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            match self.set_aside_if_unused(&name, is_needed) {
                Ok(Some(aside)) => delete(&aside),
                Ok(None) => {}
                Err(error) => tracing::warn!(error = shoal_fs::chain(&error), "keeping a writable layer"),
            }
        }
        Ok(())
    }

    /// Returns the path that the caller must delete, or `None` if the layer is kept.
    fn set_aside_if_unused(
        &self,
        name: &str,
        is_needed: &dyn Fn(&str) -> bool,
    ) -> Result<Option<PathBuf>, ContainerError> {
        let layer = self.directory.join(name);
        if name.ends_with(ASIDE_SUFFIX) {
            return Ok(Some(layer));
        }
        let _changing = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let is_linked = read_user(&layer)?.is_some_and(|user| self.link_of(user.key).is_symlink());
        if is_linked || is_needed(name) {
            Ok(None)
        } else {
            set_aside(&layer)
        }
    }

    fn link_of(&self, key: ContainerKey) -> PathBuf {
        self.containers.dir(&container_id(key)).file(UPPER)
    }
}

fn read_user(layer: &Path) -> Result<Option<LayerUser>, ContainerError> {
    let path = layer.join(USER_FILE);
    let text = match fs::read_to_string(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        read => read.map_err(|error| ContainerError::file("read", &path, error))?,
    };
    match parse_user(&text) {
        Some(user) => Ok(Some(user)),
        None => {
            let reason = "it names no container and image: delete it to keep the layer's files for the next container";
            Err(ContainerError::file("parse", &path, io::Error::other(reason)))
        }
    }
}

/// Parses the `user` file, which has the form `CONTAINER_KEY IMAGE_ID`.
fn parse_user(text: &str) -> Option<LayerUser> {
    let (key, image_id) = text.trim_end().split_once(' ')?;
    Some(LayerUser {
        key: key.parse().ok()?,
        image_id: image_id.to_owned(),
    })
}

/// Writes the `user` file, and creates the layer if it is missing.
fn save_user(layer: &Path, user: &LayerUser) -> io::Result<()> {
    let is_new = !layer.exists();
    // The image store recognizes a new layer by this mode, and then opens it to all users.
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(layer.join(UPPER))?;
    let line = format!("{} {}\n", user.key, user.image_id);
    state_file::replace(&layer.join(USER_FILE), line.as_bytes(), Durability::Synced)?;
    if is_new { shoal_fs::sync_parent(layer) } else { Ok(()) }
}

fn create_link(link: &Path, upper: &Path) -> io::Result<()> {
    if link.is_symlink() {
        return Ok(());
    }
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(link.parent().unwrap_or(link))?;
    // If the link was removed earlier, a request such as `cp` may have created an empty directory in its place.
    shoal_fs::remove_tree(link)?;
    symlink(upper, link)
}

/// Syncs the removal, so that a power failure does not leave two links.
fn remove_link(link: &Path) -> Result<(), ContainerError> {
    if !link.is_symlink() {
        return Ok(());
    }
    let removed = fs::remove_file(link).and_then(|()| shoal_fs::sync_parent(link));
    removed.map_err(|error| ContainerError::file("remove", link, error))
}

/// Renames a layer, so that no container gets what an interrupted deletion leaves. Returns `None` if it is gone.
fn set_aside(layer: &Path) -> Result<Option<PathBuf>, ContainerError> {
    let aside = layer.with_file_name(format!("{:016x}{ASIDE_SUFFIX}", rand::random::<u64>()));
    match fs::rename(layer, &aside) {
        Ok(()) => Ok(Some(aside)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(ContainerError::file("rename", layer, error)),
    }
}

/// Deletes a layer that was set aside. The next [`KeptLayers::remove_unused`] tries again after a failure.
fn delete(aside: &Path) {
    if let Err(error) = shoal_fs::remove_tree(aside) {
        tracing::warn!(path = %aside.display(), %error, "failed to delete a writable layer");
    }
}
