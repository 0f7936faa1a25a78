//! [`FileLog`] stores the log as segments of framed records, with snapshots in separate files.
//!
//! The directory holds `log-<sequence>` (read in order), `snapshot-<index>`, `former-snapshot` and `lock`. Opening
//! reads everything, truncates a torn frame at the end of the last segment, and starts a new segment. A new segment is
//! also started when the current one is full. Compaction deletes whole segments, oldest first. Each segment begins with
//! the hard state at that time, so that older segments can be deleted.
//!
//! The hard state is Raft's term, vote and commit index. A reset is a record that discards all earlier entries, because
//! a snapshot has replaced them. `former-snapshot` is a retired snapshot's file, which the next snapshot overwrites.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use shoal_manager_core::{LogEntry, Persist, Restored, SnapshotRecord};

use super::record::Record;
use super::segment::{SegmentContents, SegmentWriter, Tail};
use super::snapshot::{self, SnapshotWriter};
use super::{LogError, LogStore, sync_directory};
use crate::encryption::DataKey;
use crate::keys::DataKeys;
use crate::limits::SEGMENT_BYTES;
use crate::priority;

/// A write-ahead log in append-only files.
#[derive(Debug)]
pub struct FileLog {
    directory: PathBuf,
    keys: DataKeys,
    /// Held for as long as the log is open.
    _lock: File,
    finished: VecDeque<FinishedSegment>,
    /// The segment being written. It is `None` after a failed write, which closes the log.
    current: Option<SegmentWriter>,
    current_sequence: u64,
    /// The highest index that the current segment ever held.
    current_highest: u64,
    /// The index of the last log entry, or of the snapshot if there are no entries.
    last_index: u64,
    snapshot_index: u64,
    /// The number of older snapshots to keep.
    old_snapshots_kept: usize,
    hard_state: Option<Bytes>,
    /// `hard_state` is not on disk yet, and is written with the next record.
    hard_state_deferred: bool,
}

#[derive(Debug)]
struct FinishedSegment {
    path: PathBuf,
    /// The highest index that the segment ever held.
    highest: u64,
}

impl FileLog {
    /// Opens and reads the log in `directory`, which is created if missing.
    ///
    /// # Errors
    /// Fails if the log is corrupt. A write torn by a crash is not an error and is truncated.
    pub fn open(directory: &Path, keys: impl Into<DataKeys>) -> Result<(Self, Restored), LogError> {
        let keys = keys.into();
        fs::create_dir_all(directory).map_err(LogError::io("create", directory))?;
        let lock = lock(directory)?;
        remove_temporary_files(directory)?;
        let names = list(directory)?;
        let snapshot = match names.snapshots.last() {
            Some(index) => Some(snapshot::read(&snapshot_path(directory, *index), &keys)?),
            None => None,
        };
        let mut replay = Replay::default();
        let mut finished = VecDeque::new();
        for (position, sequence) in names.segments.iter().enumerate() {
            let path = segment_path(directory, *sequence);
            let is_last = position + 1 == names.segments.len();
            let contents = read_and_truncate_segment(&path, &keys, is_last)?;
            let highest = replay.apply(contents.records).map_err(|Gap| LogError::Corrupt {
                path: path.clone(),
                offset: 0,
            })?;
            finished.push_back(FinishedSegment { path, highest });
        }
        let snapshot_index = snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let restored = replay.into_restored(snapshot, directory)?;
        let mut log = Self {
            directory: directory.to_owned(),
            keys,
            _lock: lock,
            finished,
            current: None,
            current_sequence: names.segments.last().copied().unwrap_or(0),
            current_highest: 0,
            last_index: restored
                .entries
                .last()
                .map_or(0, |entry| entry.index)
                .max(snapshot_index),
            snapshot_index,
            // The setting is unknown until `commit_snapshot`, so keep as many as the previous run did.
            old_snapshots_kept: names.snapshots.len().saturating_sub(1),
            hard_state: restored.hard_state.clone(),
            hard_state_deferred: false,
        };
        // A crash between writing the leader's snapshot and the record that refers to it leaves entries that contradict
        // the snapshot. `into_restored` has dropped them, and the new segment's reset record makes that permanent.
        let restarts_at_snapshot = restored.entries.is_empty() && snapshot_index > 0;
        let reset = restarts_at_snapshot.then_some(snapshot_index);
        log.start_segment(reset)?;
        Ok((log, restored))
    }

