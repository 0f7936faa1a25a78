//! Mounts and releases the file systems of a container's volumes, and publishes the events of volumes.
//!
//! A volume with driver options or a plugin has a file system of its own, such as an NFS share. It is mounted before the
//! container's process is created and without its lock, because an unreachable server or plugin can block the mount. It
//! is released when the container exits.

use std::collections::BTreeMap;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{major, minor};
use shoal_proto::model::{Mount, MountKind};
use shoal_runtime::spec::BlockDevice;
use shoal_volume::{ANONYMOUS_LABEL, DriverOptions, MountSpec, VolumeError, VolumeRequest, Volumes};

use crate::engine::Inner;
use crate::events::{LocalEvent, LocalEventKind, now};
use crate::limits::HUNG_VOLUME_WAIT;
use crate::memory_files::unmount_files;
use crate::mounts::{anonymous_name, checked_mounts, names_plugin, volume_name};
use crate::stored::StoredSpec;
use crate::{ContainerError, ContainerRecord, ContainerSpec, ContainerView, Engine, MountPoint};

/// Keeps the file systems of a container's volumes mounted for the daemon's own use.
#[derive(Debug)]
pub(crate) struct VolumeHold {
    volumes: Volumes,
    /// Takes the place of a container's ID in the volume store.
    user: String,
}

impl Drop for VolumeHold {
    fn drop(&mut self) {
        self.volumes.release(&self.user);
    }
}

impl Engine {
    /// Whether a container that has not exited mounts anything below `directory`.
    #[must_use]
    pub fn uses_directory(&self, directory: &Path) -> bool {
        let mut unfinished = self.inner.index.all().into_iter().filter(|view| !view.state.is_finished());
        unfinished.any(|view| view.record.mounts.iter().any(|mount| mount.source.starts_with(directory)))
    }

    /// Creates the volumes that name a plugin, and records those that a plugin already has. Returns the anonymous ones
    /// that it created.
    pub(crate) async fn create_plugin_volumes(&self, stored: &StoredSpec) -> Result<Vec<String>, ContainerError> {
        let mut created = Vec::new();
        if !has_volumes(&stored.spec) {
            return Ok(created);
        }
        // Checking a bind source can block.
        let copy = stored.clone();
        for mount in self.blocking(move |inner| inner.mounts_of(&copy)).await? {
            match self.create_plugin_volume(stored, &mount).await {
                Ok(anonymous) => created.extend(anonymous),
                Err(error) => {
                    self.discard_plugin_volumes(created).await;
                    return Err(error.into());
                }
            }
        }
        Ok(created)
    }

    async fn create_plugin_volume(&self, stored: &StoredSpec, mount: &Mount) -> Result<Option<String>, VolumeError> {
        let MountKind::Volume { source, options } = &mount.kind else { return Ok(None) };
        let (volumes, name) = (&self.inner.volumes, volume_name(stored.key, &mount.target, source));
        let is_known = volumes.plugin_volume(&name)?.is_some();
        let driver = match options.driver.as_str() {
            "" if !is_known && !source.is_empty() => volumes.find_plugin(&name).await?,
            driver => names_plugin(options).then(|| driver.to_owned()),
        };
        let Some(driver) = driver else { return Ok(None) };
        let mut labels = options.labels.clone();
        if source.is_empty() {
            labels.entry(ANONYMOUS_LABEL.to_owned()).or_default();
        }
        volumes.create_in_plugin(&name, &driver, &labels, &options.driver_options).await?;
        Ok((source.is_empty() && !is_known).then_some(name))
    }

    /// Removes the new anonymous volumes of a container that could not be created.
    pub(crate) async fn discard_plugin_volumes(&self, names: Vec<String>) {
        for name in names {
            let discard = move |inner: &Inner| {
                inner.volumes.discard_plugin_volume(&name);
                Ok(())
            };
            let _shutting_down = self.blocking(discard).await;
        }
    }

    /// Call this after SIGKILL. If the container does not exit, a plugin's volume that hangs is cut off to let it.
    pub(crate) fn abort_hung_volumes(&self, id: &str) {
        let (Some(view), Ok(mut state)) = (self.inner.index.get(id), self.watch(id)) else { return };
        if view.state.is_running() && view.record.mounts.iter().any(|mount| !mount.driver.is_empty()) {
            let volumes = self.inner.volumes.clone();
            tokio::spawn(async move {
                let exit = state.wait_for(|state| *state != view.state);
                let is_stuck = tokio::time::timeout(HUNG_VOLUME_WAIT, exit).await.is_err();
                if is_stuck {
                    volumes.abort_hung_mounts(&view.record.id).await;
                }
            });
        }
    }

