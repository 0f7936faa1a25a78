//! Replies to explain requests: a task's current stage, and why it is not running.

use serde::{Deserialize, Serialize};

use super::{NodeId, ServiceId, TaskId, TaskState, Timestamp};

/// The explanation of one task's current state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskExplanation {
    pub task: TaskId,
    /// `service.slot`, or `service.node` in a global service.
    pub name: String,
    pub service: ServiceId,
    /// `None` until the task is scheduled.
    pub node: Option<NodeId>,
    /// The observed state.
    pub state: TaskState,
    /// When the task entered `state`.
    pub since: Timestamp,
    /// The desired state.
    pub desired: TaskState,
    pub stage: Stage,
    /// A one-sentence explanation.
    pub reason: String,
    /// The task exited on its own, and its restart policy allows no replacement.
    #[serde(default)]
    pub is_final: bool,
    /// The most direct fix. Empty if no action is needed or none is known.
    pub remedy: String,
    /// The latest time at which the task proceeds without intervention.
    pub until: Option<Timestamp>,
    /// The scheduler's result for each node, while the task is waiting for one.
    #[serde(rename = "verdicts")]
    pub filter_results: Vec<NodeFilterResult>,
    /// Number of other tasks of the service with the same explanation.
    #[serde(rename = "alike")]
    pub similar_count: u64,
}

/// A coarse summary of a task's progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    /// Waiting for addresses or ports.
    Allocation,
    /// Waiting for a node.
    Placement,
    /// The node is receiving the assignment, fetching dependencies, starting the container, or waiting for it to become
    /// healthy.
    Start,
    /// Ready, but waiting for the restart delay or for previous tasks to stop.
    Held,
    Running,
    /// The task's node is unreachable.
    Lost,
    Stopping,
    /// The task is in a terminal state.
    Ended,
}

/// The scheduler's filters, in evaluation order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PlacementFilter {
    /// Whether the node accepts tasks at all.
    Ready,
    /// Resource reservations.
    Resources,
    /// Volume and log drivers.
    Plugin,
    /// Placement constraints.
    Constraint,
    /// The operating systems and architectures that the image supports.
    Platform,
    /// Host-mode published ports.
    HostPort,
    /// The limit on replicas per node.
    MaxReplicas,
    /// Cluster volumes.
    Volumes,
}

/// The result of running the scheduler's filters for one task on one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeFilterResult {
    pub node: NodeId,
    pub hostname: String,
    /// The first filter that rejects the node. `None` if the node is eligible.
    #[serde(rename = "refusal")]
    pub rejection: Option<NodeRejection>,
}

/// Why a node cannot run a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRejection {
    pub filter: PlacementFilter,
    pub reason: String,
    /// What the task needs.
    pub needed: String,
    /// What the node has available.
    pub free: String,
    /// How to fix it.
    pub remedy: String,
    /// Total number of filters that reject the node. If it is one, `remedy` is sufficient.
    #[serde(rename = "refusals")]
    pub failed_filters: u64,
}

/// Explains the tasks of a service that are not running.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceExplanation {
    pub service: ServiceId,
    pub name: String,
    /// Number of tasks that should be running now.
    #[serde(rename = "wanted")]
    pub desired: u64,
    pub running: u64,
    /// Service-wide notes, such as an update that is in progress or paused, or a job's next run.
    pub notes: Vec<String>,
    /// Tasks that are not running, with one entry per group that has the same explanation.
    pub tasks: Vec<TaskExplanation>,
    /// Number of groups omitted from `tasks`.
    #[serde(rename = "left_out")]
    pub omitted: u64,
    /// The scheduler's result for each node, if a global service has no eligible node.
    #[serde(default)]
    #[serde(rename = "verdicts")]
    pub filter_results: Vec<NodeFilterResult>,
}