    fn try_append(&mut self, write: Persist) -> Result<(), LogError> {
        let mut record = Record {
            entries: write.entries,
            ..Record::default()
        };
        // The index of the log's last entry once this write is complete.
        let mut last_index = self.last_index;
        if let Some(snapshot) = &write.snapshot {
            self.write_snapshot(snapshot)?;
            record.reset = Some(snapshot.index);
            last_index = snapshot.index;
        }
        last_index = check_order(&record.entries, last_index)?;
        record.hard_state = write.hard_state;
        if record.hard_state.is_none() && self.hard_state_deferred {
            record.hard_state.clone_from(&self.hard_state);
        }
        // A write of only a hard state that needs no sync is saved for the next record.
        let is_deferred = !write.must_sync && record.entries.is_empty() && record.reset.is_none();
        if !is_deferred {
            self.append_record(&record)?;
        }
        // Remember the hard state only after the append. An append can start a new segment, which begins with the
        // remembered hard state, and its commit index must not refer to entries that are not on disk yet.
        if let Some(hard_state) = record.hard_state {
            self.hard_state = Some(hard_state);
            self.hard_state_deferred = is_deferred;
        }
        if is_deferred {
            return Ok(());
        }
        self.last_index = last_index;
        self.current_highest = self.current_highest.max(last_index);
        if let Some(snapshot) = &write.snapshot {
            self.retire_snapshots_before(snapshot.index)?;
        }
        let is_full = |segment: &SegmentWriter| segment.len() >= SEGMENT_BYTES;
        if self.current.as_ref().is_some_and(is_full) {
            self.start_segment(None)?;
        }
        Ok(())
    }

    /// Appends a record to the current segment. If the disk is full, it tries again in a new segment, whose file can
    /// come from the daemon's reserved space.
    fn append_record(&mut self, record: &Record) -> Result<(), LogError> {
        match self.current.as_mut().ok_or(LogError::Closed)?.append(record) {
            Err(LogError::Full { .. }) => {
                self.start_segment(None)?;
                self.current.as_mut().ok_or(LogError::Closed)?.append(record)
            }
            appended => appended,
        }
    }

    fn write_snapshot(&mut self, snapshot: &SnapshotRecord) -> Result<(), LogError> {
        if snapshot.index < self.snapshot_index {
            return Err(LogError::Order {
                expected: self.snapshot_index,
                found: snapshot.index,
            });
        }
        snapshot::write(
            &snapshot_path(&self.directory, snapshot.index),
            self.keys.current(),
            snapshot,
        )?;
        sync_directory(&self.directory)?;
        self.snapshot_index = snapshot.index;
        Ok(())
    }

    fn finish_snapshot(&mut self, written: SnapshotWriter) -> Result<(), LogError> {
        let index = written.index;
        written.finish(self.keys.current())?;
        sync_directory(&self.directory)?;
        // A newer snapshot from the leader may have arrived in the meantime, which makes this one obsolete.
        self.snapshot_index = self.snapshot_index.max(index);
        self.retire_snapshots_before(self.snapshot_index)
    }

    /// Retires the snapshots before `index`, except for the newest `old_snapshots_kept` of them.
    fn retire_snapshots_before(&self, index: u64) -> Result<(), LogError> {
        let old: Vec<u64> = list(&self.directory)?
            .snapshots
            .into_iter()
            .filter(|old| *old < index)
            .collect();
        let excess = old.len().saturating_sub(self.old_snapshots_kept);
        for retired in old.into_iter().take(excess) {
            snapshot::retire(&snapshot_path(&self.directory, retired))?;
        }
        // The next snapshot overwrites the retired file, so the rename must survive a power loss.
        sync_directory(&self.directory)
    }

    /// Finishes the current segment and starts the next. Its first record holds the hard state and, if `reset` is set,
    /// discards all earlier entries in favour of the snapshot at that index.
    fn start_segment(&mut self, reset: Option<u64>) -> Result<(), LogError> {
        if let Some(current) = self.current.take() {
            current.finish()?;
            let path = segment_path(&self.directory, self.current_sequence);
            self.finished.push_back(FinishedSegment {
                path,
                highest: self.current_highest,
            });
        }
        self.current_sequence += 1;
        let first = Record {
            reset,
            hard_state: self.hard_state.clone(),
            entries: Vec::new(),
        };
        let path = segment_path(&self.directory, self.current_sequence);
        self.current = Some(SegmentWriter::create(&path, self.keys.current(), &first)?);
        self.hard_state_deferred = false;
        self.current_highest = 0;
        sync_directory(&self.directory)
    }

    /// Deletes the oldest finished segments that hold no entry after `through`. Each is renamed at once, which takes it
    /// out of the log, and removed in the background.
    fn delete_segments(&mut self, through: u64) -> Result<(), LogError> {
        if through > self.snapshot_index {
            return Err(LogError::Order {
                expected: self.snapshot_index,
                found: through,
            });
        }
        let mut obsolete = Vec::new();
        while let Some(segment) = self.finished.pop_front_if(|segment| segment.highest <= through) {
            let renamed = segment.path.with_extension("tmp");
            fs::rename(&segment.path, &renamed).map_err(LogError::io("rename", &segment.path))?;
            obsolete.push(renamed);
        }
        remove_in_background(obsolete);
        Ok(())
    }

