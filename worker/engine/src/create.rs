//! Creates and deletes containers: directories, volumes, `/etc` files, the record and the process in the keeper.
//!
//! Creating the process is a step of its own, because it is repeated for every run. The process then waits in its
//! namespaces until the container is started.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::sync::Arc;
use std::{fs, io};

use shoal_image::Reference;
use shoal_proto::model::{ContainerKey, Id, Mount, MountKind, container_id};
use shoal_runtime::client::KeeperError;
use shoal_runtime::failure::Failure;

use crate::engine::{Inner, host_name, runtime_id};
use crate::environment::apply_defaults;
use crate::etc_files::{check_values, hosts, hosts_of_host, own_addresses, own_names, resolv_conf, with_gateway};
use crate::events::now;
use crate::links::Link;
use crate::memory_files::{mount_files, unmount_files};
use crate::mounts::{MountContext, anonymous_name, image_volumes, mounts};
use crate::plan::{ContainerPlan, HostResources, PlanInput, limit_rootfs, plan};
use crate::stored::{SPEC_FILE, StoredSpec};
use crate::user_namespace::host_owner;
use crate::{ContainerDefaults, ContainerError, ContainerSpec, Engine, Owner, RunState, Sandbox};

impl Engine {
    /// Creates a container without starting it, and returns its ID. A failure leaves no container behind.
    ///
    /// If the spec has an owner, the process is created immediately, and repeating the call has no effect. Otherwise the
    /// spec is stored, and the process and the network endpoint are created on the first attach or start.
    pub async fn create(&self, mut spec: ContainerSpec) -> Result<String, ContainerError> {
        spec.check()?;
        self.inherit_mounts(&mut spec)?;
        self.pin_namespaces(&mut spec)?;
        spec.networks.iter().try_for_each(|attachment| self.inner.networks.check(attachment))?;
        let key = spec.owner.unwrap_or_else(|| ContainerKey::from_random(rand::random()));
        let id = container_id(key);
        self.inner.unreadable.check_id(&id)?;
        let stored = StoredSpec::new(key, self.resolve_image(&spec)?, spec);
        self.check_log_driver(&stored.spec).await?;
        let new_volumes = self.create_plugin_volumes(&stored).await?;
        let created = self.create_resolved(id, stored).await;
        if created.is_err() {
            self.discard_plugin_volumes(new_volumes).await;
        }
        created
    }

    async fn create_resolved(&self, id: String, stored: StoredSpec) -> Result<String, ContainerError> {
        if stored.spec.owner.is_none() {
            return self.blocking(move |inner| inner.register(&id, stored).map(|()| id)).await;
        }
        self.check_not_shutting_down()?;
        let stored = Arc::new(stored);
        // Before the permit is taken, so that an unreachable file server delays no other container.
        self.mount_volumes(&id, &stored).await?;
        let _lock = self.lock(&id).await;
        self.close_files(&id).await?;
        let _permit = self.inner.start_permits.acquire().await;
        self.blocking(move |inner| inner.create_owned(&id, &stored).map(|()| id)).await
    }

    fn resolve_image(&self, spec: &ContainerSpec) -> Result<String, ContainerError> {
        if let Some(id) = &spec.image_id {
            return Ok(id.clone());
        }
        let (images, name) = (&self.inner.images, &spec.image);
        let named = Reference::parse(name).ok().and_then(|reference| images.resolve_local(&reference));
        Ok(named.map_or_else(|| images.inspect(name), Ok)?.id.to_string())
    }

    /// Creates the endpoint and the process from the stored spec, unless the process exists. Requires the lock.
    pub(crate) async fn prepare(&self, id: &str) -> Result<(), ContainerError> {
        let view = self.inspect(id)?;
        if view.state.has_process() {
            return Ok(());
        }
        self.inner.moves.check_unfenced(id)?;
        let stored = self.inner.index.stored(id).ok_or_else(|| ContainerError::NotRunning(id.to_owned()))?;
        self.close_files(id).await?;
        // The supervisor may not have handled the previous exit yet.
        self.release_endpoint(id).await?;
        let created = async {
            let sandbox = self.open_sandbox(id, &stored.spec).await?;
            let links = self.open_links(id, &stored.spec, sandbox.as_ref()).await?;
            let _permit = self.inner.start_permits.acquire().await;
            self.blocking(move |inner| {
                let id = &view.record.id;
                inner.create_process(id, &stored, sandbox.as_ref(), &links).or_else(|error| {
                    inner.delete_process(id)?;
                    inner.roots.dir(id).save(&view)?;
                    Err(error)
                })
            })
            .await
        };
        let created = created.await;
        if created.is_err() {
            self.release_endpoint(id).await?;
        }
        created
    }
}

