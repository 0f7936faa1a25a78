//! Errors of archive operations, by the side that failed: the input, the file system or the output.

use std::io;

use super::entry::display_path;
use crate::error::ImageError;

/// Error from reading a tar stream.
#[derive(Debug, thiserror::Error)]
pub enum TarError {
    #[error("failed to read the stream")]
    Read(#[from] io::Error),
    #[error("entry {entry:?}: {reason}")]
    Malformed { entry: String, reason: String },
}

/// Error from extracting, copying or writing entries.
#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    #[error(transparent)]
    Tar(#[from] TarError),
    /// A file cannot be read or created.
    #[error("failed to copy {path:?}")]
    File { path: String, source: io::Error },
    /// An entry would replace a directory with something else or the reverse, and the options forbid that.
    #[error("cannot overwrite {existing} {path:?} with {new}")]
    Overwrite {
        path: String,
        existing: &'static str,
        new: &'static str,
    },
    #[error("failed to write the archive")]
    Write(#[source] io::Error),
}

impl ArchiveError {
    pub(super) fn file(path: &[u8], source: impl Into<io::Error>) -> Self {
        Self::File {
            path: display_path(if path.is_empty() { b"." } else { path }),
            source: source.into(),
        }
    }
}

impl From<ArchiveError> for ImageError {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::File { path, source } => Self::storage("copy", path, source),
            ArchiveError::Write(source) => Self::storage("write", "the layer", source),
            ArchiveError::Tar(_) | ArchiveError::Overwrite { .. } => Self::Archive(shoal_fs::chain(&error)),
        }
    }
}
