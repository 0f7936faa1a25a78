//! Errors from reading or editing a volume's files. Their paths are relative to the volume's root.

use std::io;

use shoal_proto::model::VolumeFault;

use crate::VolumeError;
use crate::limits::{FILES_MAX, READ_FILES_TIMEOUT};

/// Why a request to read or edit the files in a volume failed.
#[derive(Debug, thiserror::Error)]
pub enum FilesError {
    #[error(transparent)]
    Volume(#[from] VolumeError),
    #[error("volume {name} does not belong to stack {stack:?}: use a volume that the stack has created")]
    OtherStack { name: String, stack: String },
    #[error("volume {0:?} has a driver or driver options: use a plain local volume")]
    NotPlain(String),
    #[error("volume {name} {fault}: see `shoal volume ls --swarm`")]
    Fault { name: String, fault: VolumeFault },
    #[error("another request is still editing volume {0}: try again when it has finished")]
    Busy(String),
    #[error("volume {0} was removed or replaced during the request: try again")]
    Replaced(String),
    #[error("the volume has no path {0:?}")]
    NoSuchPath(String),
    /// The request is wrong, whatever the volume holds.
    #[error("path {path:?}: {problem}")]
    Invalid { path: String, problem: &'static str },
    #[error("the body is longer than the new files: send only their contents after the first line")]
    ExcessContent,
    #[error("the request concerns more than {FILES_MAX} files: name fewer")]
    TooManyFiles,
    #[error("the files were not read within {READ_FILES_TIMEOUT:?}: name fewer or smaller ones")]
    TooSlow,
    /// The path does not hold what the edit expects.
    #[error("{0:?} has changed in the volume: compare it again")]
    Changed(String),
    /// What the volume holds rules the request out.
    #[error("{path:?} {problem}")]
    Obstructed { path: String, problem: &'static str },
    #[error("the new files need {needed}, but the volume's disk has only {free} left: free some space")]
    DiskFull { needed: String, free: String },
    #[error("failed to receive the content of {path:?}")]
    Receive { path: String, source: io::Error },
    #[error("failed to {action} {path:?} in the volume")]
    File {
        action: &'static str,
        path: String,
        source: io::Error,
    },
    /// The inner error occurred after the volume had begun to change.
    #[error("only some of the edits may have been applied")]
    Partial(#[source] Box<FilesError>),
}

impl FilesError {
    pub(super) fn file(action: &'static str, path: &str, source: impl Into<io::Error>) -> Self {
        Self::File {
            action,
            path: path.to_owned(),
            source: source.into(),
        }
    }

    pub(super) fn invalid(path: &str, problem: &'static str) -> Self {
        Self::Invalid {
            path: path.to_owned(),
            problem,
        }
    }

    pub(super) fn obstructed(path: &str, problem: &'static str) -> Self {
        Self::Obstructed {
            path: path.to_owned(),
            problem,
        }
    }
}
