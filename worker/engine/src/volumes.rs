//! Mounts and releases the file systems of a container's volumes.
//!
//! A volume with driver options has a file system of its own, such as an NFS share. It is mounted before the container's
//! process is created, because an unreachable server can block the mount, and released when the container exits.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{major, minor};
use shoal_proto::model::MountKind;
use shoal_runtime::spec::BlockDevice;
use shoal_volume::{DriverOptions, MountSpec, VolumeError, VolumeRequest};

use crate::engine::Inner;
use crate::memory_files::unmount_files;
use crate::mounts::{anonymous_name, check, volume_name};
use crate::stored::StoredSpec;
use crate::{ContainerError, ContainerRecord, ContainerSpec, Engine, MountPoint};

impl Engine {
    /// Whether a container that has not exited mounts anything below `directory`.
    #[must_use]
    pub fn uses_directory(&self, directory: &Path) -> bool {
        let mut unfinished = self.inner.index.all().into_iter().filter(|view| !view.state.is_finished());
        unfinished.any(|view| view.record.mounts.iter().any(|mount| mount.source.starts_with(directory)))
    }

    /// Mounts the file systems of the container's volumes. They stay mounted until the container exits, is removed or
    /// fails to start.
    pub(crate) async fn mount_volumes(&self, id: &str, stored: &Arc<StoredSpec>) -> Result<(), ContainerError> {
        if !stored.spec.mounts.iter().any(|mount| matches!(mount.kind, MountKind::Volume { .. })) {
            return Ok(());
        }
        let (id, stored) = (id.to_owned(), Arc::clone(stored));
        let requests = self.blocking(move |inner| inner.volumes_to_mount(&id, &stored)).await?;
        let volumes: Vec<String> = requests.iter().map(|request| request.volume.clone()).collect();
        for request in requests {
            if let Err(error) = self.inner.volumes.mount(request).await {
                self.blocking(move |inner| inner.remove_unmounted_volumes(&volumes)).await?;
                return Err(error.into());
            }
        }
        Ok(())
    }
}

impl Inner {
    /// Creates the volumes that have driver options, in the spec or from their creation, and returns their mounts.
    fn volumes_to_mount(&self, id: &str, stored: &StoredSpec) -> Result<Vec<MountSpec>, ContainerError> {
        check(&stored.spec.mounts)?;
        let layers = self.images.layers(&self.images.inspect(&stored.image_id)?.id)?;
        let mut requests = Vec::new();
        for mount in &stored.spec.mounts {
            let MountKind::Volume { source, options } = &mount.kind else { continue };
            let volume = volume_name(stored.key, &mount.target, source);
            let wanted = DriverOptions::new(options.driver_options.clone())?;
            if wanted.is_empty() && self.volumes.inspect(&volume).map_or(true, |known| known.options.is_empty()) {
                continue;
            }
            let (labels, anonymous) = (&options.labels, source.is_empty());
            self.volumes.ensure(VolumeRequest { name: &volume, labels, options: &wanted, anonymous, content: None })?;
            let copies = !options.no_copy && options.subpath.is_none();
            let content = copies.then(|| (layers.clone(), mount.target.clone()));
            requests.push(MountSpec { volume, container: id.to_owned(), content });
        }
        Ok(requests)
    }

    /// Removes the anonymous volumes among `volumes` after a failed mount. They hold no local data, and nothing else
    /// would remove them.
    fn remove_unmounted_volumes(&self, volumes: &[String]) -> Result<(), ContainerError> {
        let anonymous = |name: &&String| self.volumes.inspect(name).is_ok_and(|volume| volume.anonymous);
        volumes.iter().filter(anonymous).try_for_each(|name| Ok(self.volumes.remove(name)?))
    }

    pub(crate) fn remove_anonymous_volumes(&self, record: &ContainerRecord) -> Result<(), ContainerError> {
        for mount in &record.mounts {
            let name = mount.name.as_ref().filter(|name| **name == anonymous_name(record.key, &mount.target));
            match name.map_or(Ok(()), |name| self.volumes.remove(name)) {
                Err(error @ VolumeError::Unreadable { .. }) => tracing::warn!("keeping an anonymous volume: {error}"),
                removed => removed?,
            }
        }
        Ok(())
    }

    /// Releases the volumes and in-memory files of a container that has exited.
    pub(crate) fn release_mounts(&self, id: &str) {
        self.volumes.release(id);
        if let Err(error) = unmount_files(&self.roots.dir(id).memory_files()) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(container = %id, error, "failed to unmount secrets; they stay until the container is removed");
        }
    }

    /// Tells the volume store which volumes the adopted containers use.
    pub(crate) fn adopt_volumes(&self) -> Result<(), ContainerError> {
        let live = self.index.all().into_iter().filter(|view| view.state.has_process());
        let used = live.flat_map(|view| {
            let volumes: Vec<String> = view.record.mounts.iter().filter_map(|mount| mount.name.clone()).collect();
            volumes.into_iter().map(move |volume| (volume, view.record.id.clone()))
        });
        Ok(self.volumes.adopt(used)?)
    }
}

/// The block devices that the container may open. Any other device that it bind-mounts stays closed, as in Docker.
pub(crate) fn block_devices(spec: &ContainerSpec, record: &ContainerRecord) -> Vec<BlockDevice> {
    let device = |mount: &MountPoint| {
        let number = mount.source.metadata().ok().filter(|found| found.file_type().is_block_device())?.rdev();
        Some(BlockDevice { major: major(number), minor: minor(number), writable: mount.writable })
    };
    record.mounts.iter().filter(|mount| spec.block_devices.contains(&mount.source)).filter_map(device).collect()
}
