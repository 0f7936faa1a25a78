//! Tests that the log survives a crash at any byte, distinguishes corruption from a torn write, and behaves like a
//! list.

use std::process::Command;

use proptest::prelude::*;
use tempfile::TempDir;

use super::*;

fn key() -> DataKey {
    DataKey([7; 32])
}

fn entry(index: u64, term: u64) -> LogEntry {
    LogEntry {
        index,
        term,
        bytes: Bytes::from(format!("entry {index} of term {term}")),
    }
}

fn entries(indexes: std::ops::RangeInclusive<u64>, term: u64) -> Persist {
    Persist {
        entries: indexes.map(|index| entry(index, term)).collect(),
        ..Persist::default()
    }
}

fn save(log: &mut FileLog, snapshot: &SnapshotRecord) {
    let mut writer = log.begin_snapshot(snapshot.index).unwrap();
    writer.write(snapshot.clone()).unwrap();
    log.commit_snapshot(writer, 0).unwrap();
}

fn snapshot(index: u64, term: u64) -> SnapshotRecord {
    SnapshotRecord {
        index,
        term,
        bytes: Bytes::from(format!("state at {index}")),
    }
}

fn hard_state(text: &'static str, must_sync: bool) -> Persist {
    Persist {
        hard_state: Some(Bytes::from(text)),
        must_sync,
        ..Persist::default()
    }
}

/// Opens the log, retrying while it is locked. A child process of another test holds this process's locks between fork
/// and exec.
fn open(directory: &Path) -> (FileLog, Restored) {
    let start = std::time::Instant::now();
    loop {
        match FileLog::open(directory, key()) {
            Err(LogError::Locked { .. }) if start.elapsed().as_secs() < 10 => std::thread::yield_now(),
            opened => return opened.unwrap(),
        }
    }
}

fn indexes(contents: &Restored) -> Vec<(u64, u64)> {
    contents.entries.iter().map(|entry| (entry.index, entry.term)).collect()
}

fn last_segment(directory: &Path) -> PathBuf {
    segment_path(directory, *list(directory).unwrap().segments.last().unwrap())
}

fn copy(from: &Path) -> TempDir {
    let to = TempDir::new().unwrap();
    for item in fs::read_dir(from).unwrap() {
        let path = item.unwrap().path();
        fs::copy(&path, to.path().join(path.file_name().unwrap())).unwrap();
    }
    to
}

#[test]
fn reads_what_it_wrote() {
    let directory = TempDir::new().unwrap();
    let (mut log, contents) = open(directory.path());
    assert_eq!(contents, Restored::default());
    log.append(Persist {
        hard_state: Some(Bytes::from_static(b"one")),
        ..entries(1..=3, 1)
    })
    .unwrap();
    log.append(entries(4..=5, 1)).unwrap();
    log.append(entries(5..=6, 2)).unwrap();
    drop(log);
    let (mut log, contents) = open(directory.path());
    assert_eq!(contents.hard_state, Some(Bytes::from_static(b"one")));
    assert_eq!(indexes(&contents), [(1, 1), (2, 1), (3, 1), (4, 1), (5, 2), (6, 2)]);
    assert_eq!(contents.entries[4], entry(5, 2));
    log.append(entries(7..=7, 2)).unwrap();
    drop(log);
    assert_eq!(indexes(&open(directory.path()).1).len(), 7);
}

#[test]
fn defers_unsynced_hard_state_until_the_next_write() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(hard_state("first", true)).unwrap();
    log.append(hard_state("second", false)).unwrap();
    let crashed = copy(directory.path());
    assert_eq!(open(crashed.path()).1.hard_state, Some(Bytes::from_static(b"first")));
    log.append(entries(1..=1, 1)).unwrap();
    drop(log);
    assert_eq!(open(directory.path()).1.hard_state, Some(Bytes::from_static(b"second")));
}

