//! The raft-rs storage: an in-memory mirror of the log that has been handed to the shell to persist.

use std::cell::Cell;
use std::collections::VecDeque;

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::{ConfState, Entry, HardState, Snapshot};
use raft::{GetEntriesContext, RaftState, Storage, StorageError};

use crate::{LogEntry, RestoreError, SnapshotRecord};

/// Identifies a log entry.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct EntryId {
    pub(super) index: u64,
    pub(super) term: u64,
}

impl EntryId {
    /// Returns the last entry that a snapshot covers.
    pub(super) fn of_snapshot(snapshot: &SnapshotRecord) -> Self {
        Self {
            index: snapshot.index,
            term: snapshot.term,
        }
    }
}

/// The entries after the last compaction, and the hard state.
#[derive(Debug, Default)]
pub(super) struct MemoryLog {
    hard_state: HardState,
    conf_state: ConfState,
    /// Consecutive entries. The first one follows `truncated`.
    entries: VecDeque<Entry>,
    /// The last compacted entry.
    truncated: EntryId,
    /// The memory that `entries` take.
    bytes: usize,
    /// A snapshot for followers that need compacted entries.
    snapshot: Option<Snapshot>,
    /// A follower needed a snapshot and none was available.
    snapshot_wanted: Cell<bool>,
}

impl MemoryLog {
    /// Creates a log whose entries up to `truncated` are covered by a snapshot.
    pub(super) fn new(conf_state: ConfState, truncated: EntryId) -> Self {
        Self {
            conf_state,
            truncated,
            ..Self::default()
        }
    }

    pub(super) fn set_hard_state(&mut self, hard_state: HardState) {
        self.hard_state = hard_state;
    }

    pub(super) fn conf_state(&self) -> &ConfState {
        &self.conf_state
    }

    pub(super) fn set_conf_state(&mut self, conf_state: ConfState) {
        self.conf_state = conf_state;
    }

    /// Returns the index of the first entry in memory, or of the next one if there is none.
    pub(super) fn first(&self) -> u64 {
        self.truncated.index + 1
    }

    /// Returns the index of the last entry, whether in memory or compacted.
    pub(super) fn last(&self) -> u64 {
        self.truncated.index + self.entries.len() as u64
    }

    /// Returns the size of the entries in memory.
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the term of an entry in memory, or of the last compacted entry.
    pub(super) fn term_of(&self, index: u64) -> Option<u64> {
        if index == self.truncated.index {
            return Some(self.truncated.term);
        }
        self.entry(index).map(|entry| entry.term)
    }

    pub(super) fn entry(&self, index: u64) -> Option<&Entry> {
        let offset = usize::try_from(index.checked_sub(self.first())?).ok()?;
        self.entries.get(offset)
    }

    /// Appends entries, replacing any from the first one's index onward.
    pub(super) fn append(&mut self, entries: &[Entry]) {
        for entry in entries {
            while self.last() >= entry.index && !self.entries.is_empty() {
                self.bytes -= self.entries.pop_back().map_or(0, |removed| size(&removed));
            }
            assert_eq!(self.last() + 1, entry.index, "the log must have no gaps");
            self.bytes += size(entry);
            self.entries.push_back(entry.clone());
        }
    }

    /// Restarts the log after a snapshot from the leader.
    pub(super) fn install(&mut self, snapshot: &Snapshot) {
        let metadata = snapshot.get_metadata();
        self.entries.clear();
        self.bytes = 0;
        self.truncated = EntryId {
            index: metadata.index,
            term: metadata.term,
        };
        self.conf_state = metadata.get_conf_state().clone();
        self.snapshot = None;
    }

    /// Discards the entries up to and including `through`.
    pub(super) fn compact(&mut self, through: u64) {
        while self.truncated.index < through {
            let Some(removed) = self.entries.pop_front() else {
                return;
            };
            self.bytes -= size(&removed);
            self.truncated = EntryId {
                index: removed.index,
                term: removed.term,
            };
        }
    }

    /// Returns whether a follower is waiting for a snapshot that does not exist yet.
    pub(super) fn is_snapshot_wanted(&self) -> bool {
        self.snapshot_wanted.get()
    }

    /// Sets or clears the snapshot for followers.
    pub(super) fn offer_snapshot(&mut self, snapshot: Option<Snapshot>) {
        self.snapshot_wanted.set(false);
        self.snapshot = snapshot;
    }
}

