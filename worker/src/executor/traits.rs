//! Defines the executor's interfaces to images, networks, containers, moves and data jobs. Tests implement them with
//! fakes.
//!
//! Every method is idempotent: creating what exists and removing what does not both succeed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::BoxFuture;
use shoal_boxed_async::boxed_async;
use shoal_network::{ContainerInterface, PortReadiness};
use shoal_proto::model::{
    DataJobAssignment, DataJobId, FloatingRole, ImageGrant, ImagePeer, MoveId, NetworkAssignment, NetworkId, NodeId,
    Peers, PullCredentials, ServiceSet, Task, TaskId, TaskTraffic,
};
use shoal_worker_core::{
    AdoptedState, ContainerFile, EndpointInfo, EndpointPlan, Failure, HookRun, Input, JoinedTasks, MoveRecord,
    MoveStep, ProbedHost,
};
use tokio::sync::{mpsc, watch};

use crate::peer_images::FetchError;

/// Pulls images, and exchanges them with other nodes.
#[boxed_async]
pub(crate) trait Images: Debug + Send + Sync {
    /// Makes the image available under the pull policy of services, and returns its ID. Reports progress periodically.
    async fn ensure(
        &self,
        image: &str,
        credentials: Option<&PullCredentials>,
        report: &(dyn Fn(String) + Send + Sync),
    ) -> Result<String, Failure>;
    /// Like [`Self::ensure`], but makes one attempt at one peer.
    async fn fetch(
        &self,
        image: &str,
        peer: &ImagePeer,
        report: &(dyn Fn(String) + Send + Sync),
    ) -> Result<String, FetchError>;
    /// Replaces the set of images that other nodes may fetch.
    fn set_grants(&self, grants: BTreeSet<ImageGrant>);
    /// Returns the inputs that tell the core which images this node has.
    fn held(&self) -> Vec<Input>;
    /// Returns a receiver that is notified when [`Self::held`] may have changed.
    fn changes(&self) -> watch::Receiver<()>;
}

/// Moves containers and volumes between nodes.
pub(crate) trait Moves: Debug + Send + Sync {
    /// Lists the moves that an earlier daemon began.
    fn records(&self) -> Vec<MoveRecord>;
    /// Starts a step of a move. It registers the step before it returns, so that a later cancellation finds it. The
    /// future yields the step's result, and progress is sent to `inputs`.
    fn begin(&self, id: MoveId, step: MoveStep, inputs: mpsc::Sender<Input>) -> BoxFuture<'static, Vec<Input>>;
}

/// Manages this host's swarm networks and the endpoints of tasks.
#[boxed_async]
pub(crate) trait Endpoints: Debug + Send + Sync {
    /// Lists the networks that an earlier daemon created.
    async fn existing_networks(&self) -> Result<Vec<NetworkId>, Failure>;
    /// Creates or updates a network.
    async fn ensure_network(&self, network: NetworkId, assignment: &NetworkAssignment) -> Result<(), Failure>;
    async fn remove_network(&self, network: NetworkId) -> Result<(), Failure>;
    /// Replaces a network's peers.
    async fn set_peers(&self, network: NetworkId, peers: &Peers) -> Result<(), Failure>;
    /// Replaces the set of published services.
    async fn set_services(&self, services: &ServiceSet) -> Result<(), Failure>;
    /// Sends probe results to the core from now on.
    fn watch(&self, inputs: mpsc::Sender<Input>);
    /// Replaces the set of hosts whose reachability and path MTU are probed, over the overlay network `network`. If
    /// that is `None`, other hosts' probes are not answered either. This is synchronous, so that calls take effect in
    /// order.
    fn probe(&self, network: Option<NetworkId>, hosts: BTreeMap<NodeId, ProbedHost>);
    /// Lists the floating addresses that an earlier daemon added.
    fn existing_floating(&self) -> Result<BTreeSet<IpAddr>, Failure>;
    /// Replaces this host's floating addresses. It announces those in `announced` to its neighbours on the local
    /// network. If another host announces an address that this host has, the core is told through `inputs`.
    fn set_floating(
        &self,
        roles: BTreeMap<IpAddr, FloatingRole>,
        announced: BTreeSet<IpAddr>,
        inputs: mpsc::Sender<Input>,
    );
    /// Creates a container's network namespace and interfaces.
    async fn create(&self, container: &str, plan: &EndpointPlan) -> Result<TaskEndpoint, Failure>;
    /// Tells the DNS resolver that the container of an endpoint has a health check.
    fn note_health_check(&self, container: &str);
    /// Removes a container's endpoint.
    async fn remove(&self, container: &str) -> Result<(), Failure>;
    /// Waits up to `limit` for listeners on these TCP ports in a network namespace.
    async fn await_ports(
        &self,
        namespace: &Path,
        ports: &BTreeSet<u16>,
        limit: Duration,
    ) -> Result<PortReadiness, Failure>;
    /// Keeps the endpoints of these containers and removes all others. Returns the kept endpoints, by container ID.
    async fn adopt(&self, containers: Vec<String>) -> Result<Vec<(String, TaskEndpoint)>, Failure>;
    /// Compares the kernel's network state with the desired state and repairs it. Returns one line per difference.
    async fn verify(&self) -> Result<Vec<String>, Failure>;
    /// Reads the traffic counters of tasks. A task whose namespace is gone is left out.
    async fn traffic(&self, namespaces: BTreeMap<TaskId, PathBuf>) -> BTreeMap<TaskId, TaskTraffic>;
    /// Removes all swarm networks after the node has left the swarm.
    async fn teardown(&self) -> Result<(), Failure>;
}