#[test]
fn rejects_gaps() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=2, 1)).unwrap();
    assert!(matches!(
        log.append(entries(4..=4, 1)),
        Err(LogError::Order { expected: 3, found: 4 })
    ));
    assert!(matches!(log.append(entries(3..=3, 1)), Err(LogError::Closed)));
}

#[test]
fn is_locked_while_open() {
    let directory = TempDir::new().unwrap();
    let _log = open(directory.path());
    assert!(matches!(
        FileLog::open(directory.path(), key()),
        Err(LogError::Locked { .. })
    ));
}

#[test]
fn distinguishes_a_wrong_key_from_corruption() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=2, 1)).unwrap();
    drop(log);
    assert!(matches!(
        FileLog::open(directory.path(), DataKey([8; 32])),
        Err(LogError::Key { .. })
    ));
    assert_eq!(indexes(&open(directory.path()).1).len(), 2);
}

#[test]
fn rekey_survives_a_crash_after_any_file() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=4, 1)).unwrap();
    save(&mut log, &snapshot(2, 1));
    log.start_segment(None).unwrap();
    log.append(Persist {
        hard_state: Some(Bytes::from_static(b"one")),
        ..entries(5..=6, 1)
    })
    .unwrap();
    let before = copy(directory.path());
    let new = DataKey([8; 32]);
    log.rekey(&new).unwrap();
    log.append(entries(7..=7, 1)).unwrap();
    drop(log);
    let after = copy(directory.path());
    let (_, whole) = FileLog::open(directory.path(), new.clone()).unwrap();
    assert_eq!(indexes(&whole).len(), 7);
    assert!(matches!(FileLog::open(after.path(), key()), Err(LogError::Key { .. })));
    // A crash leaves some files unchanged. The two keys together open any mixture, and the rekey can be repeated.
    let old: Vec<PathBuf> = fs::read_dir(before.path())
        .unwrap()
        .map(|item| item.unwrap().path())
        .collect();
    for mask in 0..1 << old.len() {
        let mixed = copy(after.path());
        for path in old
            .iter()
            .enumerate()
            .filter(|(position, _)| mask >> position & 1 == 1)
            .map(|(_, path)| path)
        {
            fs::copy(path, mixed.path().join(path.file_name().unwrap())).unwrap();
        }
        let (mut log, contents) = FileLog::open(mixed.path(), DataKeys::from(key()).with_current(new.clone())).unwrap();
        assert_eq!(contents, whole);
        log.rekey(&new).unwrap();
        drop(log);
        assert_eq!(FileLog::open(mixed.path(), new.clone()).unwrap().1, whole);
    }
}

#[test]
fn writes_no_plaintext() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=2, 1)).unwrap();
    save(&mut log, &snapshot(2, 1));
    for item in fs::read_dir(directory.path()).unwrap() {
        let bytes = fs::read(item.unwrap().path()).unwrap();
        for text in [b"entry 1".as_slice(), b"state at"] {
            assert!(!bytes.windows(text.len()).any(|window| window == text));
        }
    }
}

/// A crash may leave any prefix of the write in progress. Opening keeps every earlier write.
#[test]
fn recovers_after_truncation_at_any_byte() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=2, 1)).unwrap();
    let before = log.current.as_ref().unwrap().len();
    log.append(Persist {
        hard_state: Some(Bytes::from_static(b"h")),
        ..entries(3..=4, 1)
    })
    .unwrap();
    let after = log.current.as_ref().unwrap().len();
    let name = last_segment(directory.path());
    let written = fs::read(&name).unwrap();
    for end in before..=after {
        for padding in [0, 100] {
            // The record is encrypted, so it may by chance end in zeros, which the padding puts back.
            let lost = &written[usize::try_from(end).unwrap()..usize::try_from(after).unwrap()];
            let is_whole = lost.is_empty() || (padding > 0 && lost.iter().all(|byte| *byte == 0));
            let crashed = copy(directory.path());
            let file = File::options()
                .write(true)
                .open(crashed.path().join(name.file_name().unwrap()))
                .unwrap();
            file.set_len(end).unwrap();
            file.set_len(end + padding).unwrap();
            let (mut log, contents) = open(crashed.path());
            assert_eq!(
                contents.entries.len(),
                if is_whole { 4 } else { 2 },
                "truncated at byte {end}"
            );
            let next = contents.entries.len() as u64 + 1;
            log.append(entries(next..=next + 1, 2)).unwrap();
            drop(log);
            assert_eq!(
                open(crashed.path()).1.entries.len() as u64,
                next + 1,
                "truncated at byte {end}"
            );
        }
    }
}

