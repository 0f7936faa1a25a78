//! The way of decisions into the log, and back as committed.

use shoal_proto::codec;

use super::barrier::Barrier;
use super::{Lost, PendingAnswer, Reign};
use crate::limits::BATCH_WEIGHT;
use crate::output::{Change, Difference};
use crate::replica::{Committed, MembershipChange, Replica};
use crate::store::{Sealed, Tables};
use crate::versions::check_managers;
use crate::{Answer, Output, RequestId, RestoreError};

/// A proposal under way.
#[derive(Debug)]
pub(super) struct Inflight {
    index: u64,
    changes: Vec<Change>,
}

/// What an entry that is not applied yet will do to the tables.
pub(super) fn apply_entry(tables: &mut Tables, entry: &Committed) -> Result<(), RestoreError> {
    match entry.decode()? {
        Some(command) => drop(tables.apply(entry.index, command)),
        None => tables.advance(entry.index),
    }
    Ok(())
}

impl Reign {
    /// Closes the open command once it is as large as an entry should be, however much came at once.
    pub(crate) fn close_if_large(&mut self) {
        if self.draft.weight() >= BATCH_WEIGHT {
            self.close();
        }
    }

    fn close(&mut self) {
        let index = self.draft.index();
        self.closed.extend(self.draft.seal().map(|sealed| (index, sealed)));
    }

    /// Puts all that was written into the log.
    pub(super) fn propose(&mut self, replica: &mut Replica) -> Result<(), Lost> {
        self.close();
        while let Some((index, sealed)) = self.closed.pop_front() {
            let bytes = self.encode(&sealed)?;
            let found = replica.propose(bytes).ok_or(Lost)?;
            if found != index {
                return Err(Lost);
            }
            self.inflight.push_back(Inflight { index, changes: sealed.changes });
        }
        Ok(())
    }

    /// Puts a change of membership into the log, with what the draft holds beside it.
    pub(super) fn propose_membership(&mut self, replica: &mut Replica, change: MembershipChange) -> Result<u64, Lost> {
        assert!(self.closed.is_empty(), "what was written before comes before it");
        let index = self.draft.index();
        let sealed = self.draft.seal();
        let command = match &sealed {
            Some(sealed) => self.encode(sealed)?,
            None => Vec::new(),
        };
        let found = replica.propose_membership(change, command).ok_or(Lost)?;
        if found != index {
            return Err(Lost);
        }
        if sealed.is_none() {
            self.draft.skip_to(index + 1);
        }
        self.inflight.push_back(Inflight { index, changes: sealed.map(|sealed| sealed.changes).unwrap_or_default() });
        Ok(index)
    }

    /// Encodes a command for the log, unless a manager is too old to read it. Requests are checked at admission, so this
    /// fails only if a reconciler writes something new without checking first. The leader then discards its pending writes.
    fn encode(&self, sealed: &Sealed) -> Result<Vec<u8>, Lost> {
        for change in &sealed.changes {
            if let Change::Cluster(Difference { before: Some(before), after: Some(after) }) = change {
                check_managers(self.draft.tables(), before.format_version, after.format_version).map_err(|_| Lost)?;
            }
        }
        codec::encode(&sealed.command).map_err(|_| Lost)
    }

    /// What the entry changes, when it is one of this reign.
    pub(crate) fn committed(&mut self, index: u64, term: u64) -> Option<Vec<Change>> {
        let own = term == self.term && self.inflight.front().is_some_and(|first| first.index == index);
        if own { self.inflight.pop_front().map(|first| first.changes) } else { None }
    }

    /// An answer that waits for what the draft holds now.
    pub(super) fn answer_when_committed(&mut self, id: RequestId, answer: PendingAnswer) {
        self.answer_at(self.draft.index(), id, answer);
    }

    pub(super) fn answer_at(&mut self, index: u64, id: RequestId, answer: PendingAnswer) {
        self.pending.entry(index).or_default().push((id, answer));
    }

    /// How many requests wait.
    pub(super) fn pending_count(&self) -> usize {
        self.pending.values().map(Vec::len).sum::<usize>()
            + self.wishes.len()
            + self.barriers.len()
            + self.verifications.len()
            + self.looks.len()
            + self.majority.requests().count()
    }

    /// Answers all that waited for entries up to the tables'.
    pub(crate) fn answers(&mut self, tables: &Tables) -> Vec<Output> {
        let index = tables.index();
        let rest = self.pending.split_off(&(index + 1));
        let due = std::mem::replace(&mut self.pending, rest);
        let mut outputs = Vec::new();
        for (id, answer) in due.into_values().flatten() {
            let answer = match answer {
                PendingAnswer::Ready(answer) => answer,
                PendingAnswer::Joined { raft_id } => Answer::Joined { raft_id, members: tables.members() },
                PendingAnswer::Shown { service, change } => {
                    self.barriers.push(Barrier::new(id, service, change, self.now));
                    continue;
                }
            };
            outputs.push(Output::Reply { id, outcome: Ok(answer), index });
        }
        outputs
    }
}
