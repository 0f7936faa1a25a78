//! File systems that a container's volumes have of their own: mounted before it is made, since a server that is away may
//! keep whoever mounts them waiting, and given up when it ends.

use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use rustix::fs::{major, minor};
use shoal_proto::model::{ContainerSpec, MountKind, Task, TaskId};
use shoal_runtime::spec::BlockDevice;
use shoal_volume::{DriverOptions, MountWish, Wanted};

use super::mounts::{check, volume_name};
use super::plan::container_id;
use super::store::Inner;
use super::{ContainerError, ContainerLife, ContainerRecord, LocalContainers, MountPoint};
use crate::csi::VOLUMES_FOLDER;

impl LocalContainers {
    /// Mounts them for a container that is about to be made. They stay until it ends, is removed, or is
    /// [given up](Self::release_volumes).
    pub(crate) async fn mount_volumes(&self, task: &Task, image: &str) -> Result<(), ContainerError> {
        let spec = Arc::clone(&task.spec);
        if !spec.container.mounts.iter().any(|mount| matches!(mount.kind, MountKind::Volume { .. })) {
            return Ok(());
        }
        let (id, image) = (task.id, image.to_owned());
        let wishes = self.blocking(move |inner| inner.volumes_to_mount(id, &spec.container, &image)).await?;
        let volumes: Vec<String> = wishes.iter().map(|wish| wish.volume.clone()).collect();
        for wish in wishes {
            if let Err(error) = self.inner.volumes.mount(wish).await {
                self.blocking(move |inner| inner.remove_anonymous(&volumes)).await?;
                return Err(error.into());
            }
        }
        Ok(())
    }

    /// Whether a container that has not ended has something of this folder.
    pub(crate) fn mount_below(&self, folder: &Path) -> bool {
        let mut standing = self.inner.registry.all().into_iter().filter(|view| !view.life.is_over());
        standing.any(|view| view.record.mounts.iter().any(|mount| mount.source.starts_with(folder)))
    }

    /// The container is not made after all.
    pub(crate) fn release_volumes(&self, id: &str) {
        self.inner.volumes.release(id);
    }
}

impl Inner {
    /// The cluster volumes of a container that are devices. What a spec binds by itself stays closed, as in Docker.
    pub(super) fn block_volumes(&self, record: &ContainerRecord) -> Vec<BlockDevice> {
        let root = self.roots.exec.join(VOLUMES_FOLDER);
        let is_below = |path: &Path| path.ancestors().nth(2) == Some(&root);
        let device = |mount: &MountPoint| {
            let number = mount.source.metadata().ok().filter(|found| found.file_type().is_block_device())?.rdev();
            Some(BlockDevice { major: major(number), minor: minor(number), writable: mount.writable })
        };
        record.mounts.iter().filter(|mount| is_below(&mount.source)).filter_map(device).collect()
    }

    /// Volumes that have options, here or in the spec; they are there then.
    fn volumes_to_mount(
        &self,
        task: TaskId,
        spec: &ContainerSpec,
        image: &str,
    ) -> Result<Vec<MountWish>, ContainerError> {
        check(&spec.mounts)?;
        let layers = self.images.layers(&self.images.inspect(image)?.id)?;
        let mut wishes = Vec::new();
        for mount in &spec.mounts {
            let MountKind::Volume { source, options } = &mount.kind else { continue };
            let volume = volume_name(task, &mount.target, source);
            let wanted = DriverOptions::new(options.driver_options.clone())?;
            if wanted.is_empty() && self.volumes.inspect(&volume).map_or(true, |known| known.options.is_empty()) {
                continue;
            }
            let (labels, anonymous) = (&options.labels, source.is_empty());
            self.volumes.ensure(Wanted { name: &volume, labels, options: &wanted, anonymous, content: None })?;
            let copies = !options.no_copy && options.subpath.is_none();
            let content = copies.then(|| (layers.clone(), mount.target.clone()));
            wishes.push(MountWish { volume, container: container_id(task), content });
        }
        Ok(wishes)
    }

    /// Those of a container that is never made nobody would remove. They have nothing in themselves.
    fn remove_anonymous(&self, volumes: &[String]) -> Result<(), ContainerError> {
        let anonymous = |name: &&String| self.volumes.inspect(name).is_ok_and(|volume| volume.anonymous);
        volumes.iter().filter(anonymous).try_for_each(|name| Ok(self.volumes.remove(name)?))
    }

    /// Takes over the volumes of containers that lived on without a daemon.
    pub(super) fn adopt_volumes(&self) -> Result<(), ContainerError> {
        let stands = |life: &ContainerLife| match life {
            ContainerLife::Created { pid } => *pid != 0,
            life => life.is_running(),
        };
        let standing = self.registry.all().into_iter().filter(|view| stands(&view.life));
        let used = standing.flat_map(|view| {
            let volumes: Vec<String> = view.record.mounts.iter().filter_map(|mount| mount.name.clone()).collect();
            volumes.into_iter().map(move |volume| (volume, view.record.id.clone()))
        });
        Ok(self.volumes.adopt(used)?)
    }
}
