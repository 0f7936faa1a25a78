//! The plaintext encoding of one log record, which corresponds to one [`shoal_manager_core::Persist`].
//!
//! A record does not contain snapshot data. It refers to a snapshot file that was written earlier.

use bytes::{Buf, BufMut, Bytes};
use shoal_manager_core::LogEntry;

/// A decoded log record.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Record {
    /// If set, all earlier entries are discarded and the log restarts after this index.
    pub(super) reset: Option<u64>,
    pub(super) hard_state: Option<Bytes>,
    pub(super) entries: Vec<LogEntry>,
}

const HAS_RESET: u8 = 1;
const HAS_HARD_STATE: u8 = 2;

impl Record {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        let reset_flag = if self.reset.is_some() { HAS_RESET } else { 0 };
        let hard_state_flag = if self.hard_state.is_some() { HAS_HARD_STATE } else { 0 };
        out.put_u8(reset_flag | hard_state_flag);
        if let Some(index) = self.reset {
            out.put_u64_le(index);
        }
        if let Some(hard_state) = &self.hard_state {
            out.put_u64_le(hard_state.len() as u64);
            out.put_slice(hard_state);
        }
        for entry in &self.entries {
            out.put_u64_le(entry.index);
            out.put_u64_le(entry.term);
            out.put_u64_le(entry.bytes.len() as u64);
            out.put_slice(&entry.bytes);
        }
    }

    /// Decodes a record, or returns `None` if it is malformed. Records are authenticated, so that can only result from
    /// a bug.
    pub(super) fn read(mut bytes: Bytes) -> Option<Self> {
        let flags = bytes.try_get_u8().ok()?;
        let unknown_flags = flags & !(HAS_RESET | HAS_HARD_STATE);
        if unknown_flags != 0 {
            return None;
        }
        let mut record = Self::default();
        if flags & HAS_RESET != 0 {
            record.reset = Some(bytes.try_get_u64_le().ok()?);
        }
        if flags & HAS_HARD_STATE != 0 {
            record.hard_state = Some(read_length_prefixed(&mut bytes)?);
        }
        while bytes.has_remaining() {
            let index = bytes.try_get_u64_le().ok()?;
            let term = bytes.try_get_u64_le().ok()?;
            record.entries.push(LogEntry {
                index,
                term,
                bytes: read_length_prefixed(&mut bytes)?,
            });
        }
        Some(record)
    }
}

fn read_length_prefixed(bytes: &mut Bytes) -> Option<Bytes> {
    let length = usize::try_from(bytes.try_get_u64_le().ok()?).ok()?;
    (length <= bytes.len()).then(|| bytes.split_to(length))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn reads_what_it_writes(reset: Option<u64>, hard_state: Option<Vec<u8>>, entries: Vec<(u64, u64, Vec<u8>)>) {
            let entry = |(index, term, bytes): (u64, u64, Vec<u8>)| LogEntry { index, term, bytes: bytes.into() };
            let record = Record {
                reset,
                hard_state: hard_state.map(Bytes::from),
                entries: entries.into_iter().map(entry).collect(),
            };
            let mut bytes = Vec::new();
            record.write(&mut bytes);
            prop_assert_eq!(Record::read(bytes.into()), Some(record));
        }

        #[test]
        fn survives_any_bytes(bytes: Vec<u8>) {
            let _ = Record::read(bytes.into());
        }
    }
}