fn size(entry: &Entry) -> usize {
    entry.data.len() + entry.context.len() + size_of::<Entry>()
}

impl Storage for MemoryLog {
    fn initial_state(&self) -> raft::Result<RaftState> {
        Ok(RaftState {
            hard_state: self.hard_state.clone(),
            conf_state: self.conf_state.clone(),
        })
    }

    fn entries(
        &self,
        low: u64,
        high: u64,
        max_size: impl Into<Option<u64>>,
        _context: GetEntriesContext,
    ) -> raft::Result<Vec<Entry>> {
        if low < self.first() {
            return Err(raft::Error::Store(StorageError::Compacted));
        }
        if high > self.last() + 1 {
            return Err(raft::Error::Store(StorageError::Unavailable));
        }
        let budget = max_size.into().unwrap_or(u64::MAX);
        let mut bytes = 0;
        let mut entries = Vec::new();
        for entry in (low..high).filter_map(|index| self.entry(index)) {
            bytes += u64::from(entry.compute_size());
            if bytes > budget && !entries.is_empty() {
                break;
            }
            entries.push(entry.clone());
        }
        Ok(entries)
    }

    fn term(&self, index: u64) -> raft::Result<u64> {
        let missing = if index < self.truncated.index {
            StorageError::Compacted
        } else {
            StorageError::Unavailable
        };
        self.term_of(index).ok_or(raft::Error::Store(missing))
    }

    fn first_index(&self) -> raft::Result<u64> {
        Ok(self.first())
    }

    fn last_index(&self) -> raft::Result<u64> {
        Ok(self.last())
    }

    fn snapshot(&self, request_index: u64, _to: u64) -> raft::Result<Snapshot> {
        // The snapshot must cover all compacted entries, or the follower could not continue from the log.
        let min_index = request_index.max(self.truncated.index);
        match &self.snapshot {
            Some(snapshot) if snapshot.get_metadata().index >= min_index => Ok(snapshot.clone()),
            _ => {
                self.snapshot_wanted.set(true);
                Err(raft::Error::Store(StorageError::SnapshotTemporarilyUnavailable))
            }
        }
    }
}

/// Encodes an entry for the write-ahead log.
pub(super) fn log_entry(entry: &Entry) -> LogEntry {
    let bytes = entry.write_to_bytes().unwrap_or_default();
    LogEntry {
        index: entry.index,
        term: entry.term,
        bytes: bytes.into(),
    }
}

/// Decodes a persisted record. `what` names it in the error.
pub(super) fn decode<T: protobuf::Message>(what: &'static str, bytes: &Bytes) -> Result<T, RestoreError> {
    T::parse_from_carllerche_bytes(bytes).map_err(|source| RestoreError::Record { what, source })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> Entry {
        Entry {
            index,
            term,
            data: vec![0; 10].into(),
            ..Entry::default()
        }
    }

    #[test]
    fn append_replaces_the_tail_and_compact_drops_the_head() {
        let mut log = MemoryLog::new(ConfState::default(), EntryId { index: 3, term: 1 });
        log.append(&[entry(4, 1), entry(5, 1), entry(6, 1)]);
        log.append(&[entry(5, 2)]);
        assert_eq!((log.first(), log.last(), log.term_of(5)), (4, 5, Some(2)));
        log.compact(4);
        assert_eq!((log.first(), log.last(), log.term_of(4)), (5, 5, Some(1)));
        assert!(log.entries(4, 6, None, GetEntriesContext::empty(false)).is_err());
        assert_eq!(log.bytes(), size(&entry(5, 2)));
        log.compact(100);
        assert_eq!((log.first(), log.last(), log.bytes()), (6, 5, 0));
    }

    #[test]
    fn requests_a_snapshot_when_a_follower_needs_one() {
        let mut log = MemoryLog::new(ConfState::default(), EntryId { index: 9, term: 1 });
        assert!(log.snapshot(0, 2).is_err());
        assert!(log.is_snapshot_wanted());
        let mut snapshot = Snapshot::default();
        snapshot.mut_metadata().index = 9;
        log.offer_snapshot(Some(snapshot));
        assert!(!log.is_snapshot_wanted() && log.snapshot(0, 2).is_ok());
    }
}
