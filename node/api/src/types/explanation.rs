//! Where tasks stand and why they do not run: the answers of `GET /shoal/tasks/{id}/explain` and
//! `GET /shoal/services/{id}/explain`.

use serde::{Deserialize, Serialize};

use super::json::unset;
use super::{TaskState, Timestamp};

/// Where one task stands.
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
    /// It ended by itself, and its restart policy lets no other take its place.
    #[serde(rename = "Final", skip_serializing_if = "unset")]
    pub is_final: bool,
    /// The nearest thing that helps, where one is known.
    #[serde(skip_serializing_if = "unset")]
    pub remedy: String,
    /// When time alone takes it further, at the latest.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub until: Option<Timestamp>,
    /// What every node says, while it waits for one.
    #[serde(skip_serializing_if = "unset")]
    pub nodes: Vec<NodeVerdict>,
    /// How many other tasks of its service stand where it does.
    #[serde(skip_serializing_if = "unset")]
    pub alike: u64,
}

/// What the scheduler finds of a node for a task.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeVerdict {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub hostname: String,
    /// The first filter that refuses it: `ready`, `resources`, `plugin`, `constraint`, `platform`, `host-port` or
    /// `max-replicas`; empty: it could have the task.
    pub filter: String,
    pub reason: String,
    pub needed: String,
    pub free: String,
    pub remedy: String,
    /// How many filters refuse it.
    pub refusals: u64,
}

/// Where the tasks of a service stand that do not run.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceExplanation {
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    pub name: String,
    /// How many tasks should run now.
    pub wanted: u64,
    pub running: u64,
    /// Of the service as a whole.
    pub notes: Vec<String>,
    /// One for all that stand alike.
    pub tasks: Vec<TaskExplanation>,
    /// How many more groups there are than are told.
    pub left_out: u64,
    /// What every node says, where a global service has none to be on.
    #[serde(skip_serializing_if = "unset")]
    pub nodes: Vec<NodeVerdict>,
}
