//! Responses of the endpoints that move a container, or a task with its volumes, to another node.

use serde::{Deserialize, Serialize};

use super::json::unset;
use super::{HostName, Timestamp};

/// A move and its current status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Move {
    #[serde(rename = "ID")]
    pub id: String,
    pub created_at: Timestamp,
    /// `container` or `task`.
    pub kind: String,
    /// The container's name, or `SERVICE.SLOT`.
    pub name: String,
    /// The services of the slot's group, which all move.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub members: Vec<String>,
    pub from: HostName,
    pub to: HostName,
    pub phase: MovePhase,
    /// Both nodes have cleaned up.
    pub finished: bool,
    /// The slot had no task to stop. Set from the phase `stopping` on.
    #[serde(skip_serializing_if = "unset")]
    pub idle: bool,
    pub progress: MoveProgress,
    /// Why the move was aborted or abandoned.
    #[serde(skip_serializing_if = "unset")]
    pub error: String,
    /// Why the start on the target, or the cleanup, keeps failing.
    #[serde(skip_serializing_if = "unset")]
    pub obstacle: String,
}

/// The phases of a move, in order. The last three are its possible outcomes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MovePhase {
    #[default]
    Checking,
    Copying,
    Stopping,
    Committed,
    Started,
    Aborted,
    Abandoned,
}

/// The progress of copying, in bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MoveProgress {
    /// The size of the data that the current pass covers.
    pub total: u64,
    /// How much of that has been copied or found unchanged.
    pub done: u64,
    /// What all passes have sent over the network.
    pub sent: u64,
}
