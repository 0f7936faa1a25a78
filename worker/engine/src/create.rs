//! Creates containers: directories, volumes, `/etc` files, the record and the process in the keeper. The record is
//! written before the keeper learns of the container, and a failure leaves no container behind.
//!
//! Creating the process is a step of its own, because it is repeated for every run. The process then waits in its
//! namespaces until the container is started.
//!
//! A container with an owner (see [`ContainerSpec::owner`]) gets its process at once. A standalone container is only
//! registered, and gets its process from [`Creator::prepare`]. Until then its state is `Created` with PID 0.
//!
//! The *keeper* is the separate process that runs the containers. A *sandbox* is a container's network namespace with
//! its interfaces. A *permit* from the start gate limits how many processes are created or started at a time.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_fs::Durability;
use shoal_network::{ContainerRef, HostNetworks};
use shoal_proto::model::{ContainerKey, Id, container_id};
use shoal_runtime::client::Keeper;
use shoal_volume::Volumes;

use crate::base::Base;
use crate::containers::Containers;
use crate::docker_files::{show_id_in_mountinfo, write_metadata};
use crate::environment::apply_defaults;
use crate::fences::Fences;
use crate::files::Files;
use crate::gate::StartGate;
use crate::health::HealthChecks;
use crate::held::HeldSockets;
use crate::image_subpath::check_image_subpath;
use crate::keeper::delete_process;
use crate::kept_layers::KeptLayers;
use crate::logs::Shippers;
use crate::memory_files::mount_files;
use crate::networking::{Link, Networking, endpoints, write_etc_files};
use crate::plan::{ContainerPlan, HostResources};
use crate::planner::Planner;
use crate::postgres::SharedIpc;
use crate::recent_starts::RecentStarts;
use crate::record::ContainerDir;
use crate::rootfs::RootFilesystems;
use crate::stored::StoredSpec;
use crate::subsystems::Subsystems;
use crate::threads::Threads;
use crate::volumes::{Mounts, block_devices};
use crate::{
    ContainerDefaults, ContainerError, ContainerRecord, ContainerSpec, ContainerView, Owner, RunState, Sandbox,
};

/// Where a container without an owner comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    Request,
    /// A move from another host. The new container is about to receive the only copy of the data, so its files are
    /// always synced.
    Move,
}

#[derive(Debug)]
pub(crate) struct Creator {
    containers: Arc<Containers>,
    fences: Arc<Fences>,
    keeper: Keeper,
    volumes: Volumes,
    networks: HostNetworks,
    rootfs: Arc<RootFilesystems>,
    defaults: Arc<ContainerDefaults>,
    gate: Arc<StartGate>,
    threads: Threads,
    mounts: Arc<Mounts>,
    networking: Arc<Networking>,
    sockets: Arc<HeldSockets>,
    planner: Arc<Planner>,
    files: Arc<Files>,
    kept_layers: Arc<KeptLayers>,
    health: Arc<HealthChecks>,
    shippers: Arc<Shippers>,
    recent_starts: RecentStarts,
    postgres_ipc: SharedIpc,
}

impl Creator {
    pub(crate) fn new(base: &Base, subsystems: &Subsystems) -> Self {
        Self {
            containers: base.containers.clone(),
            fences: base.fences.clone(),
            keeper: base.keeper.clone(),
            volumes: base.volumes.clone(),
            networks: base.networks.clone(),
            rootfs: base.rootfs.clone(),
            defaults: base.defaults.clone(),
            gate: base.gate.clone(),
            threads: base.threads.clone(),
            mounts: subsystems.mounts.clone(),
            networking: subsystems.networking.clone(),
            sockets: subsystems.sockets.clone(),
            planner: subsystems.planner.clone(),
            files: subsystems.files.clone(),
            kept_layers: subsystems.kept_layers.clone(),
            health: subsystems.health.clone(),
            shippers: subsystems.shippers.clone(),
            recent_starts: RecentStarts::default(),
            postgres_ipc: SharedIpc::new(base),
        }
    }

    pub(crate) async fn await_recent_start(&self, id: &str) {
        self.recent_starts.wait(&self.containers, id).await;
    }

