//! Starts writing a file to disk without waiting for it, so that a later sync has less to do.
#![expect(unsafe_code, reason = "raw system call")]

use std::{fs::File, os::fd::AsRawFd as _};

/// When the content of a new file goes to the disk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Writeback {
    /// When the kernel decides.
    Lazy,
    /// While it is written, because a sync will follow.
    Early,
}

/// Starts writeback of the whole file. It is only a hint: the sync reports any error.
pub(crate) fn start(file: &File) {
    // SAFETY: The call takes no pointers, and the descriptor stays open until it returns.
    unsafe { libc::sync_file_range(file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
}