/// A task's network namespace and its interfaces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TaskEndpoint {
    /// The part that the core needs.
    pub(crate) info: EndpointInfo,
    pub(crate) namespace: PathBuf,
    /// In the order of the networks in the [`EndpointPlan`].
    pub(crate) interfaces: Vec<ContainerInterface>,
    /// An address at which the container reaches its host.
    pub(crate) host: Option<IpAddr>,
}

/// Runs the containers of tasks.
#[boxed_async]
pub(crate) trait Containers: Debug + Send + Sync {
    /// Returns the ID of a task's container. It is derived from the task's ID, so a crash never leads to a second
    /// container.
    fn id_of(&self, task: TaskId) -> String;
    /// Sends exits and health changes to the core from now on.
    fn watch(&self, inputs: mpsc::Sender<Input>);
    /// Lists the containers of all tasks.
    async fn existing(&self) -> Result<Vec<ExistingContainer>, Failure>;
    /// Creates a container without starting it. May wait for the file servers of its volumes.
    async fn create(&self, request: CreateRequest) -> Result<(), Failure>;
    /// Returns whether a created container has a health check, from either its service or its image.
    fn has_health_check(&self, container: &str) -> bool;
    async fn start(&self, container: &str) -> Result<Started, Failure>;
    /// Runs commands in a container. The error describes the one that failed.
    async fn run_hooks(&self, container: &str, run: HookRun) -> Result<(), String>;
    /// Sends the stop signal, and SIGKILL after `grace`. Returns after the exit has been sent to the core.
    async fn stop(&self, container: &str, signal: Option<String>, grace: Duration) -> Result<(), Failure>;
    /// Extends the node's lease: the keeper kills the containers that need the lease at `until` on `CLOCK_BOOTTIME`,
    /// unless this is called again first.
    async fn hold_lease(&self, until: Duration) -> Result<(), Failure>;
    /// Removes a container. `last` means that the task will get no other container, so its anonymous volumes are
    /// removed too and its log is archived.
    async fn remove(&self, container: &str, last: bool) -> Result<(), Failure>;
}

#[derive(Debug)]
pub(crate) struct CreateRequest {
    pub(crate) task: Box<Task>,
    /// The image ID that [`Images::ensure`] returned.
    pub(crate) image: String,
    /// `None` for the host's network or another task's.
    pub(crate) endpoint: Option<TaskEndpoint>,
    /// The tasks whose namespaces the container joins, by service name.
    pub(crate) joined: JoinedTasks,
    /// The task's secrets and configs.
    pub(crate) files: Vec<ContainerFile>,
    /// The host paths of its cluster volumes, which the task mounts as binds.
    pub(crate) cluster_volumes: Vec<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Started {
    /// The main process.
    pub(crate) pid: i32,
    /// The container has a health check.
    pub(crate) awaits_health: bool,
}

/// A container that an earlier daemon created.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ExistingContainer {
    /// The container's ID.
    pub(crate) container: String,
    pub(crate) task: TaskId,
    pub(crate) state: AdoptedState,
    pub(crate) joined: JoinedTasks,
}

/// Takes snapshots, and maintains backups and standby copies.
pub(crate) trait DataJobs: Debug + Send + Sync {
    /// Starts a job. It registers the job before it returns, so that a later [`Self::cancel`] finds it. The future
    /// yields the job's result, and progress is sent to `inputs`.
    fn begin(&self, assignment: Arc<DataJobAssignment>, inputs: mpsc::Sender<Input>) -> BoxFuture<'static, Vec<Input>>;

    /// Makes a job end soon. Its future still yields a result.
    fn cancel(&self, id: DataJobId);

    /// Keeps a running backup from removing older ones, unless it has begun to.
    fn skip_retention(&self, id: DataJobId);

    /// Sets whether a quorum has confirmed this node's leader. Until it has, uploads of volumes and retention wait.
    fn set_leader_confirmed(&self, is_confirmed: bool);
}
