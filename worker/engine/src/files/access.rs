//! Coordinates access to a container's files with its lifecycle.
//!
//! An open [`View`] keeps the container's overlay mounted, and overlayfs does not allow a second mount of the same
//! upper directory. Concurrent requests therefore share one view, and a start or removal first closes it. The
//! container's lock is held only while a view is opened or closed, so a slow client never delays a stop.
//!
//! Each request holds an [`Access`]. Together they own the [`SharedView`], so the last request to end unmounts it.
//! [`Files`] keeps only a [`Registration`], with which it can share the view, cancel its requests or wait for them.

use std::collections::HashMap;
use std::io;
use std::sync::{Arc, MutexGuard, PoisonError, Weak};

use shoal_image::archive::{ArchiveError, Root};
use shoal_runtime::spec::IdMappings;
use tokio::runtime::Handle;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, watch};
use tokio::time::timeout;

use super::Files;
use super::view::{Scope, View};
use crate::limits::COPY_WAIT;
use crate::threads::unbounded;
use crate::volumes::VolumeHold;
use crate::{ContainerError, ContainerRecord, ContainerView};

const CANCELLED: &str = "the request was cancelled because the container is being started or removed";

/// The entry of an open view in [`Files`]. It does not keep the view open.
#[derive(Debug, Clone)]
pub(super) struct Registration {
    shared: Weak<SharedView>,
    /// Sending true cancels the requests that use the view. The channel closes when the view has been unmounted.
    cancel: watch::Sender<bool>,
}

impl Registration {
    fn is_mounted(&self) -> bool {
        !self.cancel.is_closed()
    }

    /// Waits until the last request has ended and the view is unmounted.
    async fn unmounted(&self) {
        self.cancel.closed().await;
    }

    fn cancel_requests(&self) {
        self.cancel.send_replace(true);
    }

    /// Returns the view, unless it is being unmounted or does not cover `scope`.
    fn share(&self, scope: Scope) -> Option<Arc<SharedView>> {
        self.shared.upgrade().filter(|shared| shared.view.covers(scope))
    }
}

#[derive(Debug)]
struct SharedView {
    view: View,
    /// Declared after the view, so that it is dropped, and closes the channel, only when the view has been unmounted.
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
    /// Counts the request against the limit on threads that copy files.
    _thread: OwnedSemaphorePermit,
}

impl Files {
    pub(super) async fn open_files(self: &Arc<Self>, reference: &str, scope: Scope) -> Result<Access, ContainerError> {
        let record = self.containers.inspect(reference)?.record;
        let thread = Arc::clone(&self.permits).acquire_owned().await;
        let thread = thread.map_err(|_| ContainerError::Stopped)?;
        let volumes = match scope {
            Scope::WithMounts => Some(self.mounts.hold_volumes(&record).await?),
            Scope::RootOnly => None,
        };
        let shared = self.share_or_open_view(&record.id, scope).await?;
        Ok(Access {
            record,
            shared,
            _volumes: volumes,
            runtime: Handle::current(),
            _thread: thread,
        })
    }

    async fn share_or_open_view(self: &Arc<Self>, id: &str, scope: Scope) -> Result<Arc<SharedView>, ContainerError> {
        loop {
            let lock = self.fences.lock_unfenced(id).await?;
            let container = self.containers.inspect(id)?;
            let mut states = self.containers.watch(id)?;

            if let Some(registration) = self.find(id).filter(Registration::is_mounted) {
                if let Some(shared) = registration.share(scope) {
                    return Ok(shared);
                }
                // This request needs a new view, which cannot be mounted until the old one is gone.
                drop(lock);
                registration.unmounted().await;
                continue;
            }

            let initial_state = container.state.clone();
            if let Some(shared) = self.open_view(container, scope, lock).await? {
                return Ok(shared);
            }

            // The process has just exited. Try again when the recorded state shows that.
            let state_change = states.wait_for(|state| *state != initial_state);
            let has_timed_out = timeout(COPY_WAIT, state_change).await.is_err();
            if has_timed_out {
                return Err(ContainerError::Conflict(format!(
                    "container {id} is exiting: try again when it has stopped"
                )));
            }
        }
    }

    /// Opens and registers a view on a blocking thread, and then releases the container's `lock`. Returns `None` if the
    /// container's process has exited but its state does not say so yet.
    async fn open_view(
        self: &Arc<Self>,
        container: ContainerView,
        scope: Scope,
        lock: OwnedMutexGuard<()>,
    ) -> Result<Option<Arc<SharedView>>, ContainerError> {
        let this = Arc::clone(self);
        unbounded(move || {
            // The thread keeps the lock, because it continues if this future is dropped.
            let _lock = lock;
            let view = this.opener.open(&container, scope)?;
            Ok(view.map(|view| this.register(&container.record.id, view)))
        })
        .await
    }

    /// Waits for the requests that use the container's files, and cancels those that take too long. The caller must
    /// hold the container's lock.
    pub(crate) async fn close_files(&self, id: &str) -> Result<(), ContainerError> {
        let Some(registration) = self.find(id) else {
            return Ok(());
        };
        if timeout(COPY_WAIT, registration.unmounted()).await.is_err() {
            registration.cancel_requests();
            timeout(COPY_WAIT, registration.unmounted()).await.map_err(|_| {
                let remedy = "check that the file servers of its volumes are responding";
                ContainerError::Conflict(format!(
                    "the files of container {id} are in use by another request: {remedy}"
                ))
            })?;
        }
        self.registrations().remove(id);
        Ok(())
    }

    fn registrations(&self) -> MutexGuard<'_, HashMap<String, Registration>> {
        self.views.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn find(&self, id: &str) -> Option<Registration> {
        self.registrations().get(id).cloned()
    }

    fn register(&self, id: &str, view: View) -> Arc<SharedView> {
        let (cancel, cancelled) = watch::channel(false);
        let shared = Arc::new(SharedView { view, cancelled });
        self.registrations().insert(
            id.to_owned(),
            Registration {
                shared: Arc::downgrade(&shared),
                cancel,
            },
        );
        shared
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
        if *self.shared.cancelled.borrow() {
            Err(io::Error::other(CANCELLED))
        } else {
            Ok(())
        }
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
        if self.check_cancelled().is_err() {
            return ContainerError::Conflict(CANCELLED.to_owned());
        }
        match error {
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
