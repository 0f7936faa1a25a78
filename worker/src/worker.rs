//! Assembles the worker from its parts, and joins or leaves a swarm at the node's request.
//!
//! The *engine* runs containers through the *keeper*, a supervisor process that outlives the daemon. In a swarm, the
//! *core* decides what to do about the assigned tasks, and the *driver* performs its decisions.

mod shutdown;

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::sync::Arc;

use shoal_engine::events::{LocalEvent, LocalEventFeed, LocalEventKind, LocalEvents, now};
use shoal_engine::{ContainerDefaults, Engine, EngineParts, KEEPER_DIRECTORY, Supervisor, open_user_namespace};
use shoal_image::{ImageStore, StoreConfig};
use shoal_network::{HostNetworks, NetworkConfig, NetworkEvent, SwarmConfig, release_floating_addresses};
use shoal_plugin::Plugins;
use shoal_proto::model::{AssignmentSet, HealthReport, LoadReport, NodeDescription, NodeId, Repository};
use shoal_runtime::client::{Keeper, KeeperOptions};
use shoal_runtime::spec::UserNamespace;
use shoal_spawn::{boxed, spawn_blocking};
use shoal_volume::Volumes;
use shoal_worker_core::CoreConfig;
use tokio::sync::{Notify, broadcast, mpsc, oneshot, watch};
use tokio::task::JoinSet;

use crate::connection::{StepError, blocking};
use crate::csi::{ClusterVolumes, Mounter};
use crate::data_jobs::{BackupEntry, Copies, JobRunner, Restic, SwarmState};
use crate::executor::{
    ActionRunner, Driver, DriverHandle, DriverParts, StoreImages, SwarmEndpoints, TaskContainers, TaskShutdown, key_of,
};
use crate::helper_container::Helper;
use crate::history::{History, HistorySampler};
use crate::image_collection::ImageCollector;
use crate::limits::{EVENT_QUEUE_CAPACITY, HOSTNAME_INTERVAL, LOAD_QUEUE_CAPACITY, REQUEST_QUEUE_CAPACITY};
use crate::load::LoadSampler;
use crate::log_archive::LogArchive;
use crate::moves::{Mover, MoverParts, abandon_moves};
use crate::peer_images::PeerImages;
use crate::proxy::{AccessLogFiles, Processes, ProxyHandle, ProxySupervisor};
use crate::session::{Announcer, watch_disks};
use crate::state::StateFiles;
use crate::tunnel::{TUNNEL_DIRECTORY, TUNNEL_PROGRAM, TunnelSupervisor, remove_tunnels};
use crate::{SwarmSession, WorkerConfig, WorkerError, WorkerEvent};

/// The worker. Its images and containers can be queried at once; everything else waits for [`Worker::run`].
#[derive(Debug)]
pub struct Worker {
    config: WorkerConfig,
    parts: Parts,
    requests: mpsc::Receiver<MembershipRequest>,
    events: mpsc::Sender<WorkerEvent>,
    swarm: Option<SwarmParts>,
    driver: JoinSet<()>,
    supervisor: Supervisor,
    proxy: ProxySupervisor,
}

/// A handle to the worker. Clones refer to the same worker.
#[derive(Debug, Clone)]
pub struct WorkerHandle {
    requests: mpsc::Sender<MembershipRequest>,
    parts: Parts,
}

/// The parts that exist whether or not the node is in a swarm. Each is a handle that is cheap to clone.
#[derive(Debug, Clone)]
struct Parts {
    images: ImageStore,
    containers: Engine,
    volumes: Volumes,
    cluster_volumes: ClusterVolumes,
    networks: HostNetworks,
    events: LocalEvents,
    /// The latest assignments; empty outside a swarm.
    assignments: watch::Sender<Arc<AssignmentSet>>,
    /// The host's name when it was last read.
    hostname: watch::Sender<String>,
    announcer: Announcer,
    archive: LogArchive,
    history: History,
    proxy: ProxyHandle,
    tunnel: Helper,
    swarm_state: SwarmState,
}

