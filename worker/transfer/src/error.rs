//! The errors of a transfer.

use std::io;
use std::path::{Path, PathBuf};

/// A pass failed.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// A file could not be read or written. The path is relative to the tree's root.
    #[error("failed to copy {path:?}")]
    File {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    #[error("the connection to the other node failed")]
    Connection(#[source] io::Error),
    #[error("the other node sent invalid data: {0}")]
    Protocol(&'static str),
    /// The final pass found a difference between the trees.
    #[error(
        "the copy differs from the original; check that nothing else writes to it, and that both file systems support the same attributes"
    )]
    Mismatch,
    /// A journal or a scratch file could not be used.
    #[error(transparent)]
    Storage(#[from] io::Error),
    #[error("the copy was cancelled")]
    Cancelled,
}

/// Adds a file's path to an error.
pub(crate) trait AtPath<T> {
    fn at(self, path: &Path) -> Result<T, TransferError>;
}

impl<T, E: Into<io::Error>> AtPath<T> for Result<T, E> {
    fn at(self, path: &Path) -> Result<T, TransferError> {
        self.map_err(|error| TransferError::File {
            path: Path::new(".").join(path),
            source: error.into(),
        })
    }
}

impl From<TransferError> for io::Error {
    fn from(error: TransferError) -> Self {
        Self::other(error)
    }
}
