//! The record of the node on which a service runs with the others that share its state.
//!
//! internals/volume-records.md describes how homes are chosen.

use serde::{Deserialize, Serialize};
use shoal_syntax::label::HOME;

use super::{HomeId, Meta, NodeId, ServiceSpec};

/// The home node of one service. It is identified by the service's name, so it outlives the service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Home {
    pub id: HomeId,
    pub meta: Meta,
    pub service: String,
    /// Empty if the service is in no stack.
    pub stack: String,
    /// The node may have been removed from the swarm.
    pub node: NodeId,
    /// The node's host name when the record was written.
    pub hostname: String,
    /// The host paths on that node in which the service keeps data, followed by those of earlier specs, newest first.
    pub paths: Vec<String>,
}

/// A home, with what follows from the rest of the swarm's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeView {
    /// Has the node's present host name.
    pub home: Home,
    pub is_node_removed: bool,
}

impl ServiceSpec {
    /// Returns whether the tasks run only on a home node. A one-off job has the home of its service.
    #[must_use]
    pub fn has_home(&self) -> bool {
        !self.mode.is_global() && self.labels.get(HOME).is_some_and(|value| value == "true")
    }
}
