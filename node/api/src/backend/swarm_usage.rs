//! The backend trait for the resource usage and the volumes of all nodes of a swarm.

use shoal_boxed_async::boxed_async;

use crate::ApiError;
use crate::types::{
    NodeHistory, NodeStats, NodeVolumes, SwarmStats, SwarmVolumes, UsageHistory, VolumeForgetResponse, VolumeRecord,
};

/// The `swarm_` methods need a manager, and collect what the `node_` methods return on each node. Nodes and services
/// are given by name or ID, and an empty list selects all.
#[boxed_async]
pub trait SwarmUsageBackend: Send + Sync + 'static {
    /// If `tasks` names services, only the nodes that run them are sampled.
    async fn swarm_stats(&self, nodes: Vec<String>, tasks: TaskStatsQuery) -> Result<SwarmStats, ApiError>;

    async fn node_stats(&self, tasks: TaskStatsQuery) -> Result<NodeStats, ApiError>;

    async fn swarm_history(&self, query: HistoryQuery) -> Result<UsageHistory, ApiError>;

    async fn node_history(&self, query: NodeHistoryQuery) -> Result<NodeHistory, ApiError>;

    /// Lists the volumes of these nodes. `measure` adds their sizes, which takes a walk over all files. The result does
    /// not include `volume_records`.
    async fn swarm_volumes(&self, nodes: Vec<String>, measure: bool) -> Result<SwarmVolumes, ApiError>;

    async fn node_volumes(&self, measure: bool) -> Result<NodeVolumes, ApiError>;

    /// Returns the managers' records of which node has which local volume, sorted by volume, node and user. Works only
    /// on a manager.
    async fn volume_records(&self) -> Result<Vec<VolumeRecord>, ApiError>;

    /// Drops the records of a volume on a node. This also works for a node that has been removed.
    async fn forget_volume(&self, name: &str, node: &str) -> Result<VolumeForgetResponse, ApiError>;

    /// Deletes a volume on a node, unless a container or a service uses it. It does not check the caller's rights.
    async fn remove_volume_on(&self, name: &str, node: &str) -> Result<(), ApiError>;
}

/// Which tasks a sample lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskStatsQuery {
    pub services: Vec<String>,
    /// `false` omits all tasks.
    pub listed: bool,
}

/// Selects a range of one subject's usage history. Times are Unix seconds.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryQuery {
    pub subject: HistorySubject,
    pub since: u64,
    pub until: u64,
    /// Divides the range into at most this many steps.
    pub points: Option<u64>,
}

/// The node, service or route whose usage history is requested.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HistorySubject {
    Node(String),
    Service(String),
    /// A route, identified by its URL.
    Route(String),
}

/// Selects usage samples of one node: `count` intervals of `step` seconds from the Unix time `since`, for each series
/// whose name begins with `series`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeHistoryQuery {
    pub series: String,
    pub since: u64,
    pub step: u64,
    pub count: usize,
}
