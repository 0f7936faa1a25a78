//! Writes and searches this node's audit log, and limits the rate at which a caller may add to it.
//!
//! There are four files: for administrators' requests, other users' changes, those users' failures, and failed
//! anonymous requests. Each is rotated on its own, so that a flood of one kind cannot displace the others. The files
//! are not synced: a power cut can lose the last seconds. A manager also keeps copies of the other managers' entries,
//! which are separated in the same way.

use std::collections::{HashMap, VecDeque};
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};
use shoal_api::types::{AuditEntry, AuditLog, AuditResult};
use shoal_api::{AuditQuery, Caller};

use crate::archive::{Archive, History};
use crate::limits::{
    ANONYMOUS_PACE, AUDIT_ENTRY_BYTES, AUDIT_FILE_BYTES, AUDIT_PACE, AUDIT_TEXT_BYTES, PACE_WAIT_MAX,
    PACED_CALLERS_MAX, Pace,
};

const ANONYMOUS: &str = "anonymous.log";
const FAILURES: &str = "failures.log";
const ADMINISTRATORS: &str = "administrators.log";
const USERS: &str = "users.log";

/// The name of each original file, and of the file for the other managers' entries of that kind. Anonymous requests are
/// not copied, because anyone can cause them.
const COPIES: [(&str, &str); 3] = [
    (FAILURES, "failures.copy"),
    (ADMINISTRATORS, "administrators.copy"),
    (USERS, "users.copy"),
];

/// An entry for the other managers.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct EntryCopy {
    /// The file that has the original.
    file: String,
    entry: AuditEntry,
}

/// The files of the audit log, and the rate limits of the callers.
#[derive(Debug)]
pub(crate) struct AuditFiles {
    directory: PathBuf,
    open: HashMap<&'static str, Archive>,
    /// Why the last entry was not written.
    pub(crate) failure: Option<String>,
    /// When each caller's token bucket is full again. Each request moves that time one interval ahead.
    bucket_full_at: HashMap<String, Instant>,
}

impl AuditFiles {
    pub(crate) fn new(directory: PathBuf) -> Self {
        Self {
            directory,
            open: Default::default(),
            failure: None,
            bucket_full_at: HashMap::new(),
        }
    }

    /// Takes a token from the caller's bucket, and returns how long the request must wait for it. Returns `None` if the
    /// request must be refused instead.
    pub(crate) fn turn(&mut self, caller: &Caller, now: Instant) -> Option<Duration> {
        let (key, Pace { interval, burst }) = if caller.is_anonymous() {
            (format!("({})", caller.address), ANONYMOUS_PACE)
        } else {
            (caller.name.clone(), AUDIT_PACE)
        };
        // A full bucket needs no entry. If dropping those frees no room, anonymous callers are refused to bound the
        // table.
        if self.bucket_full_at.len() >= PACED_CALLERS_MAX {
            self.bucket_full_at.retain(|_, at| *at > now);
        }
        if self.bucket_full_at.len() >= PACED_CALLERS_MAX && caller.is_anonymous() {
            return None;
        }
        let full_at = self.bucket_full_at.entry(key).or_insert(now);
        let next_full_at = now.max(*full_at) + interval;
        // A full bucket has `burst` tokens, so the first `burst` requests need not wait.
        let wait = (next_full_at - now).saturating_sub(interval * burst);
        if wait > PACE_WAIT_MAX {
            return None;
        }
        *full_at = next_full_at;
        Some(wait)
    }

    /// Writes an entry. Returns it if the other managers should get a copy.
    pub(crate) fn append(&mut self, caller: &Caller, mut entry: AuditEntry) -> Option<EntryCopy> {
        shorten(&mut entry);
        // A long entry takes further tokens from the caller's bucket, so that the limit also bounds the bytes.
        if let Some(full_at) = self.bucket_full_at.get_mut(&caller.name) {
            let length = serde_json::to_vec(&entry).map_or(0, |line| line.len());
            let extra_tokens = (length / AUDIT_ENTRY_BYTES) as u32;
            *full_at += AUDIT_PACE.interval * extra_tokens;
        }
        let file = file_for(caller, &entry);
        self.failure = self.write(file, &entry).err().map(|error| error.to_string());
        if let Some(error) = &self.failure {
            tracing::warn!(error, ?entry, "failed to write to the audit log");
        }
        let is_copied = COPIES.iter().any(|(original, _)| *original == file);
        if !is_copied {
            return None;
        }
        Some(EntryCopy {
            file: file.to_owned(),
            entry,
        })
    }

    /// Writes another manager's entry.
    pub(crate) fn append_copy(&mut self, copy: &EntryCopy) -> io::Result<()> {
        let (_, file) = COPIES
            .iter()
            .find(|(original, _)| *original == copy.file)
            .ok_or(io::ErrorKind::InvalidData)?;
        self.write(file, &copy.entry)
    }

    /// Appends an entry to a file. The file stays open only if that succeeds, because opening it again ends the partial
    /// line that a failure may have left.
    fn write(&mut self, file: &'static str, entry: &AuditEntry) -> io::Result<()> {
        let mut archive = match self.open.remove(file) {
            Some(archive) => archive,
            None => {
                DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
                Archive::open(&self.directory.join(file), AUDIT_FILE_BYTES)?
            }
        };
        archive.append(&[entry])?;
        self.open.insert(file, archive);
        Ok(())
    }

