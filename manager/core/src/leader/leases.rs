//! Leases for workers that run at-most-one tasks. A lease is renewed only after a quorum confirms that this manager is
//! still the leader.
//!
//! This module tracks the latest possible expiry of each lease. When a node's heartbeats time out, that time is written to the
//! store.

use std::collections::BTreeMap;

use shoal_proto::model::{LEASE_EXPIRY, NodeId, NodeState, Timestamp};

use super::LeaderState;
use super::read_index::Renewal;
use crate::{Output, SessionId};

/// The leader's view of all leases.
#[derive(Debug)]
pub(super) struct Leases {
    until: BTreeMap<NodeId, Timestamp>,
    /// The time by which all leases granted by previous leaders have expired.
    inherited: Timestamp,
}

impl Leases {
    pub(super) fn new(now: Timestamp) -> Self {
        Self {
            until: BTreeMap::new(),
            inherited: now + LEASE_EXPIRY,
        }
    }

    /// Returns until when a task may run on the node under its lease.
    pub(super) fn until(&self, node: NodeId) -> Timestamp {
        self.until.get(&node).copied().unwrap_or_default().max(self.inherited)
    }
}

impl LeaderState {
    /// Extends the stored leases of down or disconnected nodes to a full lease period from now, if they had not expired
    /// at `written`, the previous leader's last write. That leader's clock may have been behind this one's, so the
    /// stored expiry could otherwise pass too early.
    pub(super) fn take_over_leases(&mut self, written: Timestamp) {
        let absent_nodes: Vec<NodeId> = self
            .pending_state
            .tables()
            .nodes()
            .filter(|node| node.status.leased_until > written)
            .filter(|node| matches!(node.status.state, NodeState::Down | NodeState::Disconnected))
            .map(|node| node.id)
            .collect();
        for node in absent_nodes {
            let until = self.leases.until(node);
            self.pending_state.change(node, |node| node.status.leased_until = until);
        }
    }

    /// Handles a worker's request to renew its lease.
    pub(crate) fn renew(&mut self, node: NodeId, session: SessionId, number: u64) -> Option<Output> {
        let rejection = self.heartbeat(node, session);
        if rejection.is_none() {
            self.read_index.queue_renewal(Renewal { node, session, number });
        }
        rejection
    }

    /// Grants a renewal that a quorum has confirmed. Returns `None` if the session has ended in the meantime.
    pub(super) fn grant_renewal(&mut self, renewal: Renewal) -> Option<Output> {
        let Renewal { node, session, number } = renewal;
        if !self.dispatcher.is_open(node, session) {
            return None;
        }
        let until = self.now + LEASE_EXPIRY;
        self.leases.until.insert(node, until);
        // A node that is shutting down is already marked down, but still renews its lease. Store each renewal, because
        // a next leader of an older release would see only that the node is down, and rely on the stored expiry.
        let stored = self.pending_state.tables().node(node);
        if stored.is_some_and(|node| node.status.is_shutting_down()) {
            self.pending_state.change(node, |node| node.status.leased_until = until);
        }
        Some(Output::Renewed { node, session, number })
    }
}
