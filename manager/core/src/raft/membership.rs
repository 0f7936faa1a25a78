//! A Raft member's role, and changes of the membership.

/// A member's current role.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// It is the leader, and has applied all entries from earlier terms.
    Leader { term: u64 },
    /// It is not the leader, or has not caught up as leader yet.
    Follower {
        /// The leader's Raft ID, or zero if it is unknown.
        leader: u64,
    },
}

/// A change of the Raft membership.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum MembershipChange {
    /// Adds a member that receives the log but does not vote.
    AddLearner(u64),
    /// Adds a voter, or promotes a learner.
    AddVoter(u64),
    Remove(u64),
}
