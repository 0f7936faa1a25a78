//! Planned maintenance of nodes.
//!
//! A *run* is one command that takes nodes down in turn, such as `shoal node reboot --all`. A swarm has at most one.
//! The run needs a *grant* from the leader for each node, and has one at a time.

use serde::{Deserialize, Serialize};
pub use shoal_syntax::maintenance::{MaintenancePurpose, RunState};

use super::{MaintenanceRunId, Meta, NodeId, Reference, Timestamp};

/// A run that has not finished. It began at `meta.created_at`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceRun {
    pub id: MaintenanceRunId,
    pub meta: Meta,
    /// Who has begun or last resumed it, such as `alice@laptop`.
    pub owner: String,
    pub purpose: MaintenancePurpose,
    /// A digest of the command's arguments. Only a command with the same ones resumes the run.
    pub arguments: String,
    pub driver: RunDriver,
    /// When the client last showed that it is alive.
    pub renewed_at: Timestamp,
    /// The node that may be down.
    pub granted: Option<NodeId>,
}

/// The process that carries a run out.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RunDriver {
    /// The client with this random token.
    Client(String),
    /// A client from before format version 17, which only sets labels on nodes.
    EarlierClient,
    /// The client has given up.
    Stopped,
}

/// A change of the swarm's run. Each can be repeated. `token` identifies the client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MaintenanceRequest {
    /// Starts a run in place of an abandoned one, or continues the abandoned run `resumes`.
    Begin {
        token: String,
        owner: String,
        purpose: MaintenancePurpose,
        arguments: String,
        resumes: Option<MaintenanceRunId>,
    },
    /// Shows that the client is alive.
    Renew { token: String },
    /// Asks whether the node may go down. A repeated request is judged anew.
    Grant { token: String, node: Reference },
    /// Returns the grant, because the node is back or has left.
    Release { token: String },
    /// Abandons the run, so that it can be resumed at once.
    Stop { token: String },
    /// Deletes the run, which is complete or has changed nothing.
    Finish { token: String },
    /// Deletes an abandoned run.
    Cancel,
}

/// A run as the leader judges it now.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MaintenanceView {
    pub run: MaintenanceRun,
    pub state: RunState,
}