    /// Mounts the file systems of the container's volumes. They stay mounted until the container exits, is removed or
    /// fails to start.
    pub(crate) async fn mount_volumes(&self, id: &str, stored: &Arc<StoredSpec>) -> Result<(), ContainerError> {
        if !has_volumes(&stored.spec) {
            return Ok(());
        }
        let mounts = stored.spec.mounts.iter().chain(&stored.spec.inherited_mounts);
        let own: Vec<String> = mounts.map(|mount| anonymous_name(stored.key, &mount.target)).collect();
        let (id, stored) = (id.to_owned(), Arc::clone(stored));
        let requests = self.blocking(move |inner| inner.volumes_to_mount(&id, &stored)).await?;
        let volumes = requests.iter().map(|request| request.volume.clone());
        let anonymous: Vec<String> = volumes.filter(|name| own.contains(name)).collect();
        for request in requests {
            if let Err(error) = self.inner.volumes.mount(request).await {
                // The local ones hold no data, and nothing else would remove them.
                self.blocking(move |inner| anonymous.iter().try_for_each(|name| Ok(inner.volumes.remove(name)?)))
                    .await?;
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Mounts the file systems of the container's volumes until the result is dropped, whether or not it is running.
    pub(crate) async fn hold_volumes(&self, record: &Arc<ContainerRecord>) -> Result<VolumeHold, ContainerError> {
        let user = format!("{}/{:016x}", record.id, rand::random::<u64>());
        let has_process = self.has_process(&record.id);
        let (hold, record) =
            (VolumeHold { volumes: self.inner.volumes.clone(), user: user.clone() }, Arc::clone(record));
        let requests = self.blocking(move |inner| {
            let mut requests = Vec::new();
            for name in record.mounts.iter().filter_map(MountPoint::volume) {
                if inner.has_file_system(name)? {
                    requests.push(MountSpec {
                        volume: name.to_owned(),
                        container: user.clone(),
                        ..MountSpec::default()
                    });
                }
            }
            // The spec also says which volumes to populate. That must happen before a file is copied into them.
            let stored = inner.index.stored(&record.id).filter(|_| !requests.is_empty() && !has_process);
            stored.map_or(Ok(requests), |stored| inner.volumes_to_mount(&user, &stored))
        });
        for request in requests.await? {
            self.inner.volumes.mount(request).await?;
        }
        Ok(hold)
    }
}

impl Inner {
    fn mounts_of(&self, stored: &StoredSpec) -> Result<Vec<Mount>, ContainerError> {
        checked_mounts(&stored.spec, &self.images.inspect(&stored.image_id)?.config.volumes)
    }

    /// Creates the local volumes that have driver options, in the spec or from their creation. Returns their mounts, and
    /// those of the plugins' volumes.
    fn volumes_to_mount(&self, id: &str, stored: &StoredSpec) -> Result<Vec<MountSpec>, ContainerError> {
        let mounts = self.mounts_of(stored)?;
        let layers = self.images.layers(&self.images.inspect(&stored.image_id)?.id)?;
        let mut requests = Vec::new();
        for mount in &mounts {
            let MountKind::Volume { source, options } = &mount.kind else { continue };
            let volume = volume_name(stored.key, &mount.target, source);
            if options.driver == "local" || self.volumes.plugin_volume(&volume)?.is_none() {
                if names_plugin(options) {
                    return Err(VolumeError::NotFound(volume).into());
                }
                let wanted = &DriverOptions::new(options.driver_options.clone())?;
                if wanted.is_empty() && !self.has_file_system(&volume)? {
                    continue;
                }
                let (name, labels, anonymous) = (&volume, &options.labels, source.is_empty());
                self.volumes.ensure(VolumeRequest { name, labels, options: wanted, anonymous, content: None })?;
            }
            let content = (!options.no_copy).then(|| (layers.clone(), mount.target.clone()));
            requests.push(MountSpec { volume, container: id.to_owned(), content, subpath: options.subpath.clone() });
        }
        Ok(requests)
    }

    fn has_file_system(&self, volume: &str) -> Result<bool, VolumeError> {
        match self.volumes.inspect(volume) {
            Err(VolumeError::NotFound(_)) => Ok(self.volumes.plugin_volume(volume)?.is_some()),
            local => Ok(!local?.options.is_empty()),
        }
    }

    /// Splits the source of a volume mount into the volume's data directory and the subpath, which may be empty.
    pub(crate) fn volume_source(&self, name: &str, source: &Path) -> Result<(PathBuf, PathBuf), ContainerError> {
        let data = match self.volumes.plugin_link_of(name, source) {
            Some(link) => link.to_owned(),
            None => self.volumes.inspect(name)?.mountpoint,
        };
        // A source with a subpath has had its symlinks resolved.
        let subpath = source.strip_prefix(&data).ok().or_else(|| source.strip_prefix(data.canonicalize().ok()?).ok());
        let subpath = subpath.ok_or_else(|| VolumeError::Subpath(source.display().to_string()))?;
        Ok((data, subpath.to_owned()))
    }

    /// Removes the container's anonymous volumes, except those that another container also mounts.
    pub(crate) fn remove_anonymous_volumes(&self, record: &ContainerRecord) -> Result<(), ContainerError> {
        let is_shared = |name: &str| {
            let mounts_it = |other: &ContainerView| other.record.mounts.iter().any(|it| it.volume() == Some(name));
            self.index.all().iter().any(|other| other.record.id != record.id && mounts_it(other))
        };
        for mount in &record.mounts {
            let name = mount.volume().filter(|name| *name == anonymous_name(record.key, &mount.target));
            let Some(name) = name.filter(|name| !is_shared(name)) else { continue };
            self.volumes.discard_plugin_volume(name);
            match self.volumes.remove(name) {
                Err(error @ (VolumeError::Unreadable { .. } | VolumeError::ContainsMount { .. })) => {
                    tracing::warn!("keeping an anonymous volume: {error}");
                }
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Releases the volumes and in-memory files of a container that has exited.
    pub(crate) fn release_mounts(&self, id: &str) {
        self.volumes.release(id);
        if let Some(view) = self.index.get(id).filter(|view| view.state.has_process()) {
            for mount in &view.record.mounts {
                let Some(name) = mount.volume() else { continue };
                self.events.publish(volume_event(name, &mount.driver, "unmount", [("container", id)]));
            }
        }
        if let Err(error) = unmount_files(&self.roots.dir(id).memory_files()) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(container = %id, error, "failed to unmount secrets; they stay until the container is removed");
        }
    }

    /// Tells the volume store which volumes the adopted containers use.
    pub(crate) fn adopt_volumes(&self) -> Result<(), ContainerError> {
        let live = self.index.all().into_iter().filter(|view| view.state.has_process());
        let used = live.flat_map(|view| {
            let volumes = view.record.mounts.iter().filter_map(MountPoint::volume);
            let volumes: Vec<String> = volumes.map(str::to_owned).collect();
            volumes.into_iter().map(move |volume| (volume, view.record.id.clone()))
        });
        Ok(self.volumes.adopt(used)?)
    }

    /// Publishes an event whenever a volume is created or removed from now on.
    pub(crate) fn publish_volume_changes(&self) {
        let events = self.events.clone();
        self.volumes.set_listener(move |name, driver, action| events.publish(volume_event(name, driver, action, [])));
    }

    /// Publishes the events of the volumes of a new process.
    pub(crate) fn publish_volume_mounts(&self, record: &ContainerRecord) {
        for mount in &record.mounts {
            let Some(name) = mount.volume() else { continue };
            let attributes = [
                ("container", record.id.as_str()),
                ("destination", &mount.target),
                ("read/write", if mount.writable { "true" } else { "false" }),
                ("propagation", &mount.propagation),
            ];
            self.events.publish(volume_event(name, &mount.driver, "mount", attributes));
        }
    }
}

/// Whether the container may have a volume other than the plain local ones of its image.
fn has_volumes(spec: &ContainerSpec) -> bool {
    let mut mounts = spec.mounts.iter().chain(&spec.inherited_mounts);
    !spec.volume_driver.is_empty() || mounts.any(|mount| matches!(mount.kind, MountKind::Volume { .. }))
}

/// An empty `driver` means the local one.
fn volume_event<const N: usize>(name: &str, driver: &str, action: &str, attributes: [(&str, &str); N]) -> LocalEvent {
    let attributes = attributes.into_iter().chain([("driver", if driver.is_empty() { "local" } else { driver })]);
    let attributes: BTreeMap<_, _> = attributes.map(|(key, value)| (key.to_owned(), value.to_owned())).collect();
    LocalEvent { time: now(), kind: LocalEventKind::Volume, action: action.to_owned(), id: name.to_owned(), attributes }
}

/// The block devices that the container may open. Any other device that it bind-mounts stays closed, as in Docker.
pub(crate) fn block_devices(spec: &ContainerSpec, record: &ContainerRecord) -> Vec<BlockDevice> {
    let device = |mount: &MountPoint| {
        let number = mount.source.metadata().ok().filter(|found| found.file_type().is_block_device())?.rdev();
        Some(BlockDevice { major: major(number), minor: minor(number), writable: mount.writable })
    };
    record.mounts.iter().filter(|mount| spec.block_devices.contains(&mount.source)).filter_map(device).collect()
}