#[derive(Debug)]
enum MembershipRequest {
    Join(SwarmSession, oneshot::Sender<Result<(), WorkerError>>),
    Leave(oneshot::Sender<Result<(), WorkerError>>),
    ShutDown(oneshot::Sender<Result<Option<TaskShutdown>, WorkerError>>),
}

impl Worker {
    /// Opens the image store, starts or finds the keeper, and adopts the existing containers. The receiver gets the
    /// swarm events that the node must handle.
    pub async fn start(config: WorkerConfig) -> Result<(Self, WorkerHandle, mpsc::Receiver<WorkerEvent>), WorkerError> {
        let settings = config.clone();
        let opened = spawn_blocking(move || Parts::open(&settings)).await;
        let (parts, supervisor, proxy) = opened.map_err(|_| WorkerError::Stopped)??;
        parts
            .networks
            .apply_bridge_settings()
            .await
            .map_err(WorkerError::LocalNetworks)?;
        let (requests_in, requests) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
        let (events, events_out) = mpsc::channel(EVENT_QUEUE_CAPACITY);
        let handle = WorkerHandle {
            requests: requests_in,
            parts: parts.clone(),
        };
        let worker = Self {
            config,
            parts,
            requests,
            events,
            swarm: None,
            driver: JoinSet::new(),
            supervisor,
            proxy,
        };
        Ok((worker, handle, events_out))
    }

    /// Runs until all handles are dropped. Containers keep running.
    pub async fn run(self) {
        let Self {
            config,
            parts,
            mut requests,
            events,
            swarm,
            driver,
            supervisor,
            proxy,
        } = self;
        let mounter = Mounter::new(parts.cluster_volumes.clone(), parts.containers.clone(), &config);
        let hostname = parts.hostname.clone();
        let plugins = config.plugins.clone();
        let mut membership = Membership {
            config,
            parts,
            events,
            swarm,
            driver,
            is_shutting_down: false,
        };
        let serving = async {
            while let Some(request) = requests.recv().await {
                membership.serve(request).await;
            }
        };
        tokio::select! {
            () = serving => {}
            () = mounter.run() => {}
            () = plugins.run() => {}
            () = supervisor.run() => {}
            () = proxy.run() => {}
            () = follow_hostname(&hostname) => {}
        }
    }
}

/// The worker's membership in a swarm.
#[derive(Debug)]
struct Membership {
    config: WorkerConfig,
    parts: Parts,
    events: mpsc::Sender<WorkerEvent>,
    swarm: Option<SwarmParts>,
    /// The Tokio tasks of the driver and of the tunnel's supervisor.
    driver: JoinSet<()>,
    is_shutting_down: bool,
}

/// The parts that exist only while the node is in a swarm.
#[derive(Debug)]
struct SwarmParts {
    driver: DriverHandle,
    endpoints: SwarmEndpoints,
    mover: Mover,
    /// Dropping it stops the collection of images, logs and samples, and the watch on the disks.
    _background_tasks: JoinSet<()>,
}

impl Membership {
    async fn serve(&mut self, request: MembershipRequest) {
        match request {
            MembershipRequest::Join(session, reply) => {
                // The caller may have stopped waiting.
                let _gone = reply.send(self.join(session).await);
            }
            MembershipRequest::Leave(reply) => {
                let _gone = reply.send(self.leave().await);
            }
            MembershipRequest::ShutDown(reply) => {
                let _gone = reply.send(self.begin_shutdown().await);
            }
        }
    }

