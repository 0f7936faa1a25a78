//! Joins and leaves a swarm at the node's request, and owns the parts that run only in a swarm.
//!
//! The *core* decides what to do about the assigned tasks, and the *driver* performs its decisions.

use std::sync::Arc;

use shoal_network::{SwarmConfig, release_floating_addresses};
use shoal_proto::model::{HealthReport, LoadReport, NodeDescription, NodeId};
use shoal_proxy::control::ProbeResults;
use shoal_spawn::boxed;
use shoal_worker_core::CoreConfig;
use tokio::sync::{Notify, broadcast, mpsc, oneshot, watch};
use tokio::task::JoinSet;

use super::parts::Parts;
use crate::activity::sample_activity;
use crate::data_jobs::JobRunner;
use crate::executor::{
    ActionRunner, Driver, DriverHandle, DriverParts, StoreImages, SwarmEndpoints, TaskContainers, TaskShutdown,
};
use crate::history::HistorySampler;
use crate::image_collection::ImageCollector;
use crate::limits::LOAD_QUEUE_CAPACITY;
use crate::load::LoadSampler;
use crate::moves::{Mover, MoverParts, abandon_moves};
use crate::peer_images::PeerImages;
use crate::route_probes::drive_probes;
use crate::session::watch_disks;
use crate::state::StateFiles;
use crate::tunnel::TunnelSupervisor;
use crate::{SwarmSession, WorkerConfig, WorkerError, WorkerEvent};

#[derive(Debug)]
pub(super) enum MembershipRequest {
    Join(SwarmSession, oneshot::Sender<Result<(), WorkerError>>),
    Leave(oneshot::Sender<Result<(), WorkerError>>),
    ShutDown(oneshot::Sender<Result<Option<TaskShutdown>, WorkerError>>),
}

/// The worker's membership in a swarm.
#[derive(Debug)]
pub(super) struct Membership {
    pub(super) config: WorkerConfig,
    pub(super) parts: Parts,
    events: mpsc::Sender<WorkerEvent>,
    pub(super) swarm: Option<SwarmParts>,
    /// The Tokio tasks of the driver and of the tunnel's supervisor.
    actors: JoinSet<()>,
    pub(super) is_shutting_down: bool,
}

/// The parts that exist only while the node is in a swarm.
#[derive(Debug)]
pub(super) struct SwarmParts {
    pub(super) driver: DriverHandle,
    endpoints: SwarmEndpoints,
    mover: Mover,
    /// Dropping it stops the collection of images, logs and samples, and the watch on the disks.
    _background_tasks: JoinSet<()>,
}

/// The channels through which the background tasks and the driver inform each other.
struct BackgroundChannels {
    /// Wakes the image collector after a pull.
    downloaded: Arc<Notify>,
    load: broadcast::Sender<LoadReport>,
    is_disk_full: watch::Sender<bool>,
    health: watch::Sender<Option<HealthReport>>,
}

impl BackgroundChannels {
    fn new() -> Self {
        Self {
            downloaded: Arc::new(Notify::new()),
            load: broadcast::Sender::new(LOAD_QUEUE_CAPACITY),
            is_disk_full: watch::Sender::new(false),
            health: watch::Sender::default(),
        }
    }
}

impl Membership {
    pub(super) fn new(config: WorkerConfig, parts: Parts, events: mpsc::Sender<WorkerEvent>) -> Self {
        Self {
            config,
            parts,
            events,
            swarm: None,
            actors: JoinSet::new(),
            is_shutting_down: false,
        }
    }

    pub(super) async fn serve(&mut self, request: MembershipRequest) {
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
        self.swarm = Some(self.start_swarm_parts(session).await?);
        Ok(())
    }

