//! A log read to its end, without the others: what recovery starts from.
//!
//! An entry that lies here and was not committed is taken as if it were. What was acknowledged to a client is in the log
//! of a majority, so perhaps here alone by now; an entry that was not acknowledged does no harm, because whoever asked
//! for it was told nothing.

use raft::eraftpb::{Entry, HardState};

use super::effect::Committed;
use super::log::decode;
use crate::store::Image;
use crate::{RestoreError, Restored};

/// What a log holds, in order.
#[derive(Debug)]
pub(crate) struct Replay {
    /// The tables that the log begins with.
    pub(crate) image: Image,
    /// What follows.
    pub(crate) entries: Vec<Committed>,
    /// The highest term that the log or its votes have seen.
    pub(crate) term: u64,
    /// The last entry; that of the snapshot where none follows.
    pub(crate) last: u64,
}

impl Replay {
    /// Reads it.
    pub(crate) fn read(restored: &Restored) -> Result<Self, RestoreError> {
        let (image, index, term) = match &restored.snapshot {
            Some(record) => {
                let image = Image::decode(&record.bytes)
                    .map_err(|source| RestoreError::Snapshot { index: record.index, source })?;
                (image, record.index, record.term)
            }
            None => (Image::default(), 0, 0),
        };
        let mut replay = Self { image, entries: Vec::new(), term, last: index };
        if let Some(bytes) = &restored.hard_state {
            replay.term = replay.term.max(decode::<HardState>("hard state", bytes)?.term);
        }
        for record in restored.entries.iter().filter(|record| record.index > index) {
            if record.index != replay.last + 1 {
                return Err(RestoreError::Gap { expected: replay.last + 1, found: record.index });
            }
            let entry = decode::<Entry>("log entry", &record.bytes)?;
            (replay.last, replay.term) = (record.index, replay.term.max(record.term));
            replay.entries.push(Committed::of(entry));
        }
        Ok(replay)
    }
}
