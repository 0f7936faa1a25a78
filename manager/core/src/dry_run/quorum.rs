//! Computes the effect of losing managers on the Raft quorum.

use std::collections::BTreeSet;

use shoal_proto::model::NodeId;

use crate::reconcile::membership::MembersView;
use crate::store::Tables;

/// Counts of Raft voters.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Quorum {
    pub(super) voters: usize,
    pub(super) reachable: usize,
    /// The voters that are assumed lost.
    pub(super) lost: usize,
}

impl Quorum {
    /// Counts the voters as if these nodes were lost.
    pub(super) fn without(tables: &Tables, members: &MembersView, lost: &BTreeSet<NodeId>) -> Self {
        let lost_raft_ids: BTreeSet<u64> = lost
            .iter()
            .filter_map(|node| tables.node(*node)?.manager.as_ref())
            .map(|manager| manager.raft_id)
            .collect();
        let (lost_voters, remaining): (Vec<_>, Vec<_>) =
            members.voters.iter().partition(|(id, _)| lost_raft_ids.contains(*id));
        Self {
            voters: members.voters.len(),
            reachable: remaining.iter().filter(|(_, health)| health.reachable).count(),
            lost: lost_voters.len(),
        }
    }

    fn majority(self) -> usize {
        self.voters / 2 + 1
    }

    /// Returns whether the loss leaves no majority.
    pub(super) fn is_lost(self) -> bool {
        self.lost > 0 && self.reachable < self.majority()
    }

    /// Returns how many more voters can be lost without losing quorum.
    pub(super) fn expendable(self) -> usize {
        self.reachable.saturating_sub(self.majority())
    }
}
