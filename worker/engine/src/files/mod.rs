//! A container's files: `cp` in both directions, `diff`, `export` and `commit`, whether it is running or not. It owns
//! the open views of containers' files, at most one for each container.
//!
//! `view` opens the container's root, `access` coordinates that with the lifecycle, and `stream` connects the blocking
//! archive code to the client. Every path is resolved by [`shoal_image::archive::Root`], so a container that changes its
//! files during a copy cannot redirect it to the host.

mod access;
mod commit;
mod copy;
mod path;
mod remapped;
mod stream;
mod view;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};

use shoal_image::ImageStore;
use tokio::sync::Semaphore;

use self::access::Registration;
pub use self::commit::CommitOptions;
pub use self::copy::{CopyOptions, PathStat};
pub use self::stream::ArchiveStream;
use self::view::ViewOpener;
use crate::base::Base;
use crate::containers::Containers;
use crate::fences::Fences;
use crate::limits::COPY_THREADS;
use crate::pause::Freezer;
use crate::rootfs::RootFilesystems;
use crate::volumes::Mounts;

/// Access to the files of all containers.
#[derive(Debug)]
pub struct Files {
    /// The open views, by container ID.
    views: Mutex<HashMap<String, Registration>>,
    /// Bounds the concurrent requests, because each blocks a thread.
    permits: Arc<Semaphore>,
    opener: ViewOpener,
    containers: Arc<Containers>,
    fences: Arc<Fences>,
    images: ImageStore,
    rootfs: Arc<RootFilesystems>,
    mounts: Arc<Mounts>,
    freezer: Arc<Freezer>,
}

impl Files {
    pub(crate) fn new(base: &Base, mounts: Arc<Mounts>, freezer: Arc<Freezer>) -> Self {
        Self {
            views: Mutex::default(),
            permits: Arc::new(Semaphore::new(COPY_THREADS)),
            opener: ViewOpener::new(base, mounts.clone()),
            containers: base.containers.clone(),
            fences: base.fences.clone(),
            images: base.images.clone(),
            rootfs: base.rootfs.clone(),
            mounts,
            freezer,
        }
    }
}
