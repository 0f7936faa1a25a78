//! Stores one manager's history of swarm events in files.
//!
//! The files are under the data root, so that they survive a reboot. While autolock is on they are under the exec root
//! instead, because a locked manager's disk must not reveal them. The files are never synced.
//!
//! There are three kinds of files ([`FileKind`]): for the events of objects, for those of tasks, and for the task
//! events beyond a service's daily share. Each kind is rotated separately, so a service in a crash loop displaces only
//! events of the third kind.
//!
//! Invariant: when the history moves between the two roots, the old files are removed last, and all at once. As long as
//! they exist, they are the history.

use std::collections::BTreeMap;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_api::types::EventMessage;

use crate::archive::{Archive, History};
use crate::convert::TASK_EVENT;
use crate::limits::{EVENT_FILE_BYTES, EVENT_FILE_BYTES_VOLATILE, TASK_EVENTS_PER_DAY};

const SECONDS_PER_DAY: i64 = 86_400;

/// The kinds of files. Every array of three in this module is in this order.
#[derive(Debug, Clone, Copy)]
enum FileKind {
    Objects,
    Tasks,
    /// The task events beyond a service's daily share.
    Excess,
}

impl FileKind {
    const ALL: [Self; 3] = [Self::Objects, Self::Tasks, Self::Excess];

    fn name(self) -> &'static str {
        match self {
            Self::Objects => "objects",
            Self::Tasks => "tasks",
            Self::Excess => "excess",
        }
    }
}

/// An event and the index of the Raft log entry that caused it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) index: u64,
    pub(super) event: EventMessage,
}

/// The two places for the files. Each has a directory for the Raft member ID.
#[derive(Debug, Clone)]
pub(super) struct Roots {
    /// Under the data root.
    pub(super) durable: PathBuf,
    /// Under the exec root, which is in memory.
    pub(super) volatile: PathBuf,
}

#[derive(Debug)]
pub(super) struct EventFiles {
    directory: PathBuf,
    /// The size at which each kind of file is rotated.
    file_bytes: [u64; 3],
    /// A file is opened at its first write. After a failed write it is opened again, because opening a file terminates
    /// a partly written last line.
    open: [Option<Archive>; 3],
    /// The day that `task_events` counts, in days since the Unix epoch.
    day: i64,
    /// The number of task events on that day, by service ID.
    task_events: BTreeMap<String, u32>,
}

impl EventFiles {
    /// Opens a member's history, and moves it to the place that `has_autolock` calls for.
    pub(super) fn open(roots: &Roots, member: u64, has_autolock: bool) -> Self {
        let mut durable = Self::claim_root(&roots.durable, member, EVENT_FILE_BYTES);
        let mut volatile = Self::claim_root(&roots.volatile, member, EVENT_FILE_BYTES_VOLATILE);
        if has_autolock {
            // The durable files must go even if they could not be copied.
            volatile.replace_with(&durable);
            remove(&roots.durable);
            return volatile;
        }
        let is_moved = durable.replace_with(&volatile);
        if is_moved {
            remove(&roots.volatile);
            durable
        } else {
            // Discard the partial copy, and keep using the old files.
            remove(&roots.durable);
            volatile
        }
    }

    /// Uses the directory of `member` under `root`. If it does not exist, this deletes `root`: any history there is
    /// that of an earlier membership, which belongs to another swarm or has other log indexes.
    fn claim_root(root: &Path, member: u64, file_bytes: [u64; 3]) -> Self {
        let directory = root.join(member.to_string());
        if !directory.exists() {
            remove(root);
        }
        Self {
            directory,
            file_bytes,
            open: Default::default(),
            day: 0,
            task_events: BTreeMap::new(),
        }
    }

    /// Replaces this history with a copy of `source`, if that exists. Returns false if the copy fails.
    fn replace_with(&mut self, source: &Self) -> bool {
        if source.directory.exists()
            && let Err(error) = self.copy_from(source)
        {
            tracing::warn!(from = %source.directory.display(), %error, "failed to move the history of swarm events");
            return false;
        }
        true
    }

    fn copy_from(&mut self, source: &Self) -> io::Result<()> {
        shoal_fs::remove_tree(&self.directory)?;
        for (kind, history) in FileKind::ALL.into_iter().zip(source.histories()?) {
            for record in history.records() {
                self.write(kind, &[record])?;
            }
        }
        Ok(())
    }

    /// Opens the files of each kind for reading.
    pub(super) fn histories(&self) -> io::Result<Vec<History>> {
        FileKind::ALL
            .iter()
            .map(|kind| History::of(&self.directory.join(kind.name())))
            .collect()
    }

    /// Returns a few records from the end of each file.
    pub(super) fn last_records(&self) -> io::Result<Vec<Record>> {
        // If no record is wanted, the search stops a little before the end of the file.
        records_since(self.histories()?, |_| false)
    }

    /// Writes the events that the Raft log entry `index` caused, each to the file of its kind.
    pub(super) fn append(&mut self, index: u64, events: &[EventMessage]) -> io::Result<()> {
        let mut batches: [Vec<Record>; 3] = Default::default();
        for event in events {
            let kind = self.count_and_classify(event);
            batches[kind as usize].push(Record {
                index,
                event: event.clone(),
            });
        }
        for (kind, records) in FileKind::ALL.into_iter().zip(&batches) {
            if !records.is_empty() {
                self.write(kind, records)?;
            }
        }
        Ok(())
    }

    /// Counts an event against its service's share, and returns the file that it belongs in.
    fn count_and_classify(&mut self, event: &EventMessage) -> FileKind {
        if event.kind != TASK_EVENT {
            return FileKind::Objects;
        }
        let day = event.time / SECONDS_PER_DAY;
        if day != self.day {
            self.day = day;
            self.task_events.clear();
        }
        let service = event.actor.attributes.get("service.id").cloned().unwrap_or_default();
        let count = self.task_events.entry(service).or_default();
        *count = count.saturating_add(1);
        if *count > TASK_EVENTS_PER_DAY {
            FileKind::Excess
        } else {
            FileKind::Tasks
        }
    }

    fn write(&mut self, kind: FileKind, records: &[Record]) -> io::Result<()> {
        let mut archive = match self.open[kind as usize].take() {
            Some(archive) => archive,
            None => {
                DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
                Archive::open(&self.directory.join(kind.name()), self.file_bytes[kind as usize])?
            }
        };
        archive.append(records)?;
        self.open[kind as usize] = Some(archive);
        Ok(())
    }
}

/// Returns each file's records, starting a little before the first one that is wanted. The start is found by binary
/// search, so `is_wanted` must be true for every record after a wanted one.
pub(super) fn records_since(histories: Vec<History>, is_wanted: impl Fn(&Record) -> bool) -> io::Result<Vec<Record>> {
    let mut records = Vec::new();
    for mut history in histories {
        history.skip_ahead(&is_wanted)?;
        records.extend(history.records::<Record>());
    }
    Ok(records)
}

/// Deletes one of the [`Roots`]. If the atomic removal fails, as it can on a full disk, the files are deleted one by
/// one.
pub(super) fn remove(root: &Path) {
    if let Err(error) = shoal_fs::remove_directory(root).or_else(|_| shoal_fs::remove_tree(root)) {
        tracing::error!(path = %root.display(), %error, "failed to delete a history of swarm events");
    }
}