    /// Rewrites the finished segments and the snapshots with the current key.
    fn reencrypt(&self) -> Result<(), LogError> {
        for segment in &self.finished {
            SegmentContents::read(&segment.path, &self.keys)?.reencrypt(&segment.path, self.keys.current())?;
        }
        for index in list(&self.directory)?.snapshots {
            let path = snapshot_path(&self.directory, index);
            let record = snapshot::read(&path, &self.keys)?;
            snapshot::write(&path, self.keys.current(), &record)?;
        }
        remove(&snapshot::retired_path(&self.directory))?;
        sync_directory(&self.directory)
    }

    /// Performs `work`, and closes the log when it fails.
    fn or_close<T>(&mut self, work: impl FnOnce(&mut Self) -> Result<T, LogError>) -> Result<T, LogError> {
        if self.current.is_none() {
            return Err(LogError::Closed);
        }
        let result = work(self);
        if result.is_err() {
            self.current = None;
        }
        result
    }
}

impl LogStore for FileLog {
    fn append(&mut self, write: Persist) -> Result<(), LogError> {
        self.or_close(|log| log.try_append(write))
    }

    fn begin_snapshot(&mut self, index: u64) -> Result<SnapshotWriter, LogError> {
        self.or_close(|log| SnapshotWriter::create(snapshot_path(&log.directory, index), log.keys.current(), index))
    }

    fn commit_snapshot(&mut self, written: SnapshotWriter, keep_old: usize) -> Result<(), LogError> {
        self.old_snapshots_kept = keep_old;
        self.or_close(|log| log.finish_snapshot(written))
    }

    fn compact(&mut self, through: u64) -> Result<(), LogError> {
        self.or_close(|log| log.delete_segments(through))
    }

    fn rekey(&mut self, key: &DataKey) -> Result<(), LogError> {
        if self.keys.current() != key {
            self.keys = self.keys.with_current(key.clone());
            self.or_close(|log| log.start_segment(None))?;
        }
        // Each file is replaced by one atomic rename, so after a failure the key set can still open the log.
        self.reencrypt()?;
        self.keys = key.clone().into();
        Ok(())
    }
}

/// Reads a segment, and cuts off what follows its last complete record: preallocated zeros, or a torn write.
fn read_and_truncate_segment(path: &Path, keys: &DataKeys, is_last: bool) -> Result<SegmentContents, LogError> {
    let contents = SegmentContents::read(path, keys)?;
    match contents.tail {
        Tail::None => {}
        // A segment is finished before the next one starts, so only the last can have a torn tail.
        Tail::Torn(_) if !is_last => {
            return Err(LogError::Corrupt {
                path: path.to_owned(),
                offset: contents.end,
            });
        }
        Tail::Torn(_) | Tail::Zeros => contents.truncate_tail(path)?,
    }
    Ok(contents)
}

/// Checks that `entries` continue a log that ends at `last_index` without a gap, and returns the new last index.
fn check_order(entries: &[LogEntry], mut last_index: u64) -> Result<u64, LogError> {
    for (position, entry) in entries.iter().enumerate() {
        // The first entry may replace the end of the log.
        let follows = if position == 0 {
            entry.index <= last_index + 1
        } else {
            entry.index == last_index + 1
        };
        if !follows {
            return Err(LogError::Order {
                expected: last_index + 1,
                found: entry.index,
            });
        }
        last_index = entry.index;
    }
    Ok(last_index)
}

/// Builds the log from its records in order.
#[derive(Default)]
struct Replay {
    entries: Vec<LogEntry>,
    hard_state: Option<Bytes>,
    /// The highest snapshot index that any record refers to.
    reset: u64,
}

/// An entry's index is beyond the end of the log.
struct Gap;

impl Replay {
    /// Applies a segment's records and returns their highest index. Fails if the entries leave a gap.
    fn apply(&mut self, records: Vec<Record>) -> Result<u64, Gap> {
        let mut highest = 0;
        for record in records {
            if let Some(index) = record.reset {
                self.entries.clear();
                self.reset = self.reset.max(index);
                highest = highest.max(index);
            }
            if record.hard_state.is_some() {
                self.hard_state = record.hard_state;
            }
            for entry in record.entries {
                highest = highest.max(entry.index);
                self.put(entry)?;
            }
        }
        Ok(highest)
    }

