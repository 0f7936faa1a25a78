//! Proposes the leader's changes to the Raft log, and handles their commit.
//!
//! Writes collect in the pending state's *open* command. *Preparing* closes that command and fixes the log index that
//! it will get. *Proposing* hands the prepared commands to Raft. If Raft assigns another index, the pending state no
//! longer matches the log, and the leader state is dropped.

use shoal_proto::codec;

use super::barrier::Barrier;
use super::{LeaderState, LeadershipLost, PendingReply};
use crate::limits::BATCH_WEIGHT;
use crate::raft::{Committed, MembershipChange, RaftNode};
use crate::store::{Change, Difference, PreparedCommand, Tables};
use crate::versions::check_managers;
use crate::{Answer, ChangeSet, Output, RequestId, RestoreError};

/// Describes a proposal that has not been committed yet.
fn inflight(index: u64, prepared: Option<PreparedCommand>) -> ChangeSet {
    let (changes, authors) = prepared
        .map(|prepared| (prepared.changes, prepared.command.authors))
        .unwrap_or_default();
    ChangeSet {
        index,
        resynced: false,
        changes,
        authors,
    }
}

/// Applies a log entry that is not yet applied to a copy of the store.
pub(super) fn apply_entry(tables: &mut Tables, entry: &Committed) -> Result<(), RestoreError> {
    match entry.decode()? {
        Some(command) => {
            tables.apply(entry.index, command);
        }
        None => tables.advance(entry.index),
    }
    Ok(())
}

impl LeaderState {
    /// Prepares the open command once it reaches the target entry size, however many inputs arrived at once.
    pub(crate) fn prepare_if_large(&mut self) {
        if self.pending_state.weight() >= BATCH_WEIGHT {
            self.prepare_command();
        }
    }

    pub(super) fn prepare_command(&mut self) {
        let index = self.pending_state.index();
        if let Some(prepared) = self.pending_state.prepare() {
            self.prepared.push_back((index, prepared));
        }
    }

    /// Proposes all pending writes.
    pub(crate) fn propose(&mut self, raft_node: &mut RaftNode) -> Result<(), LeadershipLost> {
        self.prepare_command();
        while let Some((index, prepared)) = self.prepared.pop_front() {
            let bytes = self.encode(&prepared)?;
            let assigned_index = raft_node.propose(bytes).ok_or(LeadershipLost)?;
            if assigned_index != index {
                return Err(LeadershipLost);
            }
            self.inflight.push_back(inflight(index, Some(prepared)));
        }
        Ok(())
    }

    /// Proposes a membership change together with the pending writes.
    pub(super) fn propose_membership(
        &mut self,
        raft_node: &mut RaftNode,
        change: MembershipChange,
    ) -> Result<u64, LeadershipLost> {
        assert!(self.prepared.is_empty(), "earlier writes must be proposed first");
        let index = self.pending_state.index();
        let prepared = self.pending_state.prepare();
        let command = match &prepared {
            Some(prepared) => self.encode(prepared)?,
            None => Vec::new(),
        };
        let assigned_index = raft_node.propose_membership(change, command).ok_or(LeadershipLost)?;
        if assigned_index != index {
            return Err(LeadershipLost);
        }
        if prepared.is_none() {
            self.pending_state.skip_to(index + 1);
        }
        self.inflight.push_back(inflight(index, prepared));
        Ok(index)
    }

    /// Encodes a command for the log, unless a manager is too old to read it. Requests are checked at admission, so this
    /// fails only if a reconciler writes something new without checking first. The leader then discards its pending writes.
    fn encode(&self, prepared: &PreparedCommand) -> Result<Vec<u8>, LeadershipLost> {
        for change in &prepared.changes {
            if let Change::Cluster(Difference {
                before: Some(before),
                after: Some(after),
            }) = change
            {
                check_managers(self.pending_state.tables(), before.format_version, after.format_version)
                    .map_err(|_| LeadershipLost)?;
            }
        }
        // The entry stays in memory until the next snapshot, so copy it to drop the encoder's spare capacity.
        Ok(codec::encode(&prepared.command)
            .map_err(|_| LeadershipLost)?
            .as_slice()
            .to_vec())
    }

    /// Returns the changes of a committed entry if this leader proposed it in this term.
    pub(crate) fn committed(&mut self, index: u64, term: u64) -> Option<ChangeSet> {
        let is_own_proposal = term == self.term && self.inflight.front().is_some_and(|first| first.index == index);
        if is_own_proposal {
            self.inflight.pop_front()
        } else {
            None
        }
    }

    /// Queues a reply until the current pending writes are committed.
    pub(super) fn reply_when_committed(&mut self, id: RequestId, answer: PendingReply) {
        self.reply_at(self.pending_state.index(), id, answer);
    }

    pub(super) fn reply_at(&mut self, index: u64, id: RequestId, answer: PendingReply) {
        self.pending.entry(index).or_default().push((id, answer));
    }

    /// Returns the number of requests awaiting a reply.
    pub(super) fn pending_count(&self) -> usize {
        self.pending.values().map(Vec::len).sum::<usize>()
            + self.conf_changes.len()
            + self.barriers.len()
            + self.verifications.len()
            + self.dry_runs.len()
            + self.read_index.requests().count()
    }

    /// Returns the replies for all entries up to the store's index.
    pub(crate) fn take_committed_replies(&mut self, tables: &Tables) -> Vec<Output> {
        let index = tables.index();
        let rest = self.pending.split_off(&(index + 1));
        let due = std::mem::replace(&mut self.pending, rest);
        let mut outputs = Vec::new();
        for (id, answer) in due.into_values().flatten() {
            let answer = match answer {
                PendingReply::Ready(answer) => answer,
                PendingReply::Joined { raft_id } => Answer::Joined {
                    raft_id,
                    members: tables.members(),
                },
                PendingReply::AfterBarrier { service, change } => {
                    self.barriers.push(Barrier::new(id, service, change, self.now));
                    continue;
                }
            };
            outputs.push(Output::Reply {
                id,
                outcome: Ok(answer),
                index,
            });
        }
        outputs
    }
}