    /// Starts the parts that run a swarm's tasks. If they run already, only passes them the new session.
    async fn join(&mut self, session: SwarmSession) -> Result<(), WorkerError> {
        if let Some(SwarmParts { driver, endpoints, .. }) = &self.swarm {
            endpoints
                .set_data_path_address(session.data_path_address)
                .await
                .map_err(WorkerError::Networks)?;
            return driver.serve(session).await;
        }
        if self.is_shutting_down {
            return Err(WorkerError::ShuttingDown);
        }
        let state = StateFiles::open(&self.config.data_root, &self.config.exec_root)?;
        let saved = state.load()?;
        let swarm = SwarmConfig {
            node_id: session.node,
            data_path_addr: session.data_path_address,
            tunnel_keys: state.tunnel_keys(),
            tunnel_key_age: self.config.tunnel_key_age,
        };
        let networks = self
            .parts
            .networks
            .join_swarm(swarm)
            .await
            .map_err(WorkerError::Networks)?;
        let downloaded = Arc::new(Notify::new());
        let images = StoreImages {
            downloaded: Arc::clone(&downloaded),
            store: self.parts.images.clone(),
            peers: PeerImages::serve(self.parts.images.clone(), self.config.peers.clone()),
            prefer_offline: self.config.prefer_offline_image,
        };
        let network_actor = networks.actor().clone();
        let attachments = saved
            .assignments
            .as_ref()
            .map(|set| set.attachments.clone())
            .unwrap_or_default();
        let attachment_requests = self
            .parts
            .networks
            .request_attachments(&attachments, |id| self.parts.containers.may_run(id));
        let endpoints = SwarmEndpoints::new(networks, self.parts.assignments.subscribe(), &self.config.exec_root);
        let mover = self.serve_moves(images.clone());
        let containers = Arc::new(self.task_containers());
        let volumes = self.parts.volumes.clone();
        // Unlike a blocking task, a thread that waits for a network share does not delay the daemon's exit.
        std::thread::spawn(move || volumes.identify_all());
        let runner = ActionRunner::new(
            Arc::new(images),
            Arc::new(endpoints.clone()),
            containers.clone(),
            self.parts.cluster_volumes.clone(),
            self.parts.proxy.clone(),
        );
        let hostname = self.parts.hostname.subscribe();
        let description = NodeDescription {
            hostname: hostname.borrow().clone(),
            ..self.config.description.clone()
        };
        let load = broadcast::Sender::new(LOAD_QUEUE_CAPACITY);
        let is_disk_full = watch::Sender::new(false);
        let health = watch::Sender::default();
        let parts = DriverParts {
            config: CoreConfig::new(session.node, description.clone()),
            runner,
            moves: Arc::new(mover.clone()),
            data_jobs: Arc::new(self.serve_data_jobs(session.node)),
            state,
            description,
            hostname,
            peer_address: self.config.peers.address(),
            local_volumes: self.parts.volumes.report(),
            is_disk_full: is_disk_full.subscribe(),
            health: health.subscribe(),
            load: load.clone(),
            announcer: self.parts.announcer.clone(),
            tunnel_keys: network_actor.tunnel_keys(),
            logs: containers,
            attachment_requests,
            assignments: self.parts.assignments.clone(),
            events: self.events.clone(),
        };
        let (actor, driver) = Driver::new(parts, saved);
        let tunnel_supervisor = TunnelSupervisor::new(self.parts.tunnel.clone(), network_actor.clone());
        self.driver.spawn(boxed(tunnel_supervisor.run()));
        self.driver.spawn(boxed(actor.run()));
        if let Err(error) = driver.serve(session).await {
            // Close the swarm's networks again. This fails only if the network thread has exited, in which case they
            // are already closed.
            let _stopped = network_actor.close().await;
            return Err(error);
        }
        let background_tasks = self.spawn_background_tasks(downloaded, load, is_disk_full, health, &endpoints);
        self.swarm = Some(SwarmParts {
            driver,
            endpoints,
            mover,
            _background_tasks: background_tasks,
        });
        Ok(())
    }