#[test]
fn rejects_corruption_followed_by_valid_records() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=2, 1)).unwrap();
    let damaged = log.current.as_ref().unwrap().len() - 3;
    log.append(entries(3..=4, 1)).unwrap();
    drop(log);
    let path = last_segment(directory.path());
    let mut bytes = fs::read(&path).unwrap();
    bytes[usize::try_from(damaged).unwrap()] ^= 1;
    fs::write(&path, bytes).unwrap();
    assert!(matches!(
        FileLog::open(directory.path(), key()),
        Err(LogError::Corrupt { .. })
    ));
}

#[test]
fn keeps_a_copy_of_a_damaged_last_frame_but_not_of_preallocated_space() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=2, 1)).unwrap();
    let start = usize::try_from(log.current.as_ref().unwrap().len()).unwrap();
    log.append(entries(3..=4, 1)).unwrap();
    let end = usize::try_from(log.current.as_ref().unwrap().len()).unwrap();
    drop(log);
    let path = last_segment(directory.path());
    let intact = copy(directory.path());
    open(intact.path());
    assert!(
        !intact
            .path()
            .join(path.file_name().unwrap())
            .with_extension("dropped")
            .exists()
    );

    let mut bytes = fs::read(&path).unwrap();
    bytes[end - 1] = if bytes[end - 1] == 1 { 3 } else { bytes[end - 1] ^ 1 };
    fs::write(&path, &bytes).unwrap();
    for _ in 0..2 {
        assert_eq!(open(directory.path()).1.entries.len(), 2);
        assert_eq!(fs::read(path.with_extension("dropped")).unwrap(), bytes[start..end]);
    }
}

#[test]
fn keeps_files_of_a_newer_version_and_asks_for_an_upgrade() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=2, 1)).unwrap();
    save(&mut log, &snapshot(2, 1));
    for file in [last_segment(directory.path()), snapshot_path(directory.path(), 2)] {
        let newer = copy(directory.path());
        let path = newer.path().join(file.file_name().unwrap());
        let mut bytes = fs::read(&path).unwrap();
        bytes[7] += 1;
        fs::write(&path, &bytes).unwrap();
        let message = FileLog::open(newer.path(), key()).unwrap_err().to_string();
        assert!(
            message.contains(path.to_str().unwrap()) && message.contains("upgrade"),
            "{message}"
        );
        assert_eq!(fs::read(&path).unwrap(), bytes);
    }
}

#[test]
fn resets_after_a_snapshot_from_the_leader() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=9, 1)).unwrap();
    log.append(Persist {
        snapshot: Some(snapshot(5, 2)),
        ..Persist::default()
    })
    .unwrap();
    log.append(entries(6..=7, 2)).unwrap();
    drop(log);
    let (_, contents) = open(directory.path());
    assert_eq!(contents.snapshot, Some(snapshot(5, 2)));
    assert_eq!(indexes(&contents), [(6, 2), (7, 2)]);
}

#[test]
fn keeps_the_configured_number_of_old_snapshots() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=9, 1)).unwrap();
    for index in 1..=5 {
        let mut writer = log.begin_snapshot(index).unwrap();
        writer.write(snapshot(index, 1)).unwrap();
        log.commit_snapshot(writer, 2).unwrap();
    }
    assert_eq!(list(directory.path()).unwrap().snapshots, [3, 4, 5]);
    save(&mut log, &snapshot(6, 1));
    assert_eq!(list(directory.path()).unwrap().snapshots, [6]);
    drop(log);
    assert_eq!(open(directory.path()).1.snapshot, Some(snapshot(6, 1)));
}