impl Inner {
    /// Validates the spec by planning the container, then stores the record and the spec.
    pub(crate) fn register(&self, id: &str, stored: StoredSpec) -> Result<(), ContainerError> {
        let (dir, name) = (self.roots.dir(id), stored.spec.name.clone());
        self.unreadable.check_name(&name)?;
        let _reservation = self.index.reserve_name(&name, id)?;
        let placeholder = stored.spec.has_endpoint().then(Sandbox::default);
        let planned = self.plan(id, &stored, placeholder.as_ref(), HostResources::default());
        let saved = planned.and_then(|ContainerPlan { mut record, .. }| {
            (record.owner, record.network.namespace) = (Owner::User { prepared: false }, None);
            dir.save_record(&record)?;
            stored.save(&dir.file(SPEC_FILE))?;
            Ok(record)
        });
        let record = saved.or_else(|error| self.delete_files(id).and(Err(error)))?;
        self.index.insert(record, RunState::Created { pid: 0 }, Some(stored));
        self.publish(id, "create", BTreeMap::new());
        Ok(())
    }

    fn create_owned(&self, id: &str, stored: &StoredSpec) -> Result<(), ContainerError> {
        if self.index.get(id).is_some_and(|view| matches!(view.state, RunState::Created { .. })) {
            return Ok(());
        }
        let new_volumes = self.new_anonymous_volumes(stored);
        let created = self.index.reserve_name(&stored.spec.name, id).and_then(|_reservation| {
            self.create_process(id, stored, stored.spec.sandbox.as_ref(), &[])?;
            self.publish(id, "create", BTreeMap::new());
            Ok(())
        });
        if created.is_err()
            && let Err(error) = self.roll_back(id, &new_volumes)
        {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(container = %id, error, "failed to clean up after a failed container creation");
        }
        created
    }

    /// The anonymous volumes that hold no data from an earlier run: those that do not exist yet, and those with driver
    /// options, whose data is stored elsewhere.
    fn new_anonymous_volumes(&self, stored: &StoredSpec) -> Vec<String> {
        let of_image = self.images.inspect(&stored.image_id).map(|image| image.config.volumes).unwrap_or_default();
        let is_anonymous =
            |mount: &&Mount| matches!(&mount.kind, MountKind::Volume { source, .. } if source.is_empty());
        let of_spec = stored.spec.mounts.iter().filter(is_anonymous).map(|mount| mount.target.clone());
        let names = of_spec.chain(image_volumes(&of_image)).map(|target| anonymous_name(stored.key, &target));
        let holds_no_data = |name: &String| match self.volumes.inspect(name) {
            Ok(volume) => !volume.options.is_empty(),
            Err(error) => matches!(error, shoal_volume::VolumeError::NotFound(_)),
        };
        names.filter(holds_no_data).collect()
    }

    fn roll_back(&self, id: &str, volumes: &[String]) -> Result<(), ContainerError> {
        self.volumes.release(id);
        self.delete_process(id)?;
        self.delete_files(id)?;
        volumes.iter().try_for_each(|name| Ok(self.volumes.remove(name)?))
    }

    fn create_process(
        &self,
        id: &str,
        stored: &StoredSpec,
        sandbox: Option<&Sandbox>,
        links: &[Link],
    ) -> Result<(), ContainerError> {
        // The keeper may still know the previous run, or an attempt that a crash interrupted.
        self.delete_process(id)?;
        self.health.remove(id);
        let dir = self.roots.dir(id);
        let mut planned = self.plan(id, stored, sandbox, self.host_resources(&stored.spec)?)?;
        planned.spec.resources.block_devices = crate::volumes::block_devices(&stored.spec, &planned.record);
        write_etc_files(&dir.exec, &stored.spec, sandbox, &planned.record.hostname, &self.defaults)?;
        for link in links {
            self.edit_hosts(id, |_, _| false, &link.hosts_entry())?;
            apply_defaults(
                &mut planned.spec.process.env,
                link.variables(&stored.spec.name),
                &planned.record.config.env,
            );
        }
        mount_files(&dir.memory_files(), &stored.spec.files, planned.record.options.id_mappings.as_ref())?;
        dir.save_record(&planned.record)?;
        let pid = i32::try_from(self.keeper.create(&planned.spec)?.pid).unwrap_or_default();
        self.index.insert(planned.record.clone(), RunState::Created { pid }, None);
        self.publish_volume_mounts(&planned.record);
        self.hold_new_sockets(&planned.record);
        self.update_links_to(&planned.record);
        for warning in planned.warnings {
            tracing::warn!(container = planned.record.name, "{warning}");
        }
        Ok(())
    }

