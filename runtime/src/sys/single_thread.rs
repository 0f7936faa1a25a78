//! A token that proves the process is single-threaded, which makes it sound to run ordinary code after a raw clone.

use std::io;

/// Proof that this process had one thread when the token was created. The keeper creates it at startup and never starts
/// another thread. Functions that clone require it.
#[derive(Debug)]
pub(crate) struct SingleThread(());

impl SingleThread {
    /// Returns the token if the process has exactly one thread.
    ///
    /// # Errors
    /// Fails if there are several threads or `/proc` cannot be read.
    pub(crate) fn prove() -> io::Result<Self> {
        let threads = std::fs::read_dir("/proc/self/task")?.count();
        if threads == 1 {
            Ok(Self(()))
        } else {
            Err(io::Error::other("the process has more than one thread"))
        }
    }
}
