//! Where new connections to a service go, and how much came to its tasks.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Listening, NodeId, Task, TaskId, TaskState};

/// What the kernel counted in a task's network namespace since the task began. What the task said to itself counts too,
/// but for its bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskTraffic {
    /// TCP connections that came to it.
    pub accepted: u64,
    /// TCP connections that it opened.
    pub opened: u64,
    /// TCP connections that stood and were ended by a reset, of either side.
    pub resets: u64,
    /// Bytes that came, by whatever protocol.
    pub bytes_received: u64,
    /// Bytes that went.
    pub bytes_sent: u64,
}

/// How a task stands in balancing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum EndpointState {
    /// It does not answer yet: it gets no connections.
    Warming,
    /// It gets new connections.
    Active,
    /// Others can't reach its host: it gets new connections only if no other task could.
    Avoided,
    /// It gets no new connections; those that it has go on until it ends.
    Draining,
}

impl EndpointState {
    /// Of a task that has not ended.
    #[must_use]
    pub fn of(task: &Task, is_host_reached: bool) -> Self {
        let is_warming = task.status.present_state() < TaskState::Running;
        if task.desired >= TaskState::Shutdown || (task.status.draining && !is_warming) {
            Self::Draining
        } else if is_warming {
            Self::Warming
        } else if is_host_reached {
            Self::Active
        } else {
            Self::Avoided
        }
    }

    /// As people read it.
    #[must_use]
    pub fn word(self) -> &'static str {
        match self {
            Self::Warming => "warming",
            Self::Active => "active",
            Self::Avoided => "avoided",
            Self::Draining => "draining",
        }
    }
}

/// A task of a service, as those see it who connect.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskEndpoint {
    /// Which.
    pub task: TaskId,
    /// `service.slot`, or `service.node` in a global service.
    pub name: String,
    /// Where it is.
    pub node: NodeId,
    /// The name of that host.
    pub hostname: String,
    /// How it stands.
    pub state: EndpointState,
    /// Where connections to it go: one address for each of its networks.
    pub addresses: Vec<IpAddr>,
    /// Who can be answered.
    #[serde(default)]
    pub listening: Listening,
    /// `None`: its host did not say so in time.
    pub traffic: Option<TaskTraffic>,
}
