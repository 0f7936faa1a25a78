//! Election timeouts. The order in which members campaign after losing a leader is fixed in advance, and everything
//! else is determined by the seed.
//!
//! Members that lose contact with the leader campaign one after another, in the order of their Raft IDs and two ticks
//! apart. They never split the vote, and the first is elected before the second starts. If no leader was known, or
//! after an election without a winner, timeouts are random.
//!
//! A candidate starts with a pre-vote. A member that heard from the leader more recently does not respond yet, so the
//! pre-vote is repeated on each tick. A member that grants it delays its own campaign to give the candidate time. A
//! member that rejects it because its own log is longer has the better chance, and campaigns at once.
//!
//! raft-rs picks a timeout from the thread's RNG whenever it resets its election clock, and reads it only when it
//! ticks. This module overwrites it just before each tick, and picks a new value whenever the clock was reset, so the
//! raft-rs value is never used.

use std::ops::Range;

use raft::eraftpb::{Message, MessageType};
use raft::{INVALID_ID, Raft, RawNode, StateRole, Storage};

use crate::limits::{ELECTION_STAGGER_TICKS, ELECTION_TIMEOUT_SPREAD, PRE_VOTE_TICKS};
use crate::random::Random;

/// The current election timeout.
#[derive(Debug)]
pub(super) struct ElectionTimeout {
    random: Random,
    /// The range of the random timeouts, in ticks.
    bounds: Range<usize>,
    /// The randomly chosen timeout.
    random_ticks: usize,
    /// The value that the election clock of raft-rs should have at the next tick, unless it is reset.
    expected_elapsed: usize,
    /// The term at the last tick.
    term: u64,
    /// Do not campaign before this tick count, because another member is about to be elected.
    yields_until: usize,
    /// A member with a shorter log has requested a pre-vote, so this member should campaign at the next tick.
    has_longer_log: bool,
}

impl ElectionTimeout {
    /// Creates timeouts within `bounds`, in ticks.
    pub(super) fn new(random: Random, bounds: Range<usize>) -> Self {
        let mut timeout = Self {
            random,
            random_ticks: bounds.start,
            bounds,
            expected_elapsed: 0,
            term: 0,
            yields_until: 0,
            has_longer_log: false,
        };
        timeout.randomize();
        timeout
    }

    /// Ticks the node with this timeout, and campaigns early if that is due.
    pub(super) fn tick<T: Storage>(&mut self, node: &mut RawNode<T>) {
        self.override_timeout(node);
        let was_pre_candidate = node.raft.state == StateRole::PreCandidate;
        node.tick();
        let has_longer_log = std::mem::take(&mut self.has_longer_log);
        let repeats_pre_vote = was_pre_candidate && node.raft.election_elapsed <= PRE_VOTE_TICKS;
        let is_due = match node.raft.state {
            StateRole::PreCandidate => has_longer_log || repeats_pre_vote,
            StateRole::Follower => has_longer_log && !has_recent_leader(&node.raft) && node.raft.promotable(),
            StateRole::Candidate | StateRole::Leader => false,
        };
        if is_due {
            // This cannot fail for a member that is eligible for election.
            let _ = node.campaign();
        }
    }

    /// Observes a message from another member before raft-rs handles it.
    pub(super) fn observe<T: Storage>(&mut self, raft: &Raft<T>, message: &Message) {
        if message.get_msg_type() != MessageType::MsgRequestPreVote
            || has_recent_leader(raft)
            || message.term <= raft.term
        {
            return;
        }
        if raft.raft_log.is_up_to_date(message.index, message.log_term) {
            self.yields_until = raft.election_elapsed + PRE_VOTE_TICKS;
        } else {
            self.has_longer_log = true;
        }
    }

    fn override_timeout<T: Storage>(&mut self, node: &mut RawNode<T>) {
        let raft = &mut node.raft;
        if raft.election_elapsed < self.expected_elapsed || raft.term != self.term {
            self.randomize();
        }
        self.term = raft.term;
        let timeout = self
            .staggered_timeout(raft)
            .unwrap_or(self.random_ticks)
            .max(self.yields_until);
        // raft-rs panics unless the timeout is below the maximum in its settings.
        let longest_allowed = self.bounds.start * ELECTION_TIMEOUT_SPREAD - 1;
        raft.set_randomized_election_timeout(timeout.min(longest_allowed));
        // The value after this tick. A lower value before the next tick reveals a reset.
        self.expected_elapsed = raft.election_elapsed + 1;
    }

    /// Returns this member's staggered timeout, or `None` if it follows no known leader. Even the first member in the
    /// order waits one tick longer than the shortest timeout, because the others grant no vote until that timeout has
    /// passed for them too.
    fn staggered_timeout<T: Storage>(&self, raft: &Raft<T>) -> Option<usize> {
        let voters = raft.prs().conf().voters().ids();
        let follows_leader = raft.leader_id != INVALID_ID && raft.leader_id != raft.id;
        let earlier_voters = voters
            .iter()
            .filter(|id| *id < raft.id && *id != raft.leader_id)
            .count();
        follows_leader.then_some(self.bounds.start + 1 + earlier_voters * ELECTION_STAGGER_TICKS)
    }

    fn randomize(&mut self) {
        self.yields_until = 0;
        let Range { start: low, end: high } = self.bounds;
        self.random_ticks = low + usize::try_from(self.random.below((high - low) as u64)).unwrap_or(0);
    }
}

/// Returns whether the member has heard from its leader recently, and therefore votes for no other.
fn has_recent_leader<T: Storage>(raft: &Raft<T>) -> bool {
    raft.leader_id != INVALID_ID && raft.election_elapsed < raft.election_timeout()
}