    /// Opens the swarm's networks, and starts the driver with the saved assignments.
    async fn start_swarm_parts(&mut self, session: SwarmSession) -> Result<SwarmParts, WorkerError> {
        // Restore the saved state, and the networks that it needs.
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

        // Create the parts through which the driver acts on this host.
        let channels = BackgroundChannels::new();
        let images = self.serve_images(Arc::clone(&channels.downloaded));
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

        // Assemble the driver.
        let hostname = self.parts.hostname.subscribe();
        let description = NodeDescription {
            hostname: hostname.borrow().clone(),
            ..self.config.description.clone()
        };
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
            is_disk_full: channels.is_disk_full.subscribe(),
            health: channels.health.subscribe(),
            load: channels.load.clone(),
            announcer: self.parts.announcer.clone(),
            tunnel_keys: network_actor.tunnel_keys(),
            logs: containers,
            attachment_requests,
            assignments: self.parts.assignments.clone(),
            events: self.events.clone(),
        };
        let (driver, driver_handle) = Driver::new(parts, saved);

        // Start the actors, and connect to the managers.
        let tunnel_supervisor = TunnelSupervisor::new(self.parts.tunnel.clone(), network_actor.clone());
        self.actors.spawn(boxed(tunnel_supervisor.run()));
        self.actors.spawn(boxed(driver.run()));
        let node = session.node;
        if let Err(error) = driver_handle.serve(session).await {
            // Close the swarm's networks again. This fails only if the network thread has exited, in which case they
            // are already closed.
            let _stopped = network_actor.close().await;
            return Err(error);
        }
        let background_tasks = self.spawn_background_tasks(node, channels, &endpoints);
        Ok(SwarmParts {
            driver: driver_handle,
            endpoints,
            mover,
            _background_tasks: background_tasks,
        })
    }

    fn serve_images(&self, downloaded: Arc<Notify>) -> StoreImages {
        StoreImages {
            downloaded,
            store: self.parts.images.clone(),
            peers: PeerImages::serve(self.parts.images.clone(), self.config.peers.clone()),
            prefer_offline: self.config.prefer_offline_image,
        }
    }

    fn task_containers(&self) -> TaskContainers {
        TaskContainers {
            seccomp_profile: self.config.default_seccomp_profile.clone(),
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
            parts.images.clone(),
            parts.copies(),
            self.config.peers.clone(),
            parts.swarm_state.clone(),
            self.task_containers(),
        )
    }

    /// Starts the background tasks that collect unused images and old logs, take samples, probe routes, and watch the
    /// disks.
    fn spawn_background_tasks(
        &self,
        node: NodeId,
        channels: BackgroundChannels,
        endpoints: &SwarmEndpoints,
    ) -> JoinSet<()> {
        let BackgroundChannels {
            downloaded,
            load,
            is_disk_full,
            health,
        } = channels;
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
            reports: load,
        };
        tasks.spawn(boxed(sampler.run()));
        let (results, route_probes) = watch::channel(ProbeResults::default());
        tasks.spawn(boxed(drive_probes(self.parts.proxy.clone(), node, results)));
        let (activity, task_activity) = watch::channel(Vec::new());
        tasks.spawn(boxed(sample_activity(
            self.parts.containers.clone(),
            self.parts.assignments.subscribe(),
            activity,
        )));
        let disks = watch::Sender::default();
        let sampler = HistorySampler {
            history: self.parts.history.clone(),
            engine: self.parts.containers.clone(),
            proxy: self.parts.proxy.clone(),
            assignments: self.parts.assignments.subscribe(),
            disks: disks.subscribe(),
            floating_error: endpoints.floating_error(),
            floating_probes: endpoints.floating_probes(),
            route_probes,
            task_activity,
            headerless_peer: watch::Sender::default(),
            health,
        };
        tasks.spawn(boxed(sampler.run(self.parts.events.subscribe().live)));
        tasks.spawn(boxed(watch_disks(
            self.config.data_root.clone(),
            self.parts.assignments.subscribe(),
            is_disk_full,
            disks,
        )));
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

        // Wait for both actors. The driver ends after it has replied to `leave`, and the tunnel's supervisor
        // ends once the swarm's networks are closed.
        while self.actors.join_next().await.is_some() {}
        self.parts.forget_swarm().await;
        abandon_moves(&self.parts.containers)
            .await
            .map_err(WorkerError::Containers)
    }
}
