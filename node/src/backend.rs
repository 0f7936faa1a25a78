//! Implements the API's backend traits, using the managers for swarm objects and the worker for local ones.
//!
//! This module holds only handles and has no state of its own. Each API area has its own file, and `control` is the
//! client for the managers. This is the only place in the daemon where errors are converted to API errors.

mod access;
mod audit;
mod audit_copies;
mod audit_notes;
mod backup;
mod build;
mod buildkit;
mod container_create;
mod container_list;
mod containers;
mod control;
mod csi_controller;
mod events;
mod files;
mod image_transfer;
mod image_watch;
mod images;
mod lifecycle;
mod logs;
mod moves;
mod networks;
mod peer_service;
mod plugins;
mod port_forward;
mod protection;
mod releases;
mod remote;
mod routes;
mod secrets;
mod services;
mod swarm;
mod swarm_usage;
mod system;
mod unreadable;
mod usage;
mod user_execs;
mod user_port;
mod users;
mod volumes;

use std::future::Future;
use std::sync::{Arc, Mutex};

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use shoal_api::{
    AccessBackend, ApiError, AuditBackend, BackendParts, ProtectionBackend, ReleaseBackend, RouteBackend, UserBackend,
};
use shoal_build::Builder;
use shoal_build::buildkit::BuildKit;
use shoal_image::ImageStore;
use shoal_peer::Peers;
use shoal_worker::WorkerHandle;

use crate::audit::AuditFiles;
use crate::events::EventBus;
use crate::image_checks::ImageChecks;
use crate::plugins::ManagedPlugins;
use crate::settings::Settings;
use crate::swarm::{LOCKED, Membership, SwarmHandle};
use access::Access;
use audit::Audit;
use control::ControlClient;
pub(crate) use peer_service::serve_nodes;
use protection::Protections;
use releases::Releases;
use remote::NodeQueries;
use routes::Routes;
use user_execs::UserExecs;
pub(crate) use user_port::serve_users;
use users::Users;

/// The backend of the API.
#[derive(Debug, Clone)]
pub struct Daemon {
    settings: Arc<Settings>,
    pub(crate) swarm: SwarmHandle,
    worker: WorkerHandle,
    builder: Builder,
    buildkit: BuildKit,
    engine_id: Arc<str>,
    managed_plugins: ManagedPlugins,
    events: EventBus,
    peers: Peers,
    pub(crate) image_checks: ImageChecks,
    releases: Releases,
    protections: Protections,
    routes: Routes,
    nodes: NodeQueries,
    access: Access,
    audit: Audit,
    users: Users,
}

/// The running parts of the daemon that the backend calls.
#[derive(Debug)]
pub struct DaemonParts {
    pub swarm: SwarmHandle,
    pub worker: WorkerHandle,
    pub managed_plugins: ManagedPlugins,
    pub events: EventBus,
    pub peers: Peers,
}

const NOT_IN_SWARM: &str = "This node is not a swarm manager. Use \"docker swarm init\" or \"docker swarm join\" to connect this node to swarm and try again.";
const STARTING: &str = "this node is starting and rejoining its swarm: retry shortly";
const NOT_MANAGER: &str = "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. Please run this command on a manager node or promote the current node to a manager.";

impl Daemon {
    /// Creates the backend. `engine_id` identifies this engine for the lifetime of its data root.
    #[must_use]
    pub fn new(settings: Arc<Settings>, engine_id: Arc<str>, parts: DaemonParts) -> Self {
        let DaemonParts { swarm, worker, managed_plugins, events, peers } = parts;
        let builder = Builder::new(worker.containers().clone(), worker.images().clone());
        let buildkit = BuildKit::new(builder.clone());
        let nodes = NodeQueries { swarm: swarm.clone(), peers: peers.clone() };
        Self {
            access: Access {
                nodes: nodes.clone(),
                worker: worker.clone(),
                is_current: Default::default(),
                execs: UserExecs::open(settings.exec_root.join("user-execs.json")),
            },
            audit: Audit {
                nodes: nodes.clone(),
                files: Arc::new(Mutex::new(AuditFiles::new(settings.data_root.join("audit")))),
                unsent: Default::default(),
            },
            users: Users { swarm: swarm.clone(), issuers: Default::default(), port_failure: Default::default() },
            protections: Protections::new(nodes.clone(), worker.clone()),
            routes: Routes { nodes: nodes.clone(), proxy: worker.proxy().clone() },
            nodes,
            releases: Releases { settings: Arc::clone(&settings), swarm: swarm.clone(), worker: worker.clone() },
            settings,
            swarm,
            worker,
            builder,
            buildkit,
            engine_id,
            managed_plugins,
            events,
            peers,
            image_checks: ImageChecks::default(),
        }
    }

    /// Cancels the running builds, and waits until they have cleaned up.
    pub async fn cancel_builds(&self) {
        self.builder.close().await;
    }

    /// Returns a client for the control API. Fails unless this node is a manager.
    fn control(&self) -> Result<ControlClient, ApiError> {
        control_of(&self.swarm)
    }

    /// Like [`Self::control`], but returns a client only while this manager is the leader.
    fn leader_control(&self) -> Option<ControlClient> {
        self.control().ok().filter(|control| control.manager().local_status().is_leader)
    }

    fn images(&self) -> &ImageStore {
        self.worker.images()
    }
}

impl BackendParts for Daemon {
    fn access(&self) -> &dyn AccessBackend {
        &self.access
    }

    fn audit(&self) -> &dyn AuditBackend {
        &self.audit
    }

    fn users(&self) -> &dyn UserBackend {
        &self.users
    }

    fn releases(&self) -> &dyn ReleaseBackend {
        &self.releases
    }

    fn protection(&self) -> &dyn ProtectionBackend {
        &self.protections
    }

    fn http_routes(&self) -> &dyn RouteBackend {
        &self.routes
    }
}

/// Returns a stream of `items` that also polls `work`, their producer. Dropping the stream cancels the work, so nothing
/// keeps running after the client disconnects.
fn with_producer<T: Send + 'static>(
    items: impl stream::Stream<Item = T> + Send + Unpin + 'static,
    work: impl Future<Output = ()> + Send + 'static,
) -> BoxStream<'static, T> {
    let work = stream::once(work).filter_map(|()| async { None });
    stream::select(items, work).boxed()
}

fn control_of(swarm: &SwarmHandle) -> Result<ControlClient, ApiError> {
    let view = swarm.view();
    match (&view.manager, view.membership) {
        (Some(manager), _) => Ok(ControlClient::new(manager.clone())),
        (None, Membership::Active) => Err(ApiError::unavailable(NOT_MANAGER)),
        (None, Membership::Locked) => Err(ApiError::unavailable(LOCKED)),
        (None, Membership::Error) => {
            Err(ApiError::unavailable(format!("this node cannot serve its swarm: {}", view.error)))
        }
        (None, Membership::Pending) => Err(ApiError::unavailable(STARTING)),
        (None, Membership::Inactive) => Err(ApiError::unavailable(NOT_IN_SWARM)),
    }
}