#[test]
fn a_snapshot_from_the_leader_keeps_old_ones_after_a_restart() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=3, 1)).unwrap();
    for index in 1..=3 {
        let mut writer = log.begin_snapshot(index).unwrap();
        writer.write(snapshot(index, 1)).unwrap();
        log.commit_snapshot(writer, 2).unwrap();
    }
    drop(log);
    let (mut log, _) = open(directory.path());
    log.append(Persist {
        snapshot: Some(snapshot(9, 2)),
        ..Persist::default()
    })
    .unwrap();
    assert_eq!(list(directory.path()).unwrap().snapshots, [2, 3, 9]);
}

/// The snapshot file exists, but the record that refers to it does not.
#[test]
fn drops_entries_that_a_snapshot_contradicts() {
    for (snapshot_index, kept) in [(4, 0), (20, 0)] {
        let directory = TempDir::new().unwrap();
        let (mut log, _) = open(directory.path());
        log.append(entries(1..=9, 1)).unwrap();
        log.write_snapshot(&snapshot(snapshot_index, 2)).unwrap();
        drop(log);
        let (mut log, contents) = open(directory.path());
        assert_eq!(contents.entries.len(), kept);
        log.append(entries(snapshot_index + 1..=snapshot_index + 1, 2)).unwrap();
        drop(log);
        assert_eq!(indexes(&open(directory.path()).1), [(snapshot_index + 1, 2)]);
    }
}

#[test]
fn compaction_deletes_whole_segments_covered_by_a_snapshot() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    let large = Bytes::from(vec![1; 3 << 20]);
    for index in 1..=9 {
        let entries = vec![LogEntry {
            index,
            term: 1,
            bytes: large.clone(),
        }];
        log.append(Persist {
            entries,
            hard_state: Some(Bytes::from_static(b"h")),
            ..Persist::default()
        })
        .unwrap();
    }
    assert_eq!(list(directory.path()).unwrap().segments.len(), 4);
    assert!(matches!(
        log.delete_segments(7),
        Err(LogError::Order { expected: 0, found: 7 })
    ));
    save(&mut log, &snapshot(8, 1));
    log.compact(7).unwrap();
    assert_eq!(list(directory.path()).unwrap().segments.len(), 2);
    save(&mut log, &snapshot(9, 1));
    assert_eq!(list(directory.path()).unwrap().snapshots, [9]);
    drop(log);
    let (_, contents) = open(directory.path());
    assert_eq!(indexes(&contents), [(7, 1), (8, 1), (9, 1)]);
    assert_eq!(contents.hard_state, Some(Bytes::from_static(b"h")));
}

#[test]
fn appends_continue_while_a_snapshot_is_written() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=5, 1)).unwrap();
    let mut slow = log.begin_snapshot(3).unwrap();
    // The leader's snapshot replaces the log before the local one finishes, and makes older ones obsolete.
    log.append(Persist {
        snapshot: Some(snapshot(9, 2)),
        ..Persist::default()
    })
    .unwrap();
    slow.write(snapshot(3, 1)).unwrap();
    log.append(entries(10..=11, 2)).unwrap();
    log.commit_snapshot(slow, 0).unwrap();
    assert_eq!(list(directory.path()).unwrap().snapshots, [9]);
    // An uncommitted snapshot is ignored.
    let mut unfinished = log.begin_snapshot(11).unwrap();
    unfinished.write(snapshot(11, 2)).unwrap();
    drop((log, unfinished));
    let (_, contents) = open(directory.path());
    assert_eq!(contents.snapshot, Some(snapshot(9, 2)));
    assert_eq!(indexes(&contents), [(10, 2), (11, 2)]);
}