    /// Opens the files for [`search`].
    pub(crate) fn histories(&self, with_copies: bool) -> io::Result<Vec<History>> {
        let mut files = vec![ANONYMOUS, FAILURES, ADMINISTRATORS, USERS];
        if with_copies {
            files.extend(COPIES.map(|(_, copy)| copy));
        }
        files
            .iter()
            .map(|name| History::of(&self.directory.join(name)))
            .collect()
    }
}

fn file_for(caller: &Caller, entry: &AuditEntry) -> &'static str {
    if caller.is_anonymous() && entry.result != AuditResult::Ok {
        ANONYMOUS
    } else if caller.is_admin() {
        ADMINISTRATORS
    } else if entry.status >= 400 {
        FAILURES
    } else {
        USERS
    }
}

/// Cuts the object, the detail and the list of fields to [`AUDIT_TEXT_BYTES`] each.
fn shorten(entry: &mut AuditEntry) {
    for text in [&mut entry.object, &mut entry.detail] {
        if text.len() > AUDIT_TEXT_BYTES {
            text.replace_range(text.floor_char_boundary(AUDIT_TEXT_BYTES).., "[...]");
        }
    }
    let count = entry.fields.len();
    let mut room = AUDIT_TEXT_BYTES;
    for field in std::mem::take(&mut entry.fields) {
        if let Some(rest) = room.checked_sub(field.len() + 1) {
            room = rest;
            entry.fields.push(field);
        }
    }
    if entry.fields.len() < count {
        entry.fields.push(format!("({} more)", count - entry.fields.len()));
    }
}

/// Returns the latest entries that match. Blocks on file I/O.
pub(crate) fn search(histories: Vec<History>, query: &AuditQuery) -> AuditLog {
    let AuditQuery {
        user,
        object,
        action,
        result,
        since,
        until,
        limit,
        with_copies: _,
    } = query;
    let matches = |entry: &AuditEntry| {
        (user.is_empty() || entry.user == *user)
            && entry.object.contains(object)
            && entry.action.contains(action)
            && result.is_none_or(|result| entry.result == result)
            && since.is_none_or(|since| entry.time >= since)
            && until.is_none_or(|until| entry.time <= until)
    };
    let mut log = AuditLog::default();
    for history in histories {
        let mut latest = VecDeque::new();
        for entry in history.records().filter(matches) {
            // This keeps one entry more than the limit, from which `merge` learns that the log is truncated.
            if latest.len() > *limit {
                latest.pop_front();
            }
            latest.push_back(entry);
        }
        merge(&mut log, latest, *limit);
    }
    log
}

/// Adds entries to a log in the order of their times, and keeps the latest `limit`.
pub(crate) fn merge(log: &mut AuditLog, entries: impl IntoIterator<Item = AuditEntry>, limit: usize) {
    log.entries.extend(entries);
    log.entries.sort_by_key(|entry| entry.time);
    let excess = log.entries.len().saturating_sub(limit);
    log.truncated |= excess > 0;
    log.entries.drain(..excess);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_gets_a_burst_then_waits_and_then_fails_without_slowing_others() {
        let mut files = AuditFiles::new(PathBuf::new());
        let now = Instant::now();
        let caller = Caller::anonymous("");
        let waits: Vec<u64> = (0..100)
            .filter_map(|_| files.turn(&caller, now))
            .map(|wait| wait.as_secs())
            .collect();
        assert_eq!(waits, [vec![0; 30], vec![1, 2, 3]].concat());
        assert_eq!(
            files.turn(
                &Caller {
                    address: "192.0.2.1".to_owned(),
                    ..caller.clone()
                },
                now
            ),
            Some(Duration::ZERO)
        );
        assert_eq!(files.turn(&caller, now + Duration::from_secs(4)), Some(Duration::ZERO));
    }

    #[test]
    fn entries_are_bounded_and_a_failed_write_is_known_until_the_next_succeeds() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("audit");
        let mut files = AuditFiles::new(path.clone());
        let large = AuditEntry {
            detail: "é".repeat(9000),
            fields: vec!["Env.A".to_owned(); 9000],
            ..Default::default()
        };
        std::fs::write(&path, "").unwrap();
        files.append(&Caller::host("uid:0"), large.clone());
        assert!(files.failure.is_some());
        std::fs::remove_file(&path).unwrap();
        for caller in [Caller::host("uid:0"), Caller::anonymous("")] {
            files.append(&caller, large.clone());
        }
        assert_eq!(files.failure, None);
        assert!(path.join("anonymous.log").metadata().unwrap().len() < 3000);
        let log = search(
            files.histories(false).unwrap(),
            &AuditQuery {
                limit: 1,
                ..Default::default()
            },
        );
        assert!(log.truncated && log.entries.len() == 1 && log.entries[0].detail.ends_with("[...]"));
        assert_eq!(log.entries[0].fields.last().unwrap(), "(8830 more)");
    }

    #[test]
    fn the_stored_entries_and_the_relayed_callers_of_format_10_are_read() {
        let lines = include_str!("../../tests/formats/v10/access.jsonl")
            .lines()
            .collect::<Vec<_>>();
        let _: AuditEntry = shoal_format_tests::Json.round_trip(lines[0].as_bytes());
        for line in &lines[1..] {
            let _: Caller = shoal_format_tests::Json.round_trip(line.as_bytes());
        }
    }
}

#[cfg(test)]
mod formats {
    #[test]
    fn audit_copies() {
        let build = |(file, user)| super::EntryCopy {
            file,
            entry: super::AuditEntry {
                user,
                ..Default::default()
            },
        };
        shoal_format_tests::MessagePack.check_samples_from("audit-copy", build);
    }
}