    fn task_containers(&self) -> TaskContainers {
        TaskContainers {
            engine: self.parts.containers.clone(),
            archive: self.parts.archive.clone(),
            images: self.parts.images.clone(),
            volumes: self.parts.volumes.clone(),
            data_root: self.config.data_root.clone(),
            exec_root: self.config.exec_root.clone(),
            assignments: self.parts.assignments.subscribe(),
        }
    }

    fn serve_moves(&self, images: StoreImages) -> Mover {
        Mover::serve(MoverParts {
            engine: self.parts.containers.clone(),
            store: images.store.clone(),
            images: Arc::new(images),
            networks: self.parts.networks.clone(),
            peers: self.config.peers.clone(),
            copies: self.parts.copies(),
        })
    }

    fn serve_data_jobs(&self, node: NodeId) -> JobRunner {
        let parts = &self.parts;
        JobRunner::serve(
            node,
            parts.containers.clone(),
            parts.copies(),
            self.config.peers.clone(),
            parts.swarm_state.clone(),
        )
    }

    /// Starts the background tasks that collect unused images and old logs, take samples, and watch the disks.
    fn spawn_background_tasks(
        &self,
        downloaded: Arc<Notify>,
        reports: broadcast::Sender<LoadReport>,
        is_disk_full: watch::Sender<bool>,
        health: watch::Sender<Option<HealthReport>>,
        endpoints: &SwarmEndpoints,
    ) -> JoinSet<()> {
        let store = self.parts.images.clone();
        let assignments = self.parts.assignments.subscribe();
        let collector = ImageCollector {
            store,
            threshold: self.config.image_gc_threshold,
            assignments,
            downloaded,
        };
        let mut tasks = JoinSet::from_iter([boxed(collector.run())]);
        tasks.spawn(boxed(self.parts.archive.clone().run()));
        let sampler = LoadSampler {
            engine: self.parts.containers.clone(),
            proxy: self.parts.proxy.clone(),
            assignments: self.parts.assignments.subscribe(),
            reports,
        };
        tasks.spawn(boxed(sampler.run()));
        let disks = watch::Sender::default();
        let sampler = HistorySampler {
            history: self.parts.history.clone(),
            engine: self.parts.containers.clone(),
            proxy: self.parts.proxy.clone(),
            assignments: self.parts.assignments.subscribe(),
            disks: disks.subscribe(),
            floating_error: endpoints.floating_error(),
            floating_conflicts: endpoints.floating_conflicts(),
            health,
        };
        tasks.spawn(boxed(sampler.run(self.parts.events.subscribe().live)));
        tasks.spawn(boxed(watch_disks(self.config.data_root.clone(), is_disk_full, disks)));
        tasks
    }

    /// Stops the swarm's tasks, removes its networks and deletes what this node has stored for it.
    async fn leave(&mut self) -> Result<(), WorkerError> {
        self.parts.containers.disconnect_overlay_networks().await;
        let Some(SwarmParts { driver, mover, .. }) = &self.swarm else {
            // No core runs outside a swarm, or on a manager that waits for its unlock key. Such a manager may still
            // have floating addresses and saved assignments, so they are removed here.
            release_floating_addresses(&self.config.exec_root).map_err(WorkerError::Networks)?;
            self.parts.forget_swarm().await;
            abandon_moves(&self.parts.containers)
                .await
                .map_err(WorkerError::Containers)?;
            return StateFiles::open(&self.config.data_root, &self.config.exec_root)?.clear();
        };
        self.parts.networks.begin_leave().await.map_err(WorkerError::Networks)?;
        driver.leave().await?;
        mover.close().await;
        self.parts.cluster_volumes.leave();
        self.swarm = None;

        // Wait for both tasks of the set. The driver ends after it has replied to `leave`, and the tunnel's supervisor
        // ends once the swarm's networks are closed.
        while self.driver.join_next().await.is_some() {}
        self.parts.forget_swarm().await;
        abandon_moves(&self.parts.containers)
            .await
            .map_err(WorkerError::Containers)
    }
}

