//! A task: a single run of one service slot on one node.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    Cidr, GenericResources, Labels, Listening, LoggedError, Meta, Mount, NetworkId, NodeId, PortConfig, Route,
    ServiceId, ServiceRoutes, TaskId, TaskReason, TaskSpec, Timestamp, Version, old_messages,
};

/// A task in the state store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Task {
    /// A replacement task gets a new ID.
    pub id: TaskId,
    pub meta: Meta,
    /// Shared by all tasks of the same spec version.
    pub spec: Arc<TaskSpec>,
    /// The version of the service spec that `spec` came from.
    pub spec_version: Version,
    pub service: ServiceId,
    /// The service's name when the task was created. Part of the task's name.
    pub service_name: String,
    /// The service's labels when the task was created.
    pub service_labels: Labels,
    /// Starts at 1 for replicated services and jobs. Zero for global ones.
    pub slot: u64,
    /// `None` until the task is scheduled.
    pub node: Option<NodeId>,
    /// The observed status.
    pub status: TaskStatus,
    /// The desired state.
    pub desired: TaskState,
    /// Host-mode ports, as requested by the service spec.
    pub host_ports: Vec<PortConfig>,
    pub attachments: Vec<NetworkAttachment>,
    /// The job iteration that the task belongs to.
    pub job_iteration: Option<Version>,
    /// Number of consecutive previous tasks in this slot that exited early.
    #[serde(default)]
    pub failures: u32,
    /// The generic resources assigned to the task on its node.
    #[serde(default)]
    pub generic: GenericResources,
}

impl Task {
    /// Returns `service.slot.id`, or `service.node.id` for a global service. This is also the container's name.
    #[must_use]
    pub fn name(&self) -> String {
        match (self.slot, self.node) {
            (0, Some(node)) => format!("{}.{node}.{}", self.service_name, self.id),
            _ => format!("{}.{}.{}", self.service_name, self.display_slot(), self.id),
        }
    }

    /// Returns whether the task mounts a cluster volume.
    #[must_use]
    pub fn has_cluster_volumes(&self) -> bool {
        self.spec.container.mounts.iter().any(Mount::is_cluster)
    }

    /// Returns the routes that led to the service's tasks when this task was created. Invalid route labels yield none.
    #[must_use]
    pub fn original_routes(&self) -> Vec<Route> {
        match ServiceRoutes::from_labels(&self.service_labels) {
            Ok(Some(routes)) => routes.to_tasks().cloned().collect(),
            Ok(None) | Err(_) => Vec::new(),
        }
    }

    /// Returns the slot number shown to users. It starts at 1, or at 0 for a replicated job.
    #[must_use]
    pub fn display_slot(&self) -> u64 {
        // A one-off task is a job too, but stands in for the first slot of its service, so it keeps that slot's number.
        if self.job_iteration.is_some() && !self.service_labels.contains_key(super::ONE_OFF_OF) {
            self.slot.saturating_sub(1)
        } else {
            self.slot
        }
    }
}

/// A task's attachment to a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAttachment {
    pub network: NetworkId,
    /// The task's address, with the network's prefix length.
    pub address: Cidr,
    /// Additional DNS names on the network.
    pub aliases: Vec<String>,
}

/// The states of a task, in lifecycle order. Both the observed and the desired state only increase.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[repr(u16)]
pub enum TaskState {
    /// Created by an orchestrator.
    New = 0,
    /// Swarm resources are allocated, and the task is waiting for a node.
    Pending = 64,
    /// Scheduled to a node.
    Assigned = 192,
    /// The node has received the assignment.
    Accepted = 256,
    /// The node is fetching the task's dependencies.
    Preparing = 320,
    /// Ready to start immediately.
    Ready = 384,
    /// Starting, or not yet healthy.
    Starting = 448,
    Running = 512,
    /// Exited successfully on its own.
    Complete = 576,
    /// Stopped on request.
    Shutdown = 640,
    /// Failed after it started.
    Failed = 704,
    /// Could not start.
    Rejected = 768,
    /// Only a desired state: delete the task once it has stopped.
    Remove = 800,
    /// The task's node is considered permanently lost.
    Orphaned = 832,
}

impl TaskState {
    #[must_use]
    pub fn is_terminal(self) -> bool {
        self > Self::Running
    }
}

