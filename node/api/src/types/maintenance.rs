//! Types for `/shoal/swarm/maintenance`.
//!
//! A run is one command that takes nodes down in turn. It needs a grant from the leader for each node.

use serde::{Deserialize, Serialize};
use shoal_syntax::maintenance::{MaintenancePurpose, RunState};

use super::Timestamp;

/// The swarm's unfinished run. Every request responds with it, or with `null`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MaintenanceRun {
    #[serde(rename = "ID")]
    pub id: String,
    pub owner: String,
    pub purpose: MaintenancePurpose,
    /// A digest of the command's arguments. It is empty for a client that asks for no grants.
    pub arguments: String,
    pub state: RunState,
    pub created_at: Timestamp,
    /// When its client was last heard from.
    pub renewed_at: Timestamp,
    /// The node that may be down. Empty if there is none.
    #[serde(rename = "NodeID")]
    pub node_id: String,
}

/// The body of `POST /shoal/swarm/maintenance`. `Token` is a random text that identifies the client.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "Action", rename_all = "lowercase", rename_all_fields = "PascalCase")]
pub enum MaintenanceRequest {
    Begin {
        token: String,
        owner: String,
        purpose: MaintenancePurpose,
        arguments: String,
        /// The ID of the abandoned run to continue.
        resumes: Option<String>,
    },
    Grant {
        token: String,
        node: String,
    },
    Release {
        token: String,
    },
    Stop {
        token: String,
    },
    Finish {
        token: String,
    },
    Cancel,
    /// The request has no body.
    #[default]
    #[serde(skip)]
    Missing,
}

/// The body of `POST /shoal/swarm/maintenance/renew`, which a client sends every few seconds.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct MaintenanceRenewal {
    pub token: String,
}
