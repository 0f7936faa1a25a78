//! The record of a service's home: the one node on which it runs, together with the services that share its data.
//!
//! docs/internals/volume-records.md describes how homes are chosen.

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
    /// The host paths of earlier specs that have stayed on earlier homes.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub paths_elsewhere: Vec<(NodeId, String)>,
}

impl Home {
    /// Returns every host path with its node.
    pub fn all_paths(&self) -> impl Iterator<Item = (NodeId, &str)> {
        let elsewhere = self.paths_elsewhere.iter().map(|(node, path)| (*node, path.as_str()));
        self.paths
            .iter()
            .map(|path| (self.node, path.as_str()))
            .chain(elsewhere)
    }

    /// Keeps only the host paths for which `keep(node, path)` returns true.
    pub fn retain_paths(&mut self, keep: &dyn Fn(NodeId, &str) -> bool) {
        self.paths.retain(|path| keep(self.node, path));
        self.paths_elsewhere.retain(|(node, path)| keep(*node, path));
    }
}

/// A home, with the details that the leader derives from the rest of the swarm's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct HomeView {
    /// The record, with `hostname` replaced by the node's present host name.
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
