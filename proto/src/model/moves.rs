//! Moves of a standalone container, or of a task's local volumes, from one node to another.
//!
//! The managers store a [`Move`] and advance its phase. Each of its two nodes receives it in a [`MoveAssignment`] and
//! answers with a [`MoveReport`]. docs/internals/moves.md describes the protocol.
//!
//! A *group* is a set of services that must run on the same node, and therefore move together.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Confinement, Meta, MoveId, NodeId, Reference, ServiceId, Task, TaskAssignment, TaskId};

/// A move in the state store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    pub id: MoveId,
    pub meta: Meta,
    pub subject: MoveSubject,
    pub source: NodeId,
    pub target: NodeId,
    /// The node that has the authoritative copy. The commit changes it from `source` to `target`.
    pub home: NodeId,
    pub phase: MovePhase,
    /// Why the move was aborted or abandoned.
    pub error: String,
    /// The source has acted on the outcome, or has left the swarm.
    pub source_done: bool,
    /// The target has acted on the outcome, or has left the swarm.
    pub target_done: bool,
    /// The slot's tasks may run only on `home`. This lasts until a task runs there, or the slot needs none.
    pub holds_slot: bool,
    /// The tasks that were stopped for the move.
    pub stopped: Vec<TaskId>,
    /// Set if a deployer has asked for the move, so that the source checks who owns the volumes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confinement: Option<Confinement>,
}

impl Move {
    /// Returns whether neither node has anything left to do.
    #[must_use]
    pub fn is_finished(&self) -> bool {
        self.source_done && self.target_done
    }

    /// Returns whether the node takes part in the move and has something left to do.
    #[must_use]
    pub fn awaits(&self, node: NodeId) -> bool {
        (node == self.source && !self.source_done) || (node == self.target && !self.target_done)
    }
}

/// What a move transfers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveSubject {
    /// A standalone container with its configuration, writable layer and local volumes.
    Container {
        /// The full container ID.
        id: String,
        /// Without a leading slash.
        name: String,
    },
    /// The local volumes of one slot of a replicated service, or of its whole group. New tasks replace the old ones.
    Task {
        service: ServiceId,
        service_name: String,
        slot: u64,
        /// Volume names, with templates expanded.
        volumes: Vec<String>,
        /// The sorted names of the services in the slot's group, if it has one. All their slots move.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        members: Vec<String>,
    },
}

impl MoveSubject {
    /// Returns the service and the slot number, unless the subject is a standalone container.
    #[must_use]
    pub fn slot(&self) -> Option<(ServiceId, u64)> {
        match self {
            Self::Container { .. } => None,
            Self::Task { service, slot, .. } => Some((*service, *slot)),
        }
    }

    /// Returns the names of a slot's volumes. The managers do not know those of a standalone container.
    #[must_use]
    pub fn volumes(&self) -> &[String] {
        match self {
            Self::Container { .. } => &[],
            Self::Task { volumes, .. } => volumes,
        }
    }

    /// Returns the names of the services that move, or nothing unless the subject is a group.
    #[must_use]
    pub fn members(&self) -> &[String] {
        match self {
            Self::Container { .. } => &[],
            Self::Task { members, .. } => members,
        }
    }

    /// Returns whether the subject is a group that has this service.
    #[must_use]
    pub fn has_member(&self, service_name: &str) -> bool {
        self.members()
            .iter()
            .any(|member| member.eq_ignore_ascii_case(service_name))
    }

    /// Returns whether the task's slot moves, either by itself or with its group. A one-off task has the name of its
    /// service, so it belongs to that service's group. A global task, which has slot 0, never moves with a group.
    #[must_use]
    pub fn includes(&self, task: &Task) -> bool {
        self.slot() == Some((task.service, task.slot)) || (task.slot > 0 && self.has_member(&task.service_name))
    }
}

/// Formats as `container NAME`, `task SERVICE.SLOT` or `the group of SERVICE`.
impl fmt::Display for MoveSubject {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Container { name, .. } => write!(out, "container {name}"),
            Self::Task {
                service_name, members, ..
            } if !members.is_empty() => {
                write!(out, "the group of {service_name}")
            }
            Self::Task { service_name, slot, .. } => write!(out, "task {service_name}.{slot}"),
        }
    }
}

/// The phases of a move, in order. The last three are its possible outcomes, which never change.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MovePhase {
    /// The source checks that the subject can be moved.
    Checking,
    /// The target checks that it can take the subject, and copies it while it runs.
    Copying,
    /// The source fences and stops the subject. The target copies what changed, and verifies the result.
    Stopping,
    /// The target's copy is authoritative. The target makes it visible and starts it.
    Committed,
    /// The subject has started on the target, so the source drops the old copy.
    Started,
    /// The move failed before the commit. The target drops its copy, and the source restarts what it stopped.
    Aborted,
    /// The managers cannot tell whether the target's copy has been used. Both nodes keep what they have, and neither
    /// starts a standalone container.
    Abandoned,
}

impl MovePhase {
    #[must_use]
    pub fn is_outcome(self) -> bool {
        self > Self::Committed
    }
}

/// A move as it is sent to one of its nodes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveAssignment {
    pub id: MoveId,
    pub subject: MoveSubject,
    pub source: NodeId,
    pub target: NodeId,
    pub phase: MovePhase,
    /// host:port at which the source accepts connections from other nodes.
    pub source_address: String,
    /// For the target in phase `Copying`: a task like the one that it will run, to check its mounts and networks and
    /// to fetch its image. Templates are not expanded.
    pub task: Option<Box<TaskAssignment>>,
    /// For a group: a task like `task` for each of its other services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub other_tasks: Vec<TaskAssignment>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confinement: Option<Confinement>,
}

impl MoveAssignment {
    /// Returns the tasks for which the target prepares.
    pub fn tasks(&self) -> impl Iterator<Item = &TaskAssignment> {
        self.task.as_deref().into_iter().chain(&self.other_tasks)
    }
}

/// A node's reports on all of its moves.
pub type MoveReports = BTreeMap<MoveId, MoveReport>;

/// The state of a move on one of its nodes.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveReport {
    /// The last phase whose work this node has completed.
    pub completed: Option<MovePhase>,
    /// Why the current step failed. Before the commit this aborts the move. After it, the node keeps trying.
    pub error: Option<String>,
    pub progress: MoveProgress,
}

/// The progress of copying, in bytes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct MoveProgress {
    /// The size of the data that the current pass covers.
    pub total: u64,
    /// How much of that has been copied or found unchanged.
    pub done: u64,
    /// What all passes have sent over the network.
    pub sent: u64,
}

/// How a user names the subject of a new move.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveRequest {
    /// A standalone container. The managers do not know these, so the caller supplies its node, full ID and name.
    Container { node: NodeId, id: String, name: String },
    /// `SERVICE.SLOT`, a task's name or ID, or a service that has one replica or is in a group.
    Task { reference: Reference },
}

/// A move, with the status that only the leader knows.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveView {
    #[serde(rename = "move")]
    pub object: Move,
    /// The source's display name.
    pub source_name: String,
    /// The target's display name.
    pub target_name: String,
    pub progress: MoveProgress,
    /// Why a step after the commit or the outcome keeps failing, such as the start on the target. Usually empty.
    pub obstacle: String,
}