impl Parts {
    fn copies(&self) -> Copies {
        Copies {
            volumes: self.volumes.clone(),
        }
    }

    /// Turns the standby copies into ordinary volumes, deletes the archived logs and the usage history, clears the
    /// proxy and stops the tunnel.
    async fn forget_swarm(&self) {
        let copies = self.copies();
        if let Err(StepError(reason)) = blocking(move || copies.release()).await {
            tracing::error!(?reason, "failed to turn the standby copies into volumes");
        }
        self.archive.clear().await;
        self.history.clear().await;
        self.proxy.clear().await;
        if let Err(error) = remove_tunnels(&self.tunnel, None).await {
            tracing::error!(%error, "failed to stop the tunnel for encrypted networks");
        }
    }

    /// Opens the stores, launches or finds the keeper, and adopts the existing containers. Blocks. The caller must run
    /// the two supervisors.
    fn open(config: &WorkerConfig) -> Result<(Self, Supervisor, ProxySupervisor), WorkerError> {
        for root in [&config.data_root, &config.exec_root] {
            create_root(root)?;
        }
        let saved = StateFiles::open(&config.data_root, &config.exec_root)?.verify()?;
        let images = ImageStore::open(&StoreConfig {
            root: config.data_root.clone(),
            registries: config.registries.clone(),
        });
        let images = images.map_err(WorkerError::Images)?;
        let volumes = Volumes::with_plugins(&config.data_root, config.plugins.clone())
            .map_err(|error| WorkerError::Containers(error.into()))?;
        let keeper_directory = config.exec_root.join(KEEPER_DIRECTORY);
        create_root(&keeper_directory)?;
        let mut options = KeeperOptions::in_directory(&config.runtime_binary, keeper_directory);
        if let Some(parent) = &config.cgroup_parent {
            options.cgroup_parent.clone_from(parent);
        }
        let keeper = Keeper::launch(options).map_err(WorkerError::Keeper)?;
        let user = match config.containers.userns_remap.clone() {
            Some(mappings) => {
                let opened = open_user_namespace(&keeper, mappings, &config.data_root, &config.exec_root);
                Some(opened.map_err(WorkerError::UserNamespace)?)
            }
            None => None,
        };
        let events = LocalEvents::default();
        forward_image_events(&images, events.clone());
        let assignments = watch::Sender::default();
        let networks = open_networks(
            config,
            keeper.clone(),
            user.clone(),
            assignments.clone(),
            events.clone(),
        )?;
        let opened = Engine::open(EngineParts {
            data_root: config.data_root.clone(),
            exec_root: config.exec_root.clone(),
            keeper,
            images: images.clone(),
            volumes: volumes.clone(),
            plugins: config.plugins.clone(),
            networks: networks.clone(),
            events: events.clone(),
            defaults: container_defaults(config, user),
        });
        let (containers, supervisor) = opened.map_err(WorkerError::Containers)?;
        // A container whose record is unreadable cannot say that it belongs to a task, so the engine is told.
        let saved_tasks = saved.assignments.iter().flat_map(|set| set.tasks.keys());
        containers.claim_unreadable(saved_tasks.copied().map(key_of));
        let cluster_volumes = ClusterVolumes::default();
        let hostname = watch::Sender::new(config.description.hostname.clone());
        let announcer = Announcer::default();
        let archive = LogArchive::new(&config.data_root, config.log_retention);
        let access_log = AccessLogFiles::new(&config.data_root, config.default_log_driver.clone());
        let (proxy_supervisor, proxy) = ProxySupervisor::new(Processes::new(
            containers.keeper().clone(),
            &config.exec_root,
            access_log,
        ));
        let parts = Self {
            images,
            proxy,
            tunnel: Helper::new(
                containers.keeper().clone(),
                &config.exec_root,
                TUNNEL_DIRECTORY,
                TUNNEL_PROGRAM,
            ),
            archive,
            history: History::new(&config.data_root),
            containers,
            volumes,
            cluster_volumes,
            networks,
            events,
            assignments,
            hostname,
            announcer,
            swarm_state: SwarmState::default(),
        };
        Ok((parts, supervisor, proxy_supervisor))
    }
}