#[test]
fn snapshot_reuses_the_retired_file() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(entries(1..=9, 1)).unwrap();
    // Alternate long and short snapshots to check that no old data remains.
    for (index, bytes) in [(1, 3_000_000), (2, 10), (3, 2_000_000), (4, 1_000), (5, 2)] {
        let next = SnapshotRecord {
            index,
            term: 1,
            bytes: vec![index as u8; bytes].into(),
        };
        save(&mut log, &next);
        let file_size = fs::metadata(snapshot_path(directory.path(), index)).unwrap().len();
        assert!(file_size < bytes as u64 + 200, "{file_size} bytes for {bytes}");
        let reopened = copy(directory.path());
        assert_eq!(open(reopened.path()).1.snapshot, Some(next));
    }
    assert!(directory.path().join("former-snapshot").exists());
    log.rekey(&DataKey([8; 32])).unwrap();
    assert!(
        !directory.path().join("former-snapshot").exists(),
        "data encrypted with the previous key should be gone"
    );
}

#[test]
fn rejects_a_log_with_a_missing_snapshot() {
    let directory = TempDir::new().unwrap();
    let (mut log, _) = open(directory.path());
    log.append(Persist {
        snapshot: Some(snapshot(5, 2)),
        ..entries(6..=6, 2)
    })
    .unwrap();
    drop(log);
    fs::remove_file(snapshot_path(directory.path(), 5)).unwrap();
    assert!(matches!(
        FileLog::open(directory.path(), key()),
        Err(LogError::Corrupt { .. })
    ));
}

/// A small tmpfs that is unmounted on drop.
struct SmallDisk(TempDir);

impl SmallDisk {
    fn mount() -> Self {
        let directory = TempDir::new().unwrap();
        let status = Command::new("mount")
            .args(["-t", "tmpfs", "-o", "size=1m", "tmpfs"])
            .arg(directory.path())
            .status();
        assert!(status.unwrap().success());
        Self(directory)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg(self.0.path()).status();
    }
}

#[test]
fn reports_a_full_disk_and_loses_nothing() {
    let disk = SmallDisk::mount();
    let (mut log, _) = open(disk.0.path());
    let mut written = 0;
    let error = loop {
        let entries = vec![LogEntry {
            index: written + 1,
            term: 1,
            bytes: Bytes::from(vec![1; 50_000]),
        }];
        match log.append(Persist {
            entries,
            ..Persist::default()
        }) {
            Ok(()) => written += 1,
            Err(error) => break error,
        }
    };
    assert!(matches!(error, LogError::Full { .. }), "{error}");
    assert!(written > 5);
    assert!(matches!(log.append(entries(1..=1, 1)), Err(LogError::Closed)));
    drop(log);
    // Opening needs no more space than truncating the tail frees.
    let (_, contents) = open(disk.0.path());
    assert_eq!(contents.entries.len() as u64, written);
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(40))]
    /// After any sequence of appends, truncations, snapshots and reopens, the log matches a plain list.
    #[test]
    fn reads_as_a_list_would(steps in proptest::collection::vec((0..4u8, 1..6u64, 0..4u64), 1..30)) {
        let directory = TempDir::new().unwrap();
        let (mut log, _) = open(directory.path());
        let mut list: Vec<(u64, u64)> = Vec::new();
        let mut covered = 0;
        for (term, (kind, count, back)) in steps.into_iter().enumerate() {
            let term = term as u64 + 1;
            let last = list.last().map_or(covered, |(index, _)| *index);
            match kind {
                0 | 1 => {
                    let first = (last + 1).saturating_sub(back).max(covered + 1);
                    list.retain(|(index, _)| *index < first);
                    list.extend((first..first + count).map(|index| (index, term)));
                    log.append(entries(first..=first + count - 1, term)).unwrap();
                }
                2 => {
                    covered = last + count;
                    list.clear();
                    log.append(Persist { snapshot: Some(snapshot(covered, term)), ..Persist::default() }).unwrap();
                }
                _ => {
                    drop(log);
                    let contents;
                    (log, contents) = open(directory.path());
                    prop_assert_eq!(indexes(&contents), list.clone());
                }
            }
        }
    }
}
