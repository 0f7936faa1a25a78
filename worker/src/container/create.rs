//! Making a container: folders, volumes, files, record, and then the keeper. What fails leaves nothing.

use std::fs;
use std::net::Ipv4Addr;
use std::path::Path;

use shoal_image::{ImageId, ImageRecord};
use shoal_proto::model::{Mount, MountKind};

use super::etc_files::{check_values, hosts, hosts_of_host, resolv_conf, with_gateway};
use super::files::lay_out;
use super::mounts::{MountContext, anonymous_name, mounts};
use super::plan::{ContainerPlan, PlanInput, addresses, container_id, plan};
use super::record::Folder;
use super::store::Inner;
use super::{ContainerError, ContainerLife};
use crate::events::now;
use crate::executor::Creation;

impl Inner {
    /// Makes a task's container, not started. One that was made before a crash is the result.
    pub(super) fn create(&self, creation: Creation) -> Result<(), ContainerError> {
        let id = container_id(creation.task.id);
        if self.registry.get(&id).is_some_and(|view| matches!(view.life, ContainerLife::Created { .. })) {
            return Ok(());
        }
        let fresh = self.missing_volumes(&creation);
        // A leftover of an attempt whose outcome nobody knows.
        let outcome = self.delete_kept(&id).and_then(|()| self.make(&id, &creation));
        if outcome.is_err()
            && let Err(error) = self.clean_up(&id, &fresh)
        {
            tracing::warn!(container = %id, error = &error as &dyn std::error::Error, "a container that was not made left files");
        }
        outcome
    }

    /// Anonymous volumes that the task is to have and has not yet: one that starts again has what is in its own. One with
    /// options is there already, and has nothing in itself.
    fn missing_volumes(&self, creation: &Creation) -> Vec<String> {
        let of_image = self.images.inspect(&creation.image).map(|image| image.config.volumes).unwrap_or_default();
        let is_anonymous =
            |mount: &&Mount| matches!(&mount.kind, MountKind::Volume { source, .. } if source.is_empty());
        let own = creation.task.spec.container.mounts.iter().filter(is_anonymous).map(|mount| mount.target.clone());
        let names = own.chain(of_image).map(|target| anonymous_name(creation.task.id, &target));
        names.filter(|name| self.volumes.inspect(name).map_or(true, |volume| !volume.options.is_empty())).collect()
    }

    fn clean_up(&self, id: &str, volumes: &[String]) -> Result<(), ContainerError> {
        self.volumes.release(id);
        self.delete_kept(id)?;
        self.discard(id)?;
        volumes.iter().try_for_each(|name| Ok(self.volumes.remove(name)?))
    }

    pub(super) fn make(&self, id: &str, creation: &Creation) -> Result<(), ContainerError> {
        let image = self.images.inspect(&creation.image)?;
        let folder = self.roots.folder(id);
        let mut planned = self.plan(id, creation, &image, &folder)?;
        planned.spec.resources.block_devices = self.block_volumes(&planned.record);
        self.write_etc_files(creation, &folder, &planned)?;
        lay_out(&folder.payloads(), &creation.files)?;
        folder.save_record(&planned.record)?;
        let created = self.keeper.create(&planned.spec)?;
        let pid = i32::try_from(created.pid).unwrap_or_default();
        self.registry.insert(planned.record, ContainerLife::Created { pid });
        if creation.personal.is_none() {
            // After that: who hears of it looks for it. A person's was told of when it was noted.
            self.publish(id, "create", Default::default());
        }
        Ok(())
    }

    pub(super) fn plan(
        &self,
        id: &str,
        creation: &Creation,
        image: &ImageRecord,
        folder: &Folder,
    ) -> Result<ContainerPlan, ContainerError> {
        let image_id: &ImageId = &image.id;
        let layers = self.images.layers(image_id)?;
        let context = MountContext { task: creation.task.id, volumes: &self.volumes, layers: &layers };
        let mounts = mounts(&creation.task.spec.container, &image.config.volumes, context)?;
        let mut rootfs = self.images.prepare_rootfs(id, image_id)?;
        rootfs.lower.push(self.mountpoints.clone());
        plan(PlanInput {
            id,
            task: &creation.task,
            image,
            rootfs,
            mounts,
            files: &creation.files,
            endpoint: creation.endpoint.as_ref(),
            folder,
            defaults: &self.defaults,
            created_at: self.registry.get(id).map_or_else(now, |view| view.record.created_at),
            personal: creation.personal.as_ref(),
        })
    }

    fn write_etc_files(
        &self,
        creation: &Creation,
        folder: &Folder,
        planned: &ContainerPlan,
    ) -> Result<(), ContainerError> {
        fs::create_dir_all(&folder.mounted).map_err(|error| ContainerError::file("create", &folder.mounted, error))?;
        let spec = &creation.task.spec.container;
        let shares_host = creation.endpoint.is_none();
        let name = &planned.record.hostname;
        let names = match &planned.spec.domainname {
            Some(domain) => format!("{name}.{domain} {name}"),
            None => name.clone(),
        };
        check_values(&names, &spec.hosts, &spec.dns)?;
        let hosts = if shares_host {
            hosts_of_host(
                &read_host(Path::new("/etc/hosts"))?,
                &with_gateway(&spec.hosts, Some(Ipv4Addr::LOCALHOST.into())),
            )
        } else {
            let gateway = creation.endpoint.as_ref().and_then(|endpoint| endpoint.host);
            hosts(&names, &addresses(creation.endpoint.as_ref()), &with_gateway(&spec.hosts, gateway))
        };
        let resolvers = resolv_conf(&read_host(Path::new("/etc/resolv.conf"))?, &spec.dns, shares_host);
        for (file, text) in [("hosts", hosts), ("hostname", format!("{name}\n")), ("resolv.conf", resolvers)] {
            let path = folder.mounted.join(file);
            fs::write(&path, text).map_err(|error| ContainerError::file("write", path, error))?;
        }
        Ok(())
    }
}

/// A file of the host; empty when there is none.
fn read_host(path: &Path) -> Result<String, ContainerError> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(ContainerError::file("read", path, error)),
    }
}
