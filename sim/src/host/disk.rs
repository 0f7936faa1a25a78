//! A manager's simulated disk: the contents of its write-ahead log, and what a crash leaves of them.
//!
//! It models the real log's guarantees. A synced write is kept. A write in progress when the process or host dies is
//! either complete or absent. A snapshot file is written before the record that names it, so a crash between the two
//! leaves only the file. A hard state that need not be synced stays in memory until the next write that must be.

use bytes::Bytes;
use shoal_manager_core::{LogEntry, Persist, Restored, SnapshotRecord};

use crate::rng::SimRng;

/// The contents of one manager's write-ahead log.
#[derive(Debug, Clone, Default)]
pub(crate) struct Disk {
    durable: Restored,
    /// A hard state that is not synced, and is lost with the process.
    deferred: Option<Bytes>,
    in_progress: Option<Persist>,
}

/// The core requested something that the real log would reject.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DiskMisuse(pub(crate) String);

impl Disk {
    /// Returns what a restart would read.
    pub(crate) fn contents(&self) -> Restored {
        self.durable.clone()
    }

    /// Starts a write and returns whether it must be synced.
    pub(crate) fn begin(&mut self, write: Persist) -> Result<bool, DiskMisuse> {
        self.check(&write)?;
        let only_hard_state = write.entries.is_empty() && write.snapshot.is_none();
        if only_hard_state && !write.must_sync {
            self.deferred = write.hard_state.or(self.deferred.take());
            return Ok(false);
        }
        self.in_progress = Some(write);
        Ok(true)
    }

    /// Completes the write in progress.
    pub(crate) fn synced(&mut self) {
        if let Some(write) = self.in_progress.take() {
            let deferred = self.deferred.take();
            self.apply(write, deferred);
        }
    }

    /// Stores a snapshot that the local control plane took.
    pub(crate) fn save_snapshot(&mut self, snapshot: SnapshotRecord) -> Result<(), DiskMisuse> {
        if snapshot.index < self.snapshot_index() {
            return Err(DiskMisuse(format!(
                "snapshot {} after snapshot {}",
                snapshot.index,
                self.snapshot_index()
            )));
        }
        self.durable.snapshot = Some(snapshot);
        Ok(())
    }

    /// Discards entries, but only sometimes, because the real log deletes only whole segments.
    pub(crate) fn compact(&mut self, through: u64, rng: &mut SimRng) -> Result<(), DiskMisuse> {
        if through > self.snapshot_index() {
            return Err(DiskMisuse(format!(
                "compact through {through}, snapshot at {}",
                self.snapshot_index()
            )));
        }
        let segment_survives = rng.chance(300);
        if !segment_survives {
            self.durable.entries.retain(|entry| entry.index > through);
        }
        Ok(())
    }

    /// Applies the effect of a process crash.
    pub(crate) fn crash(&mut self, rng: &mut SimRng) {
        let deferred = self.deferred.take();
        let Some(mut write) = self.in_progress.take() else {
            return;
        };
        match rng.number(0..4) {
            // The whole write reached the disk.
            0 => self.apply(write, deferred),
            // The snapshot file was renamed into place, but its record was not written.
            1 if write.snapshot.is_some() => self.keep_snapshot_alone(write.snapshot.take()),
            // Nothing was written, or only a torn record that fails its checksum.
            _ => {}
        }
    }

    /// Erases everything, because the node is no longer a manager.
    pub(crate) fn wipe(&mut self) {
        *self = Self::default();
    }

    fn snapshot_index(&self) -> u64 {
        self.durable.snapshot.as_ref().map_or(0, |snapshot| snapshot.index)
    }

    fn last_index(&self) -> u64 {
        self.durable
            .entries
            .last()
            .map_or(0, |entry| entry.index)
            .max(self.snapshot_index())
    }

