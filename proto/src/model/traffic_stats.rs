//! The load-balancing state and traffic counters of a service's tasks.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Listening, NodeId, Service, Task, TaskId, TaskState};

/// Kernel counters from a task's network namespace, since the task started. Loopback traffic is included in the
/// connection counts but not in the byte counts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskTraffic {
    /// Incoming TCP connections.
    pub accepted: u64,
    /// Outgoing TCP connections.
    pub opened: u64,
    /// Established TCP connections that either side reset.
    pub resets: u64,
    /// Bytes received, over all protocols.
    pub bytes_received: u64,
    /// Bytes sent, over all protocols.
    pub bytes_sent: u64,
}

/// A task's load-balancing state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointState {
    /// The task is not ready yet and gets no connections.
    Warming,
    /// The task gets new connections.
    Active,
    /// Other nodes cannot reach the task's node. It gets new connections only if no other task can take them.
    Avoided,
    /// The task gets no new connections. Existing ones continue until it exits.
    Draining,
    /// The task gets only a share of the requests to its routes.
    Canary,
}

impl EndpointState {
    /// Returns the state of a task that has not terminated.
    #[must_use]
    pub fn for_task(task: &Task, service: Option<&Service>, is_node_reachable: bool) -> Self {
        let is_warming = task.status.effective_state() < TaskState::Running;
        if task.desired >= TaskState::Shutdown || (task.status.draining && !is_warming) {
            Self::Draining
        } else if is_warming {
            Self::Warming
        } else if service.is_some_and(|service| service.is_canary_slot(task.slot)) {
            Self::Canary
        } else if is_node_reachable {
            Self::Active
        } else {
            Self::Avoided
        }
    }

    /// Returns the display name of the state.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Warming => "warming",
            Self::Active => "active",
            Self::Avoided => "avoided",
            Self::Draining => "draining",
            Self::Canary => "canary",
        }
    }
}

/// A task as a load-balancing endpoint of its service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskEndpoint {
    pub task: TaskId,
    /// `service.slot`, or `service.node` in a global service.
    pub name: String,
    pub node: NodeId,
    /// The node's hostname.
    pub hostname: String,
    pub state: EndpointState,
    /// The task's address on each of its networks.
    pub addresses: Vec<IpAddr>,
    /// The address families on which the task accepts connections.
    #[serde(default)]
    pub listening: Listening,
    /// `None` if the node did not report in time.
    pub traffic: Option<TaskTraffic>,
}
