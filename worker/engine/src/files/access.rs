//! Coordinates access to a container's files with its lifecycle.
//!
//! An open [`View`] keeps the container's overlay mounted, and overlayfs does not allow a second mount of the same
//! upper directory. Concurrent requests therefore share one view, and a start or removal first closes it. The
//! container's lock is held only while a view is opened or closed, so a slow client never delays a stop.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

use shoal_image::archive::{ArchiveError, Root};
use shoal_runtime::spec::IdMappings;
use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, watch};
use tokio::time::timeout;

use super::view::{Scope, View};
use crate::limits::{COPY_THREADS, COPY_WAIT};
use crate::threads::unbounded;
use crate::volumes::VolumeHold;
use crate::{ContainerError, ContainerRecord, Engine};

/// The views of all containers.
#[derive(Debug)]
pub(crate) struct OpenFiles {
    by_container: Mutex<HashMap<String, Registration>>,
    threads: Arc<Semaphore>,
}

#[derive(Debug, Clone)]
struct Registration {
    shared: Weak<SharedView>,
    /// True cancels the requests. The channel closes when the view has been unmounted.
    cancel: watch::Sender<bool>,
}

#[derive(Debug)]
struct SharedView {
    view: View,
    /// Declared after the view, so that it is dropped after it.
    cancelled: watch::Receiver<bool>,
}

/// One request's use of a view. Dropping it may block, because unmounting syncs the disk.
#[derive(Debug)]
pub(super) struct Access {
    pub(super) record: Arc<ContainerRecord>,
    shared: Arc<SharedView>,
    /// Declared after the view, because a plugin may detach the storage when its volume is released.
    _volumes: Option<VolumeHold>,
    runtime: Handle,
    _thread: OwnedSemaphorePermit,
}

impl Default for OpenFiles {
    fn default() -> Self {
        Self { by_container: Mutex::default(), threads: Arc::new(Semaphore::new(COPY_THREADS)) }
    }
}

impl OpenFiles {
    fn registrations(&self) -> MutexGuard<'_, HashMap<String, Registration>> {
        self.by_container.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, id: &str) -> Option<Registration> {
        self.registrations().get(id).cloned()
    }

    fn register(&self, id: &str, view: View) -> Arc<SharedView> {
        let (cancel, cancelled) = watch::channel(false);
        let shared = Arc::new(SharedView { view, cancelled });
        self.registrations().insert(id.to_owned(), Registration { shared: Arc::downgrade(&shared), cancel });
        shared
    }
}

impl Engine {
    pub(super) async fn open_files(&self, reference: &str, scope: Scope) -> Result<Access, ContainerError> {
        let record = self.inspect(reference)?.record;
        let thread = Arc::clone(&self.inner.open_files.threads).acquire_owned().await;
        let thread = thread.map_err(|_| ContainerError::Stopped)?;
        let volumes = match scope {
            Scope::WithMounts => Some(self.hold_volumes(&record).await?),
            Scope::RootOnly => None,
        };
        loop {
            if let Some(shared) = self.try_open_view(&record.id, scope).await? {
                return Ok(Access { record, shared, _volumes: volumes, runtime: Handle::current(), _thread: thread });
            }
        }
    }

    /// Returns `None` after it had to wait for another view to close, or for the container's exit to be recorded.
    async fn try_open_view(&self, id: &str, scope: Scope) -> Result<Option<Arc<SharedView>>, ContainerError> {
        let lock = self.lock_unfenced(id).await?;
        let (container, mut state) = (self.inspect(id)?, self.watch(id)?);
        if let Some(open) = self.inner.open_files.find(id).filter(|open| !open.cancel.is_closed()) {
            let shared = open.shared.upgrade().filter(|shared| shared.view.covers(scope));
            drop(lock);
            if shared.is_none() {
                open.cancel.closed().await;
            }
            return Ok(shared);
        }
        let (inner, before) = (Arc::clone(&self.inner), container.state.clone());
        let opened = unbounded(move || {
            // The thread keeps the lock, because it continues if this future is dropped.
            let _lock = lock;
            let view = View::open(&inner, &container, scope)?;
            Ok(view.map(|view| inner.open_files.register(&container.record.id, view)))
        });
        let opened = opened.await?;
        if opened.is_none() && timeout(COPY_WAIT, state.wait_for(|state| *state != before)).await.is_err() {
            return Err(ContainerError::Conflict(format!("container {id} is exiting: try again when it has stopped")));
        }
        Ok(opened)
    }

    /// Waits for the requests that use the container's files, and cancels those that take too long. Requires the lock.
    pub(crate) async fn close_files(&self, id: &str) -> Result<(), ContainerError> {
        let Some(open) = self.inner.open_files.find(id) else { return Ok(()) };
        if timeout(COPY_WAIT, open.cancel.closed()).await.is_err() {
            open.cancel.send_replace(true);
            timeout(COPY_WAIT, open.cancel.closed()).await.map_err(|_| {
                let remedy = "check that the file servers of its volumes are responding";
                ContainerError::Conflict(format!("the files of container {id} are in use by another request: {remedy}"))
            })?;
        }
        self.inner.open_files.registrations().remove(id);
        Ok(())
    }
}

impl Access {
    /// The root file system without any mounts. Requires [`Scope::RootOnly`].
    pub(super) fn root(&self) -> &Root {
        &self.shared.view.root
    }

    /// The files as the container sees them. Requires [`Scope::WithMounts`].
    pub(super) fn tree(&self) -> &Root {
        self.shared.view.with_mounts.as_ref().unwrap_or(self.root())
    }

    /// Set if [`Self::tree`] shows the host's IDs instead of the container's.
    pub(super) fn mappings(&self) -> Option<&IdMappings> {
        self.shared.view.mappings.as_ref()
    }

    /// Fails if the request has been cancelled.
    pub(super) fn check_cancelled(&self) -> io::Result<()> {
        if *self.shared.cancelled.borrow() { Err(io::Error::other(CANCELLED)) } else { Ok(()) }
    }

    /// Blocks until `future` completes or the request is cancelled.
    pub(super) fn wait<T>(&self, future: impl Future<Output = T>) -> io::Result<T> {
        let mut cancelled = self.shared.cancelled.clone();
        self.runtime.block_on(async {
            tokio::select! {
                biased;
                _ = cancelled.wait_for(|cancelled| *cancelled) => Err(io::Error::other(CANCELLED)),
                value = future => Ok(value),
            }
        })
    }

    pub(super) fn archive_error(&self, error: ArchiveError) -> ContainerError {
        match error {
            _ if self.check_cancelled().is_err() => ContainerError::Conflict(CANCELLED.to_owned()),
            ArchiveError::File { path, source } if source.kind() != io::ErrorKind::ReadOnlyFilesystem => {
                ContainerError::file("copy", path, source)
            }
            ArchiveError::Write(source) => {
                ContainerError::file("send the files of container", &self.record.name, source)
            }
            error => ContainerError::InvalidRequest(shoal_fs::chain(&error)),
        }
    }
}

const CANCELLED: &str = "the request was cancelled because the container is being started or removed";
