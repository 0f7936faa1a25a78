//! The temporary directories of one step, and the layer that its upper directory becomes.

use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_image::archive::{Root, Upper};
use shoal_image::{LayerChain, TempDir};
use shoal_spawn::spawn_blocking_in;
use tokio_util::task::TaskTracker;

use super::job::Job;
use crate::error::BuildError;

/// A directory on the store's file system. It is removed in the background when the last reference is dropped.
pub(super) struct Workspace {
    path: PathBuf,
    /// `None` only after `drop` has handed it to a background task.
    directory: Option<TempDir>,
    tasks: TaskTracker,
}

/// The directory whose content becomes the step's layer.
pub(super) const UPPER: &str = "upper";

impl Workspace {
    pub(super) fn new(job: &Job) -> Result<Arc<Self>, BuildError> {
        let directory = job.resources.images.temp_dir()?;
        Ok(Arc::new(Self {
            path: directory.path().to_owned(),
            directory: Some(directory),
            tasks: job.resources.tasks.clone(),
        }))
    }

    /// Creates a subdirectory with mode 0755, whatever the umask, because an overlay's root gets the mode of its upper
    /// directory.
    pub(super) fn create(&self, name: &str) -> Result<PathBuf, BuildError> {
        let path = self.path.join(name);
        let created = fs::create_dir(&path).and_then(|()| fs::set_permissions(&path, Permissions::from_mode(0o755)));
        created.map_err(BuildError::io(format!("create {}", path.display())))?;
        Ok(path)
    }

    /// Mounts the layers with a new upper directory called `name`. Returns the mount's root and the path of that
    /// directory. The mount ends when the root is dropped.
    pub(super) fn mount(&self, layers: &[PathBuf], name: &str) -> Result<(Root, PathBuf), BuildError> {
        let directory = self.create(name)?;
        let work = self.create(&format!("{name}.work"))?;
        let upper = Upper {
            directory: &directory,
            work: &work,
            is_scratch: true,
        };
        Ok((Root::overlay(layers, Some(upper)).map_err(mount_failed)?, directory))
    }

    /// Adds [`UPPER`], which must be unmounted, to the chain. An empty directory adds no layer.
    pub(super) async fn commit(&self, job: &Job, chain: &LayerChain) -> Result<LayerChain, BuildError> {
        let upper = self.path.join(UPPER);
        let mut entries = fs::read_dir(&upper).map_err(BuildError::io("read the step's layer"))?;
        let is_empty = entries.next().is_none();
        drop(entries);
        if is_empty {
            return Ok(chain.clone());
        }
        job.client
            .unless_cancelled(async { Ok(job.resources.images.commit_upper(chain, upper).await?) })
            .await
    }
}

impl Drop for Workspace {
    fn drop(&mut self) {
        let directory = self.directory.take();
        spawn_blocking_in(&self.tasks, move || drop(directory));
    }
}

pub(super) fn mount_read_only(chain: &LayerChain) -> Result<Root, BuildError> {
    Root::overlay(&chain.lower_dirs(), None).map_err(mount_failed)
}

fn mount_failed(error: io::Error) -> BuildError {
    BuildError::io("mount the stage's layers")(error)
}