/// The observed status of a task. Empty fields are not serialized, because statuses make up most of the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskStatus {
    pub timestamp: Timestamp,
    pub state: TaskState,
    /// Human-readable description of the state.
    pub message: String,
    /// Human-readable error. Empty if there was none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub error: String,
    /// The typed form of an error or message. Read it with [`Self::reason`].
    #[serde(default, rename = "reason", skip_serializing_if = "Option::is_none")]
    pub stored_reason: Option<TaskReason>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub container_id: Option<String>,
    /// The host PID of the container's init process, while it is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pid: Option<i32>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exit: Option<TaskExit>,
    #[serde(default, skip_serializing_if = "PortStatus::is_empty")]
    pub ports: PortStatus,
    /// The task is running but should get no new connections, because its worker is about to stop it or is recreating
    /// its container.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub draining: bool,
    /// For a terminated task, when it started running. `None` if it was never seen running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ran_from: Option<Timestamp>,
    /// The task has passed a health check, from either its service or its image.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub was_healthy: bool,
}

impl TaskStatus {
    /// Precedes the progress of the image's download in the message of a task that is being prepared.
    pub const PROGRESS_PREFIX: &str = "preparing: ";

    /// Creates a status without any container information.
    #[must_use]
    pub fn new(state: TaskState, message: impl Into<String>, timestamp: Timestamp) -> Self {
        Self {
            timestamp,
            state,
            message: message.into(),
            error: String::new(),
            stored_reason: None,
            container_id: None,
            pid: None,
            exit: None,
            ports: PortStatus::default(),
            draining: false,
            ran_from: None,
            was_healthy: false,
        }
    }

    /// Returns why the managers hold the task back or have stopped it, also if an older manager wrote the status.
    #[must_use]
    pub fn reason(&self) -> Option<TaskReason> {
        self.stored_reason.or_else(|| old_messages::task_reason(self))
    }

    /// Returns whether the task's health check has used up its retries, whether or not that has ended the task.
    #[must_use]
    pub fn has_failed_health_check(&self) -> bool {
        self.is_unhealthy() || old_messages::is_failed_health_check(&self.error)
    }

    /// Returns whether neither a registry nor another node could provide the task's image.
    #[must_use]
    pub fn lacks_image(&self) -> bool {
        old_messages::is_missing_image(&self.error)
    }

    /// Returns whether the task was running and its worker is recreating the container after a host reboot.
    #[must_use]
    pub fn is_restarting(&self) -> bool {
        self.state == TaskState::Running && self.draining && self.pid.is_none()
    }

    /// Returns the effective state, which falls back to `Starting` while the container is being recreated.
    #[must_use]
    pub fn effective_state(&self) -> TaskState {
        if self.is_restarting() {
            TaskState::Starting
        } else {
            self.state
        }
    }

    /// Returns when the task started running, or `None` if it was never seen running.
    #[must_use]
    pub fn running_since(&self) -> Option<Timestamp> {
        if self.state == TaskState::Running {
            Some(self.timestamp)
        } else {
            self.ran_from
        }
    }
}

/// How a container exited.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskExit {
    /// The exit status, or 128 + signal.
    pub code: i32,
    /// The kernel's OOM killer killed the container.
    pub oom_killed: bool,
    /// The error with which its log ends. Added in format version 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub logged_error: Option<LoggedError>,
}

/// The observed state of a task's published ports.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PortStatus {
    /// Host-mode ports, with all port numbers allocated.
    pub ports: Vec<PortConfig>,
    /// The address to which the ports are bound. An unspecified address means all addresses.
    pub host_address: Option<IpAddr>,
    /// The address families on which the task listens, for published ports of either mode.
    pub listening: Listening,
    /// Whether the task was listening, for each port of the service's routes, both at the task's creation and now. An
    /// older worker reports no ports.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub routed: BTreeMap<u16, bool>,
}

impl PortStatus {
    /// Returns whether a route's port was found open.
    #[must_use]
    pub fn is_open(&self, port: u16) -> bool {
        self.routed.get(&port) == Some(&true)
    }

    /// Returns whether a route's port was found closed.
    #[must_use]
    pub fn is_closed(&self, port: u16) -> bool {
        self.routed.get(&port) == Some(&false)
    }

    fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}