    /// Appends an entry, which replaces any entries from its index on.
    fn put(&mut self, entry: LogEntry) -> Result<(), Gap> {
        if let Some(first) = self.entries.first() {
            let keep = usize::try_from(entry.index.saturating_sub(first.index)).unwrap_or(0);
            if keep > self.entries.len() {
                return Err(Gap);
            }
            self.entries.truncate(keep);
        }
        self.entries.push(entry);
        Ok(())
    }

    /// Combines the entries with the snapshot, dropping them if they contradict it.
    fn into_restored(mut self, snapshot: Option<SnapshotRecord>, directory: &Path) -> Result<Restored, LogError> {
        let snapshot_index = snapshot.as_ref().map_or(0, |snapshot| snapshot.index);
        let corrupt = |index| LogError::Corrupt {
            path: snapshot_path(directory, index),
            offset: 0,
        };
        let after_snapshot = snapshot_index.checked_add(1).ok_or_else(|| corrupt(snapshot_index))?;
        let first = self.entries.first().map_or(after_snapshot, |entry| entry.index);
        // The log builds on the snapshot of its last reset, and on one that reaches up to its first entry.
        let needed_snapshot = self.reset.max(first.saturating_sub(1));
        if needed_snapshot > snapshot_index {
            return Err(corrupt(needed_snapshot));
        }
        // Entries that overlap the snapshot are kept only if they include its last entry, with the same term.
        if let Some(snapshot) = &snapshot
            && first <= snapshot.index
        {
            let at_snapshot = self.entries.get((snapshot.index - first) as usize);
            if at_snapshot.is_none_or(|entry| entry.term != snapshot.term) {
                self.entries.clear();
            }
        }
        Ok(Restored {
            snapshot,
            hard_state: self.hard_state,
            entries: self.entries,
        })
    }
}

/// The segment sequence numbers and snapshot indexes in a directory, sorted.
struct DirectoryListing {
    segments: Vec<u64>,
    snapshots: Vec<u64>,
}

/// Removes files on another thread, because each takes a few milliseconds. Leftovers are removed when the log is next
/// opened.
fn remove_in_background(files: Vec<PathBuf>) {
    if files.is_empty() {
        return;
    }
    let removal = std::thread::Builder::new().name("shoal-removal".to_owned());
    let started = removal.spawn(move || {
        priority::lower();
        for path in &files {
            if let Err(error) = remove(path) {
                tracing::warn!(
                    error = &error as &dyn std::error::Error,
                    "failed to remove an obsolete log segment"
                );
            }
        }
    });
    if let Err(error) = started {
        tracing::warn!(%error, "failed to start the removal thread; obsolete log segments remain on disk until this manager restarts");
    }
}

/// Removes a file. A missing file is not an error, because the background thread may have removed it.
fn remove(path: &Path) -> Result<(), LogError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.map_err(LogError::io("remove", path)),
    }
}

/// Removes temporary files left by a crash.
fn remove_temporary_files(directory: &Path) -> Result<(), LogError> {
    let failed = |source| LogError::io("list", directory)(source);
    for item in fs::read_dir(directory).map_err(failed)? {
        let path = item.map_err(failed)?.path();
        if path.extension().is_some_and(|extension| extension == "tmp") {
            remove(&path)?;
        }
    }
    Ok(())
}

/// Lists the directory, ignoring temporary files.
fn list(directory: &Path) -> Result<DirectoryListing, LogError> {
    let failed = |source| LogError::io("list", directory)(source);
    let mut names = DirectoryListing {
        segments: Vec::new(),
        snapshots: Vec::new(),
    };
    for item in fs::read_dir(directory).map_err(failed)? {
        let path = item.map_err(failed)?.path();
        let Some(name) = path.file_name().and_then(|name| name.to_str()) else {
            continue;
        };
        let number = |prefix| {
            name.strip_prefix(prefix)
                .and_then(|digits| u64::from_str_radix(digits, 16).ok())
        };
        if let Some(sequence) = number("log-") {
            names.segments.push(sequence);
        } else if let Some(index) = number("snapshot-") {
            names.snapshots.push(index);
        }
    }
    names.segments.sort();
    names.snapshots.sort();
    Ok(names)
}

fn segment_path(directory: &Path, sequence: u64) -> PathBuf {
    directory.join(format!("log-{sequence:016x}"))
}

fn snapshot_path(directory: &Path, index: u64) -> PathBuf {
    directory.join(format!("snapshot-{index:016x}"))
}

fn lock(directory: &Path) -> Result<File, LogError> {
    let path = directory.join("lock");
    let file = File::options()
        .create(true)
        .truncate(false)
        .write(true)
        .open(&path)
        .map_err(LogError::io("create", &path))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(fs::TryLockError::WouldBlock) => Err(LogError::Locked { path }),
        Err(fs::TryLockError::Error(source)) => Err(LogError::io("lock", &path)(source)),
    }
}

#[cfg(test)]
mod tests;