fn forward_image_events(images: &ImageStore, events: LocalEvents) {
    images.on_event(move |event| {
        events.publish(LocalEvent {
            time: now(),
            kind: LocalEventKind::Image,
            action: event.action.to_owned(),
            id: event.id,
            attributes: event.attributes,
        });
    });
}

fn container_defaults(config: &WorkerConfig, user_namespace: Option<UserNamespace>) -> ContainerDefaults {
    let settings = config.containers.clone();
    ContainerDefaults {
        ulimits: config.default_ulimits.clone(),
        no_new_privileges: config.no_new_privileges,
        seccomp_profile: config.default_seccomp_profile.clone(),
        log_driver: config.default_log_driver.clone(),
        cgroup_parent: config.cgroup_parent.clone(),
        dns: config.dns.clone(),
        shm_size: settings.shm_size,
        shareable_ipc: settings.shareable_ipc,
        host_cgroup_namespace: settings.host_cgroup_namespace,
        cpu_realtime_period: settings.cpu_realtime_period,
        cpu_realtime_runtime: settings.cpu_realtime_runtime,
        cdi_spec_dirs: settings.cdi_spec_dirs,
        host_gateway_ips: settings.host_gateway_ips,
        user_namespace,
    }
}

async fn follow_hostname(hostname: &watch::Sender<String>) {
    loop {
        tokio::time::sleep(HOSTNAME_INTERVAL).await;
        read_hostname(hostname);
    }
}

/// Updates `hostname` from the kernel. If the name cannot be read, the previous one stays.
fn read_hostname(hostname: &watch::Sender<String>) {
    let text = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let name = text.trim_end_matches('\n');
    if !name.is_empty() && *hostname.borrow() != name {
        tracing::info!(name, "the host was renamed");
        hostname.send_replace(name.to_owned());
    }
}

fn open_networks(
    config: &WorkerConfig,
    keeper: Keeper,
    user: Option<UserNamespace>,
    assignments: watch::Sender<Arc<AssignmentSet>>,
    events: LocalEvents,
) -> Result<HostNetworks, WorkerError> {
    // With user namespace remapping, the keeper creates the network namespaces, inside that user namespace.
    let namespace_source =
        user.map(|user| move || keeper.create_network_namespace(&user).map_err(std::io::Error::other));
    let network = NetworkConfig {
        bridges: config.bridges.clone(),
        nameservers: config
            .dns
            .nameservers
            .iter()
            .filter_map(|text| text.parse().ok())
            .collect(),
        vip_translation: config.vip_translation,
        mesh_forwarding: config.mesh_forwarding,
        count_port_traffic: config.count_port_traffic,
        namespace_source: namespace_source.map(Into::into),
        migration_marker: Some(ContainerDefaults::SOCKET_MARKER.into()),
        ..NetworkConfig::new(config.exec_root.clone())
    };
    let publish = move |NetworkEvent { action, id, attributes }| {
        events.publish(LocalEvent {
            time: now(),
            kind: LocalEventKind::Network,
            action: action.into(),
            id,
            attributes,
        });
    };
    HostNetworks::open(&config.data_root, network, assignments, publish).map_err(WorkerError::LocalNetworks)
}

/// Returns whether the keeper of an exec root has a record of any container. It only reads the directory and starts
/// nothing.
#[must_use]
pub fn has_containers(exec_root: &Path) -> bool {
    let Ok(entries) = std::fs::read_dir(exec_root.join(KEEPER_DIRECTORY)) else {
        return false;
    };
    let mut files = entries.filter_map(Result::ok);
    files.any(|file| file.path().extension().is_some_and(|extension| extension == "state"))
}

