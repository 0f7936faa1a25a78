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
    /// The services that share the slot's data, and therefore all move with it.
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
    /// The source checks that the container or task can move.
    #[default]
    Checking,
    /// The data is copied while the container or task still runs.
    Copying,
    /// The source stops it, and sends the last changes.
    Stopping,
    /// The target's copy is now the current data, and the target starts the container or task.
    Committed,
    /// It runs on the target, and the source drops its copy.
    Started,
    /// The move failed or was cancelled before the commit. The source restarts what it stopped.
    Aborted,
    /// The move was given up when it may already have been committed, for example by a forced cancellation.
    Abandoned,
}

/// The progress of copying, in bytes. Data is copied in passes, each of which sends what has changed since the last.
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
