//! Remembers which nodes refuse connections from their peers, so that a firewall delays one deployment and not all.
//!
//! Firewalls that were set up for Docker Swarm open TCP 2377 only on managers.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{NodeId, Timestamp};

use crate::limits::{UNREACHABLE_PEER_MEMORY, UNREACHABLE_PEERS_BLOCKED};

/// The outcomes of recent connections between nodes.
#[derive(Debug, Default)]
pub(super) struct Reachability {
    /// The nodes that could not be reached and have never served an image, each with the time at which that expires.
    unreachable: BTreeMap<NodeId, Timestamp>,
    /// The nodes that have served an image.
    reached: BTreeSet<NodeId>,
}

impl Reachability {
    /// Records that a peer could not connect to the node. That is ignored for a node that has served an image.
    pub(super) fn failed(&mut self, node: NodeId, now: Timestamp) {
        if !self.reached.contains(&node) {
            self.unreachable.insert(node, now + UNREACHABLE_PEER_MEMORY);
        }
    }

    /// Records that a peer got an image from the node.
    pub(super) fn served(&mut self, node: NodeId) {
        self.unreachable.remove(&node);
        self.reached.insert(node);
    }

    /// Forgets a node that has lost its session, which explains a failed connection without a firewall.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.unreachable.remove(&node);
        self.reached.remove(&node);
    }

    /// Forgets the failures that are too old.
    pub(super) fn expire(&mut self, now: Timestamp) {
        self.unreachable.retain(|_, until| *until > now);
    }

    /// Returns whether a peer has recently failed to connect to the node.
    pub(super) fn is_unreachable(&self, node: NodeId) -> bool {
        self.unreachable.contains_key(&node)
    }

    /// Returns whether so many workers are unreachable that the untried ones probably are too.
    pub(super) fn is_blocked(&self, is_manager: impl Fn(NodeId) -> bool) -> bool {
        let failures = self.unreachable.keys().filter(|node| !is_manager(**node)).count();
        if failures < UNREACHABLE_PEERS_BLOCKED {
            return false;
        }
        let successes = self.reached.iter().filter(|node| !is_manager(**node)).count();
        successes < failures
    }
}