    /// Creates the volumes and the root file system's directories, and plans the container.
    fn plan(
        &self,
        id: &str,
        stored: &StoredSpec,
        sandbox: Option<&Sandbox>,
        host: HostResources,
    ) -> Result<ContainerPlan, ContainerError> {
        let image = &self.images.inspect(&stored.image_id)?;
        let layers = self.images.layers(&image.id)?;
        let context = MountContext { key: stored.key, volumes: &self.volumes, layers: &layers };
        let mut mounts = mounts(&stored.spec, &image.config.volumes, context)?;
        self.map_volume_ids(&stored.spec, &mut mounts)?;
        let mut rootfs = self.images.prepare_rootfs(id, &image.id)?;
        limit_rootfs(&rootfs, &stored.spec.storage_opt)?;
        mounts.extend(self.image_mounts(id, &stored.spec)?);
        rootfs.lower.push(self.mountpoints.clone());
        let created_at = self.index.get(id).map_or_else(now, |view| view.record.created_at);
        let (dir, defaults, host_name) = (&self.roots.dir(id), &self.defaults, &host_name());
        plan(PlanInput { id, stored, image, rootfs, mounts, sandbox, host, dir, defaults, host_name, created_at })
    }

    /// Kills the container's process, if it has one, and removes it from the keeper.
    pub(crate) fn delete_process(&self, id: &str) -> Result<(), ContainerError> {
        match self.keeper.delete(&runtime_id(id)?) {
            Ok(()) | Err(KeeperError::Rejected(Failure::NotFound { .. })) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Deletes the container's root file system and directories.
    pub(crate) fn delete_files(&self, id: &str) -> Result<(), ContainerError> {
        let dir = self.roots.dir(id);
        dir.mark_removed()?;
        self.images.remove_rootfs(id)?;
        unmount_files(&dir.memory_files())?;
        for path in [dir.exec, dir.data] {
            shoal_fs::remove_tree(&path).map_err(|error| ContainerError::file("remove", path, error))?;
        }
        Ok(())
    }
}

pub(crate) fn write_etc_files(
    directory: &Path,
    spec: &ContainerSpec,
    sandbox: Option<&Sandbox>,
    hostname: &str,
    defaults: &ContainerDefaults,
) -> Result<(), ContainerError> {
    fs::create_dir_all(directory).map_err(|error| ContainerError::file("create", directory, error))?;
    let names = own_names(hostname, spec.domainname.as_deref());
    check_values(&names, &spec.extra_hosts, &spec.dns)?;
    let gateway = sandbox.map_or(Some(Ipv4Addr::LOCALHOST.into()), |sandbox| sandbox.host_gateway);
    let gateways =
        if defaults.host_gateway_ips.is_empty() { gateway.as_slice() } else { &defaults.host_gateway_ips[..] };
    let extra = with_gateway(&spec.extra_hosts, gateways);
    let hosts = match sandbox {
        Some(sandbox) => hosts(&names, &own_addresses(&sandbox.interfaces, spec.owner.is_some()), &extra),
        None => hosts_of_host(&read_host_file("/etc/hosts")?, &extra),
    };
    let resolvers = resolv_conf(&read_host_file("/etc/resolv.conf")?, &spec.dns, &defaults.dns, sandbox.is_none());
    let (uid, gid) = host_owner(defaults.id_mappings_of(spec), 0, 0)?;
    for (file, text) in [("hosts", hosts), ("hostname", format!("{hostname}\n")), ("resolv.conf", resolvers)] {
        let path = directory.join(file);
        // Every user in the container must be able to read the file, whatever the daemon's umask is.
        let written =
            fs::write(&path, text).and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(0o644)));
        let written = written.and_then(|()| chown(&path, Some(uid), Some(gid)));
        written.map_err(|error| ContainerError::file("write", path, error))?;
    }
    Ok(())
}

/// A missing file reads as empty.
fn read_host_file(path: &str) -> Result<String, ContainerError> {
    match fs::read(path) {
        Ok(bytes) => Ok(String::from_utf8_lossy(&bytes).into_owned()),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        Err(error) => Err(ContainerError::file("read", path, error)),
    }
}
