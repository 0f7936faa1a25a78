//! Reads a log to its end without the other members, as the starting point for recovery.
//!
//! Uncommitted entries are treated as committed. An entry that was acknowledged to a client is in a majority of the
//! logs, and this may be the only one left. An unacknowledged entry does no harm, because its client was never told the
//! outcome.

use raft::eraftpb::{Entry, HardState};

use super::effect::Committed;
use super::log::decode;
use crate::store::StoreSnapshot;
use crate::{RestoreError, Restored};

/// The decoded contents of a log.
#[derive(Debug)]
pub(crate) struct Replay {
    /// The snapshot that the log starts with.
    pub(crate) snapshot: StoreSnapshot,
    /// The entries after the snapshot.
    pub(crate) entries: Vec<Committed>,
    /// The highest term in the log or the hard state.
    pub(crate) term: u64,
    /// The index of the last entry, or of the snapshot if there are no entries.
    pub(crate) last: u64,
}

impl Replay {
    pub(crate) fn read(restored: &Restored) -> Result<Self, RestoreError> {
        let (store_snapshot, index, term) = match &restored.snapshot {
            Some(record) => {
                let store_snapshot = StoreSnapshot::decode(&record.bytes).map_err(|source| RestoreError::Snapshot {
                    index: record.index,
                    source,
                })?;
                (store_snapshot, record.index, record.term)
            }
            None => (StoreSnapshot::default(), 0, 0),
        };
        let mut replay = Self {
            snapshot: store_snapshot,
            entries: Vec::new(),
            term,
            last: index,
        };
        if let Some(bytes) = &restored.hard_state {
            replay.term = replay.term.max(decode::<HardState>("hard state", bytes)?.term);
        }
        for record in restored.entries.iter().filter(|record| record.index > index) {
            if record.index != replay.last + 1 {
                return Err(RestoreError::Gap {
                    expected: replay.last + 1,
                    found: record.index,
                });
            }
            let entry = decode::<Entry>("log entry", &record.bytes)?;
            replay.last = record.index;
            replay.term = replay.term.max(record.term);
            replay.entries.push(Committed::from_entry(entry));
        }
        Ok(replay)
    }
}
