//! Reconciles Raft membership with the nodes' desired roles. Learners that have caught up become voters, and demoted
//! managers are removed.
//!
//! Only one change happens at a time, and never one that would lose quorum. A leader that must leave transfers
//! leadership first.

use std::collections::BTreeMap;
use std::fmt;

use shoal_proto::model::{NodeId, Role};

use crate::limits::LEARNER_LAG;
use crate::store::Tables;

/// The leader's view of the Raft members.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct MembersView {
    /// The leader's Raft ID.
    pub own: u64,
    /// The voters, by Raft ID.
    pub voters: BTreeMap<u64, MemberHealth>,
    /// The non-voting members that are catching up, by Raft ID.
    pub learners: BTreeMap<u64, MemberHealth>,
}

/// The leader's view of one member.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MemberHealth {
    /// The member has responded recently.
    pub reachable: bool,
    /// The number of log entries that it is behind.
    pub lag: u64,
}

/// A single membership change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MembershipStep {
    /// A learner becomes a voter.
    Promote(u64),
    /// Removes a member.
    Remove {
        raft_id: u64,
        /// The member's node, unless it has been removed.
        node: Option<NodeId>,
    },
    /// Transfers leadership to another member.
    Transfer(u64),
}

/// Why a member can't be removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum RemovalError {
    /// It is the only voter.
    #[error("attempting to demote the last manager of the swarm")]
    Last,
    /// Too few of the remaining voters are reachable.
    #[error("can't remove member from the raft: this would result in a loss of quorum")]
    Quorum,
}

impl MembersView {
    /// Checks that Raft keeps a quorum without this member.
    ///
    /// # Errors
    /// Fails if it is the last voter, or a majority of the remaining voters is not reachable.
    pub fn can_remove(&self, raft_id: u64) -> Result<(), RemovalError> {
        if !self.voters.contains_key(&raft_id) {
            return Ok(());
        }
        let mut remaining: usize = 0;
        let mut reachable: usize = 0;
        for (_, health) in self.voters.iter().filter(|(id, _)| **id != raft_id) {
            remaining += 1;
            if health.reachable {
                reachable += 1;
            }
        }
        if remaining == 0 {
            return Err(RemovalError::Last);
        }
        if reachable < remaining / 2 + 1 {
            return Err(RemovalError::Quorum);
        }
        Ok(())
    }

    /// Returns the best target for a leadership transfer: the reachable voter, other than the leader, with the least
    /// lag.
    #[must_use]
    pub fn transfer_target(&self) -> Option<u64> {
        let others = self
            .voters
            .iter()
            .filter(|(id, health)| **id != self.own && health.reachable);
        others.min_by_key(|(id, health)| (health.lag, **id)).map(|(id, _)| *id)
    }
}

/// Returns the next change, or `None` if membership matches the desired roles or no change is possible now.
#[must_use]
pub fn decide(tables: &Tables, members: &MembersView) -> Option<MembershipStep> {
    let is_wanted = |raft_id: &u64| {
        tables
            .manager(*raft_id)
            .is_some_and(|node| node.spec.role == Role::Manager)
    };
    let caught_up_learner = members
        .learners
        .iter()
        .find(|(id, health)| is_wanted(id) && health.reachable && health.lag <= LEARNER_LAG);
    if let Some((raft_id, _)) = caught_up_learner {
        return Some(MembershipStep::Promote(*raft_id));
    }
    let member_ids = members.learners.keys().chain(members.voters.keys());
    // Remove other members first, so that leadership moves at most once.
    let mut must_leader_leave = false;
    for &raft_id in member_ids {
        if is_wanted(&raft_id) || members.can_remove(raft_id).is_err() {
            continue;
        }
        if raft_id != members.own {
            let node = tables.manager(raft_id).map(|node| node.id);
            return Some(MembershipStep::Remove { raft_id, node });
        }
        must_leader_leave = true;
    }
    if must_leader_leave {
        return members.transfer_target().map(MembershipStep::Transfer);
    }
    None
}

impl fmt::Display for MembershipStep {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Promote(raft_id) => write!(out, "promote {raft_id}"),
            Self::Remove {
                raft_id,
                node: Some(node),
            } => write!(out, "remove {raft_id} ({node})"),
            Self::Remove { raft_id, node: None } => write!(out, "remove {raft_id}"),
            Self::Transfer(raft_id) => write!(out, "transfer to {raft_id}"),
        }
    }
}