    pub(crate) async fn create(self: &Arc<Self>, mut spec: ContainerSpec) -> Result<String, ContainerError> {
        spec.check()?;
        self.mounts.inherit_mounts(&mut spec)?;
        self.planner.pin_namespaces(&mut spec)?;
        for attachment in &spec.networks {
            self.networks.check(attachment)?;
        }
        let key = spec.owner.unwrap_or_else(|| ContainerKey::from_random(rand::random()));
        let id = container_id(key);
        self.containers.unreadable().check_id(&id)?;
        let stored = StoredSpec::new(key, self.planner.resolve_image(&spec)?, spec);
        self.shippers.check_log_driver(&stored.spec).await?;
        let new_volumes = self.mounts.create_plugin_volumes(&stored).await?;
        let created = self.create_resolved(id, stored).await;
        if created.is_err() {
            self.mounts.discard_plugin_volumes(new_volumes).await;
        }
        created
    }

    /// Registers a standalone container, or creates one that has an owner together with its process.
    async fn create_resolved(self: &Arc<Self>, id: String, stored: StoredSpec) -> Result<String, ContainerError> {
        if stored.spec.owner.is_none() {
            return self
                .threads
                .run(self, move |this| {
                    this.register(&id, stored, Origin::Request).map(|()| id)
                })
                .await;
        }
        self.gate.check_not_shutting_down()?;
        let stored = Arc::new(stored);
        // Mount the volumes before taking a start permit, so that an unreachable file server delays no other container.
        self.mounts.mount_volumes(&id, &stored).await?;
        let _lock = self.containers.lock(&id).await;
        if let Err(error) = self.attach_layer(&id, &stored).await {
            return self
                .threads
                .run(self, move |this| {
                    // An owner removes only a container that exists, so nothing else frees its directory and mounts.
                    if this.containers.get(&id).is_none() {
                        this.clean_up(&id, &[]);
                    }
                    Err(error)
                })
                .await;
        }
        let _permit = self.gate.permit().await;
        self.threads
            .run(self, move |this| this.create_owned(&id, &stored).map(|()| id))
            .await
    }

    async fn attach_layer(&self, id: &str, stored: &Arc<StoredSpec>) -> Result<(), ContainerError> {
        // A request such as `docker cp` may have the writable layer mounted, and overlayfs must not mount it twice.
        self.files.close_files(id).await?;
        self.kept_layers.attach(stored).await
    }

    /// Acquires what a start needs from other hosts: overlay addresses and the file systems of volumes. This can take
    /// long, so it is called without the container's lock.
    pub(crate) async fn acquire_remote_resources(&self, id: &str) -> Result<(), ContainerError> {
        let Some(stored) = self.containers.stored(id) else {
            return Ok(());
        };
        if self.containers.has_process(id) {
            return Ok(());
        }
        let container = ContainerRef {
            id,
            name: &stored.spec.name,
        };
        self.networks
            .allocate_addresses(container, &endpoints(&stored.spec))
            .await?;
        self.mounts.mount_volumes(id, &stored).await
    }

    /// Creates the endpoint and the process from the stored spec, unless the process exists. The caller must hold the
    /// container's lock.
    pub(crate) async fn prepare(self: &Arc<Self>, id: &str) -> Result<(), ContainerError> {
        let view = self.containers.inspect(id)?;
        if view.state.has_process() {
            return Ok(());
        }
        self.fences.check_unfenced(id)?;
        let stored = self
            .containers
            .stored(id)
            .ok_or_else(|| ContainerError::NotRunning(id.to_owned()))?;
        self.files.close_files(id).await?;
        // The previous run still has its endpoint if the supervisor has not handled its exit yet.
        self.networking.release_endpoint(id).await?;
        let created = self.create_endpoint_and_process(id, stored, view).await;
        if created.is_err() {
            self.networking.release_endpoint(id).await?;
        }
        created
    }

