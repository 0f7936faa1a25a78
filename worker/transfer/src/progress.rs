//! The progress and the result of passes.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

use crate::{Pass, TransferError};

/// Byte counters that another thread can read. They add up over all passes and trees that share them.
#[derive(Debug, Default)]
pub struct Progress {
    total: AtomicU64,
    done: AtomicU64,
    sent: AtomicU64,
    is_cancelled: AtomicBool,
}

/// The result of one pass.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    pub pass: Pass,
    /// The number of files and directories in the tree, including its root.
    pub entries: u64,
    /// The file data that the pass transferred.
    pub bytes_sent: u64,
}

impl Progress {
    /// Returns the size of the files that the passes so far have had to read.
    pub fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    /// Returns how much of [`Progress::total`] was sent or found unchanged.
    pub fn done(&self) -> u64 {
        self.done.load(Relaxed).min(self.total())
    }

    /// Returns how much file data was transferred.
    pub fn sent(&self) -> u64 {
        self.sent.load(Relaxed)
    }

    /// Makes the pass fail at its next block or file. It does not interrupt a read from the stream.
    pub fn cancel(&self) {
        self.is_cancelled.store(true, Relaxed);
    }

    /// Fails if the transfer has been cancelled.
    pub(crate) fn check(&self) -> Result<(), TransferError> {
        if self.is_cancelled.load(Relaxed) {
            Err(TransferError::Cancelled)
        } else {
            Ok(())
        }
    }

    /// Resets the progress to zero of `bytes`, for a caller that reports other work than passes with
    /// [`Self::add_done`].
    pub fn restart(&self, bytes: u64) {
        self.total.store(bytes, Relaxed);
        self.done.store(0, Relaxed);
    }

    /// Adds the bytes that a new pass will read to the total.
    pub(crate) fn begin(&self, bytes: u64) {
        self.total.fetch_add(bytes, Relaxed);
    }

    pub(crate) fn add_sent(&self, bytes: u64) {
        self.done.fetch_add(bytes, Relaxed);
        self.sent.fetch_add(bytes, Relaxed);
    }

    /// Counts bytes that were processed without being transferred.
    pub fn add_done(&self, bytes: u64) {
        self.done.fetch_add(bytes, Relaxed);
    }

    /// Marks everything as done at the end of a pass, including the blocks that were found unchanged.
    pub(crate) fn end(&self) {
        self.done.store(self.total(), Relaxed);
    }
}