    /// Rejects overlapping writes and gaps in the log. The first entry may overwrite the log's end, as Raft does after
    /// a conflict.
    fn check(&self, write: &Persist) -> Result<(), DiskMisuse> {
        if self.in_progress.is_some() {
            return Err(DiskMisuse("two writes in progress".to_owned()));
        }
        let mut last = write
            .snapshot
            .as_ref()
            .map_or(self.last_index(), |snapshot| snapshot.index);
        for (position, entry) in write.entries.iter().enumerate() {
            let follows = if position == 0 {
                entry.index <= last + 1
            } else {
                entry.index == last + 1
            };
            if !follows {
                return Err(DiskMisuse(format!("entry {} written after entry {last}", entry.index)));
            }
            last = entry.index;
        }
        Ok(())
    }

    fn apply(&mut self, write: Persist, deferred: Option<Bytes>) {
        if let Some(snapshot) = write.snapshot {
            self.durable.entries.clear();
            self.durable.snapshot = Some(snapshot);
        }
        if let Some(first) = write.entries.first().map(|entry| entry.index) {
            // The new entries replace all stored ones from their first index on.
            let held = &mut self.durable.entries;
            let oldest = held.first().map_or(first, |entry: &LogEntry| entry.index);
            held.truncate(usize::try_from(first.saturating_sub(oldest)).unwrap_or(usize::MAX));
            held.extend(write.entries);
        }
        if let Some(hard_state) = write.hard_state.or(deferred) {
            self.durable.hard_state = Some(hard_state);
        }
    }

    /// Stores a snapshot without the rest of its write. The log's entries survive only if they include the snapshot's
    /// last entry, with the same term.
    fn keep_snapshot_alone(&mut self, snapshot: Option<SnapshotRecord>) {
        let Some(snapshot) = snapshot else { return };
        let covered = self.durable.entries.iter().find(|entry| entry.index == snapshot.index);
        if covered.is_none_or(|entry| entry.term != snapshot.term) {
            self.durable.entries.clear();
        }
        self.durable.snapshot = Some(snapshot);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(index: u64, term: u64) -> LogEntry {
        LogEntry {
            index,
            term,
            bytes: Bytes::new(),
        }
    }

    fn write(entries: Vec<LogEntry>) -> Persist {
        Persist {
            entries,
            must_sync: true,
            ..Persist::default()
        }
    }

    fn indexes(disk: &Disk) -> Vec<(u64, u64)> {
        disk.contents()
            .entries
            .iter()
            .map(|entry| (entry.index, entry.term))
            .collect()
    }

    #[test]
    fn later_entries_replace_earlier_ones() {
        let mut disk = Disk::default();
        for entries in [vec![entry(1, 1), entry(2, 1), entry(3, 1)], vec![entry(2, 2)]] {
            assert_eq!(disk.begin(write(entries)), Ok(true));
            disk.synced();
        }
        assert_eq!(indexes(&disk), [(1, 1), (2, 2)]);
        assert!(disk.begin(write(vec![entry(4, 2)])).is_err(), "a gap");
    }

    #[test]
    fn a_crash_keeps_what_was_synced_and_all_or_nothing_of_the_rest() {
        let mut seen = Vec::new();
        for seed in 0..32 {
            let mut disk = Disk::default();
            disk.begin(write(vec![entry(1, 1)])).unwrap();
            disk.synced();
            let late = Persist {
                hard_state: Some(Bytes::from_static(b"late")),
                ..Persist::default()
            };
            assert_eq!(disk.begin(late), Ok(false));
            disk.begin(write(vec![entry(2, 1), entry(3, 1)])).unwrap();
            disk.crash(&mut SimRng::new(seed));
            let kept = indexes(&disk).len();
            assert_eq!(kept == 3, disk.contents().hard_state.is_some());
            seen.push(kept);
        }
        seen.sort_unstable();
        seen.dedup();
        assert_eq!(seen, [1, 3]);
    }
}