    /// If the process cannot be created, this saves the record and the exit status of `previous` again. The caller
    /// releases the endpoint after any failure.
    async fn create_endpoint_and_process(
        self: &Arc<Self>,
        id: &str,
        stored: Arc<StoredSpec>,
        previous: ContainerView,
    ) -> Result<(), ContainerError> {
        let sandbox = self.networking.open_sandbox(id, &stored.spec).await?;
        let links = self.networking.open_links(id, &stored.spec, sandbox.as_ref()).await?;
        let _permit = self.gate.permit().await;
        self.threads
            .run(self, move |this| {
                let id = &previous.record.id;
                let created = this.create_process(id, &stored, sandbox.as_ref(), &links);
                if created.is_err() {
                    delete_process(&this.keeper, id)?;
                    this.containers.dir(id).save(&previous)?;
                }
                created
            })
            .await
    }

    /// Validates the spec by planning the container, then stores the record and the spec.
    pub(crate) fn register(&self, id: &str, stored: StoredSpec, origin: Origin) -> Result<(), ContainerError> {
        let name = stored.spec.name.clone();
        self.containers.unreadable().check_name(&name)?;
        let _reservation = self.containers.reserve_name(&name, id)?;
        let record = match self.plan_and_save(id, &stored, origin) {
            Ok(record) => record,
            Err(error) => {
                self.rootfs.delete_files(id)?;
                return Err(error);
            }
        };
        self.containers
            .insert(record, RunState::Created { pid: 0 }, Some(stored));
        self.containers.publish(id, "create", BTreeMap::new());
        Ok(())
    }

    /// Plans a new standalone container, and writes its record and its spec. Returns the record.
    fn plan_and_save(&self, id: &str, stored: &StoredSpec, origin: Origin) -> Result<ContainerRecord, ContainerError> {
        let dir = self.containers.dir(id);
        // The network namespace is created only for a run, so an empty one stands in for it.
        let placeholder = stored.spec.has_endpoint().then(Sandbox::default);
        let ContainerPlan { mut record, .. } =
            self.planner
                .plan(id, stored, placeholder.as_ref(), HostResources::default())?;
        record.owner = Owner::User { prepared: false };
        record.network.namespace = None;
        // The files of a new `--rm` container need no sync, because a power failure removes it anyway. That does not
        // hold if it has anonymous volumes: only the record says which ones to remove with it.
        let has_anonymous_volume = record
            .mounts
            .iter()
            .any(|mount| mount.is_anonymous_volume_of(record.key));
        if origin == Origin::Request && stored.spec.auto_remove && !has_anonymous_volume {
            dir.mark_unsynced()?;
        }
        // Saving the spec syncs the directory for both files.
        dir.save_record(&record, Durability::ContentSynced)?;
        dir.save_spec(stored)?;
        Ok(record)
    }

    /// Creates a container that has an owner, with its process. Does nothing if it already waits for its start.
    fn create_owned(&self, id: &str, stored: &StoredSpec) -> Result<(), ContainerError> {
        if self
            .containers
            .get(id)
            .is_some_and(|view| matches!(view.state, RunState::Created { .. }))
        {
            return Ok(());
        }
        let new_volumes = self.mounts.new_anonymous_volumes(stored);
        let created = self
            .containers
            .reserve_name(&stored.spec.name, id)
            .and_then(|_reservation| {
                self.create_process(id, stored, stored.spec.sandbox.as_ref(), &[])?;
                self.containers.publish(id, "create", BTreeMap::new());
                Ok(())
            });
        if created.is_err() {
            self.clean_up(id, &new_volumes);
        }
        created
    }

    /// Only logs its own failure, so that the caller reports why the creation has failed.
    fn clean_up(&self, id: &str, new_volumes: &[String]) {
        if let Err(error) = self.roll_back(id, new_volumes) {
            let error = &error as &dyn std::error::Error;
            tracing::warn!(container = %id, error, "failed to clean up after a failed container creation");
        }
    }

    fn roll_back(&self, id: &str, volumes: &[String]) -> Result<(), ContainerError> {
        self.volumes.release(id);
        delete_process(&self.keeper, id)?;
        self.rootfs.delete_files(id)?;
        for name in volumes {
            self.volumes.remove(name)?;
        }
        Ok(())
    }