/// Creates a root directory. Mode 0711 lets other users reach the sockets and volumes below it, but not list it.
fn create_root(path: &Path) -> Result<(), WorkerError> {
    let created = DirBuilder::new().recursive(true).mode(0o711).create(path);
    created.map_err(|source| WorkerError::File {
        action: "create",
        path: path.to_owned(),
        source,
    })
}

impl WorkerHandle {
    /// Starts to run a swarm's tasks, beginning with the saved assignments. A later call updates the managers and the
    /// certificate.
    pub async fn join_swarm(&self, session: SwarmSession) -> Result<(), WorkerError> {
        self.send_request(|reply| MembershipRequest::Join(session, reply)).await
    }

    /// Stops all tasks, removes their containers and networks, and deletes the assignments. Succeeds outside a swarm.
    /// Fails if tasks do not stop in time, and can then be called again.
    pub async fn leave_swarm(&self) -> Result<(), WorkerError> {
        self.send_request(MembershipRequest::Leave).await
    }

    /// Reads and returns the host's name. If it has changed, reports it to the managers. The worker also does this
    /// periodically.
    pub fn refresh_hostname(&self) -> String {
        read_hostname(&self.parts.hostname);
        self.parts.hostname.borrow().clone()
    }

    #[must_use]
    pub fn proxy(&self) -> &ProxyHandle {
        &self.parts.proxy
    }

    #[must_use]
    pub fn history(&self) -> &History {
        &self.parts.history
    }

    /// Where the node registers its manager for backups of the swarm's state.
    #[must_use]
    pub fn swarm_state(&self) -> &SwarmState {
        &self.parts.swarm_state
    }

    /// Returns the repository's backups of these subjects, oldest first.
    pub async fn list_backups(&self, repository: Repository, subjects: &[String]) -> Result<Vec<BackupEntry>, String> {
        let restic = Restic {
            repository,
            cache: self.parts.copies().restic_cache(),
        };
        restic.list(subjects).await.map_err(|StepError(reason)| reason)
    }

    /// Returns the bytes in the logs that the node keeps of removed tasks.
    pub async fn archived_log_size(&self) -> u64 {
        self.parts.archive.size().await
    }

    /// The image store.
    #[must_use]
    pub fn images(&self) -> &ImageStore {
        &self.parts.images
    }

    /// The container engine.
    #[must_use]
    pub fn containers(&self) -> &Engine {
        &self.parts.containers
    }

    /// The networks of this host.
    #[must_use]
    pub fn networks(&self) -> &HostNetworks {
        &self.parts.networks
    }

    /// The plugins of this host.
    #[must_use]
    pub fn plugins(&self) -> &Plugins {
        self.parts.volumes.plugins()
    }

    /// The volumes of this host.
    #[must_use]
    pub fn volumes(&self) -> &Volumes {
        &self.parts.volumes
    }

    /// The latest assignments; empty outside a swarm.
    #[must_use]
    pub fn assignments(&self) -> Arc<AssignmentSet> {
        Arc::clone(&self.parts.assignments.borrow())
    }

    /// Returns recent and future events on this host.
    #[must_use]
    pub fn events(&self) -> LocalEventFeed {
        self.parts.events.subscribe()
    }

    /// Adds an event to this host's events.
    pub fn publish_event(&self, event: LocalEvent) {
        self.parts.events.publish(event);
    }

    async fn send_request<T>(
        &self,
        request: impl FnOnce(oneshot::Sender<Result<T, WorkerError>>) -> MembershipRequest,
    ) -> Result<T, WorkerError> {
        let (reply, response) = oneshot::channel();
        self.requests
            .send(request(reply))
            .await
            .map_err(|_| WorkerError::Stopped)?;
        response.await.map_err(|_| WorkerError::Stopped)?
    }
}

#[cfg(test)]
mod tests;
