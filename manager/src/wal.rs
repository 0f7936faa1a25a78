//! The Raft write-ahead log: entries, hard state and snapshots, behind the [`LogStore`] trait.
//!
//! A store owns one directory. It treats entries as numbered, opaque bytes, and encrypts them at rest with a
//! [`DataKey`]. Data is durable when the call that wrote it returns. After a failed write, the store rejects all
//! further writes, because the state on disk is unknown until the log is reopened.

mod file;
mod record;
mod segment;
mod snapshot;

use std::io;
use std::path::{Path, PathBuf};

use shoal_manager_core::Persist;

pub use file::FileLog;
pub use snapshot::SnapshotWriter;

use crate::encryption::DataKey;

/// Crash-safe storage for a manager's Raft state. After any failed write, the store rejects further writes.
pub trait LogStore: Send + std::fmt::Debug {
    /// Atomically and durably writes a snapshot that replaces the log, entries, and the hard state. A write of only a
    /// hard state that does not need a sync may be deferred until the next write that does.
    fn append(&mut self, write: Persist) -> Result<(), LogError>;

    /// Starts a locally created snapshot. The returned writer can be used on any thread.
    fn begin_snapshot(&mut self, index: u64) -> Result<SnapshotWriter, LogError>;

    /// Commits a written snapshot without changing the log, and keeps the newest `keep_old` earlier snapshots.
    fn commit_snapshot(&mut self, written: SnapshotWriter, keep_old: usize) -> Result<(), LogError>;

    /// Allows the store to discard entries up to and including `through`, which a snapshot must cover. The store may
    /// keep some of them.
    fn compact(&mut self, through: u64) -> Result<(), LogError>;

    /// Re-encrypts all existing and future data with `key`. The call can be retried after a failure. Until it succeeds,
    /// the previous keys are needed to open the log.
    fn rekey(&mut self, key: &DataKey) -> Result<(), LogError>;
}

/// The log could not be opened, read or written.
#[derive(Debug, thiserror::Error)]
pub enum LogError {
    #[error("failed to {action} {path}")]
    Io {
        action: &'static str,
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The disk is full.
    #[error(
        "failed to write {path}: no space is left: free some on that file system; no data is lost, and the manager resumes once there is space"
    )]
    Full {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// Data in the middle of the log is corrupt.
    #[error(
        "failed to read {path}: it is damaged at byte {offset}; restore it from a copy, or remove this manager from the swarm and \
         join it again"
    )]
    Corrupt { path: PathBuf, offset: u64 },
    /// The file has a format that this version cannot read.
    #[error("failed to read {path}: a newer version of Shoal wrote it; upgrade Shoal on this node")]
    Newer {
        /// The file, which is left unchanged.
        path: PathBuf,
    },
    /// The file is intact, but was encrypted with a different key or belongs to another manager.
    #[error("failed to decrypt {path}: it was not written with this manager's data key; restore the matching key")]
    Key { path: PathBuf },
    /// Another process holds the directory's lock.
    #[error("failed to lock {path}: another process is using this log; stop it first")]
    Locked {
        /// The lock file.
        path: PathBuf,
    },
    /// The state store could not be encoded as a snapshot.
    #[error("failed to encode a snapshot")]
    Encode(#[source] shoal_proto::codec::CodecError),
    /// An earlier write failed.
    #[error("failed to write the log: an earlier write failed, so the log must be reopened")]
    Closed,
    /// The entries would leave a gap, or the snapshot does not cover the entries to compact.
    #[error("failed to write entry {found} to the log: expected entry {expected} or an earlier one")]
    Order {
        /// The highest acceptable index.
        expected: u64,
        found: u64,
    },
}

impl LogError {
    /// Returns a function that wraps an I/O error, mapping a full disk to [`LogError::Full`].
    fn io(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Self {
        let path = path.to_owned();
        move |source| match source.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::Full { path, source },
            _ => Self::Io { action, path, source },
        }
    }
}

fn sync_directory(directory: &Path) -> Result<(), LogError> {
    shoal_fs::sync_directory(directory).map_err(LogError::io("sync", directory))
}