    /// Plans one run, writes its files and its record, and has the keeper create the waiting process.
    fn create_process(
        &self,
        id: &str,
        stored: &StoredSpec,
        sandbox: Option<&Sandbox>,
        links: &[Link],
    ) -> Result<(), ContainerError> {
        // The keeper may still know the previous run, or an attempt that a crash interrupted.
        delete_process(&self.keeper, id)?;
        self.health.remove(id);
        let dir = self.containers.dir(id);
        let host_resources = self.planner.host_resources(&stored.spec)?;
        let mut planned = self.planner.plan(id, stored, sandbox, host_resources)?;
        for mount in &planned.spec.mounts {
            check_image_subpath(mount)?;
        }
        planned.spec.resources.block_devices = block_devices(&stored.spec, &planned.record);
        self.write_run_files(id, stored, sandbox, links, &mut planned)?;
        planned.record.options.may_run_postgres = self.postgres_ipc.may_run_server(&planned.record);
        let durability = self.record_durability(id);
        dir.save_record(&planned.record, durability)?;
        write_metadata(&dir, &planned.record);
        planned.spec.rootfs.volatile =
            is_disposable(&stored.spec, &planned.record, &dir) && self.keeper.supports_volatile()?;
        // An attach also creates the process, but its client may inspect the container before it starts it.
        if stored.spec.owner.is_some() || stored.should_run {
            self.recent_starts.begin(&self.containers, id);
        }
        let turn = self.postgres_ipc.take_turn(&planned);
        let created = match &turn {
            Some(turn) => turn.create(&self.keeper, &planned)?,
            None => self.keeper.create(&planned.spec)?,
        };
        let pid = i32::try_from(created.pid).unwrap_or_default();
        self.containers
            .insert(planned.record.clone(), RunState::Created { pid }, None);
        drop(turn);
        self.mounts.publish_volume_mounts(&planned.record);
        self.sockets.hold_new_sockets(&planned.record);
        self.networking.update_links_to(&planned.record);
        for warning in planned.warnings {
            tracing::warn!(container = planned.record.name, "{warning}");
        }
        Ok(())
    }

    /// Writes the `/etc` files and mounts the in-memory files. Each `--link` adds an entry to `/etc/hosts`, and its
    /// variables to the planned process.
    fn write_run_files(
        &self,
        id: &str,
        stored: &StoredSpec,
        sandbox: Option<&Sandbox>,
        links: &[Link],
        planned: &mut ContainerPlan,
    ) -> Result<(), ContainerError> {
        let dir = self.containers.dir(id);
        write_etc_files(
            &dir.exec,
            &stored.spec,
            sandbox,
            &planned.record.hostname,
            &self.defaults,
        )?;
        show_id_in_mountinfo(id, &dir, &mut planned.spec.mounts);
        for link in links {
            // Append the link's entry, and remove none.
            self.networking.edit_hosts(id, |_, _| false, &link.hosts_entry())?;
            apply_defaults(
                &mut planned.spec.process.env,
                link.variables(&stored.spec.name),
                &planned.record.config.env,
            );
        }
        mount_files(
            &dir.memory_files(),
            &stored.spec.files,
            planned.record.options.id_mappings.as_ref(),
        )?;
        Ok(())
    }

    /// For the first run of a standalone container, the directory need not be synced. If a power failure undoes the
    /// write, the record from its creation is still there, and the stored spec says whether it was started.
    fn record_durability(&self, id: &str) -> Durability {
        let is_first_run = self
            .containers
            .get(id)
            .is_some_and(|view| view.record.owner != Owner::Client && view.state == RunState::Created { pid: 0 });
        if is_first_run {
            Durability::ContentSynced
        } else {
            Durability::Synced
        }
    }
}

/// Returns whether everything that a run writes is discarded when it ends, even after a power failure: the container is
/// auto-removed, has no writable mount except tmpfs, and its writable layer is still empty.
///
/// The overlay of such a run is mounted as volatile. Otherwise its unmount would sync the data root's whole file
/// system.
fn is_disposable(spec: &ContainerSpec, record: &ContainerRecord, dir: &ContainerDir) -> bool {
    spec.auto_remove
        && record
            .mounts
            .iter()
            .all(|mount| !mount.writable || mount.kind == "tmpfs")
        && std::fs::read_dir(dir.file("upper")).is_ok_and(|mut entries| entries.next().is_none())
}
