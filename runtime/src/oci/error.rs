//! The errors of the OCI commands. containerd and podman recognize some by their text, which is therefore runc's.

use std::io;

use crate::cgroup::CgroupError;
use crate::failure::{Failure, StartFailure};

pub(super) type Result<T> = std::result::Result<T, Error>;

#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("container does not exist")]
    NotFound,
    #[error("container with given ID already exists")]
    Exists,
    #[error("container not running")]
    NotRunning,
    #[error("container not paused")]
    NotPaused,
    /// The container's status or the command line does not allow the request.
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Invalid(#[from] Failure),
    #[error(transparent)]
    Start(#[from] StartFailure),
    #[error("{what}: {}", describe(.source))]
    System { what: String, source: io::Error },
}

impl Error {
    pub(super) fn refused(message: impl Into<String>) -> Self {
        Self::Refused(message.into())
    }
}

impl From<CgroupError> for Error {
    fn from(error: CgroupError) -> Self {
        Self::System {
            what: error.what,
            source: error.source,
        }
    }
}

/// Adds the failed operation to an error.
pub(super) trait Context<T> {
    fn context(self, what: impl std::fmt::Display) -> Result<T>;
}

impl<T, E: Into<io::Error>> Context<T> for std::result::Result<T, E> {
    fn context(self, what: impl std::fmt::Display) -> Result<T> {
        self.map_err(|error| Error::System {
            what: what.to_string(),
            source: error.into(),
        })
    }
}

/// Formats an errno as Go, and therefore runc, does: in lowercase and without its number.
fn describe(error: &io::Error) -> String {
    let text = error.to_string();
    match text.split_once(" (os error") {
        Some((description, _)) => description.to_lowercase(),
        None => text,
    }
}
