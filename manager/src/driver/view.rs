//! The driver state that other tasks can read without sending a request.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_manager_core::{Leadership, Member};
use shoal_proto::model::{Cluster, Timestamp};

/// Published whenever it changes. On a follower it may lag behind the leader.
#[derive(Debug, Clone)]
pub(crate) struct View {
    pub(crate) leadership: Leadership,
    /// When `leadership` last changed, or the manager started.
    pub(crate) leadership_since: Timestamp,
    /// The cluster object; `None` until it has been replicated.
    pub(crate) cluster: Option<Arc<Cluster>>,
    /// All managers, this one included.
    pub(crate) members: Vec<Member>,
    /// The Raft IDs of the voting members. The others are learners that are still catching up.
    pub(crate) voters: Vec<u64>,
    /// The Raft IDs of the connected peers.
    pub(crate) reachable: BTreeSet<u64>,
    /// Set if this manager has halted on Raft data that it cannot decode: the error message for users.
    pub(crate) halted: Option<String>,
}

impl Default for View {
    fn default() -> Self {
        Self {
            leadership: Leadership::Follower { leader: None },
            leadership_since: crate::log_broker::now(),
            cluster: None,
            members: Vec::new(),
            voters: Vec::new(),
            reachable: BTreeSet::new(),
            halted: None,
        }
    }
}

impl View {
    pub(crate) fn is_leader(&self) -> bool {
        matches!(self.leadership, Leadership::Leader)
    }

    /// Returns whether this manager is the leader or is connected to it.
    pub(crate) fn is_leader_reachable(&self) -> bool {
        match &self.leadership {
            Leadership::Leader => true,
            Leadership::Follower { leader } => leader
                .as_ref()
                .is_some_and(|leader| self.reachable.contains(&leader.raft_id)),
        }
    }

    /// Returns the leader's host:port if the leader is known and is another manager.
    pub(crate) fn leader_address(&self) -> Option<&str> {
        match &self.leadership {
            Leadership::Follower { leader: Some(leader) } => Some(&leader.address),
            _ => None,
        }
    }
}
