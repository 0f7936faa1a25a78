//! Responses to `GET /shoal/tasks/{id}/explain` and `GET /shoal/services/{id}/explain`, which describe a task's current
//! stage and why it is not running.

use serde::{Deserialize, Serialize};

use super::json::unset;
use super::{TaskState, Timestamp};

/// The explanation of one task's current state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskExplanation {
    #[serde(rename = "TaskID")]
    pub task_id: String,
    /// `service.slot`, or `service.node` in a global service.
    pub name: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    #[serde(rename = "NodeID", skip_serializing_if = "unset")]
    pub node_id: String,
    pub state: TaskState,
    pub since: Timestamp,
    pub desired_state: TaskState,
    /// `allocation`, `placement`, `start`, `held`, `running`, `lost`, `stopping` or `ended`.
    pub stage: String,
    pub reason: String,
    /// The task exited on its own, and its restart policy allows no replacement.
    #[serde(rename = "Final", skip_serializing_if = "unset")]
    pub is_final: bool,
    /// The most direct fix, if one is known.
    #[serde(skip_serializing_if = "unset")]
    pub remedy: String,
    /// The latest time at which the task proceeds without intervention.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// The scheduler's result for each node, while the task is waiting for one.
    #[serde(skip_serializing_if = "unset")]
    pub nodes: Vec<NodeFilterResult>,
    /// Number of other tasks of the service with the same explanation.
    #[serde(skip_serializing_if = "unset")]
    pub alike: u64,
}

/// The result of running the scheduler's filters for one task on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeFilterResult {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub hostname: String,
    /// The first filter that rejects the node: `ready`, `resources`, `plugin`, `constraint`, `platform`, `host-port`,
    /// `max-replicas` or `volumes`. Empty if the node is eligible.
    pub filter: String,
    pub reason: String,
    pub needed: String,
    pub free: String,
    pub remedy: String,
    /// Number of filters that reject the node.
    pub refusals: u64,
}

/// Explains the tasks of a service that are not running.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceExplanation {
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    pub name: String,
    /// Number of tasks that should be running now.
    pub wanted: u64,
    pub running: u64,
    /// Service-wide notes.
    pub notes: Vec<String>,
    /// One entry per group of tasks with the same explanation.
    pub tasks: Vec<TaskExplanation>,
    /// Number of groups omitted from `tasks`.
    pub left_out: u64,
    /// The scheduler's result for each node, if a global service has no eligible node.
    #[serde(skip_serializing_if = "unset")]
    pub nodes: Vec<NodeFilterResult>,
}
