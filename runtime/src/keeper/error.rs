//! The keeper's fatal errors, and constructors for the failures with which it answers a request.

use std::io;
use std::path::PathBuf;

use crate::failure::{Failure, Stage, StartFailure};

/// An error that prevents the keeper from starting or makes it exit. Containers keep running in either case.
#[derive(Debug, thiserror::Error)]
pub enum KeepError {
    /// The state directory cannot be used.
    #[error("failed to use the state directory {}", path.display())]
    StateDirectory { path: PathBuf, source: io::Error },
    /// Another keeper holds the state directory's lock.
    #[error("failed to lock the state directory {}: another keeper is already running on it", path.display())]
    Running {
        /// The state directory.
        path: PathBuf,
    },
    /// The socket cannot be created.
    #[error("failed to listen on {}", path.display())]
    Listen { path: PathBuf, source: io::Error },
    /// An operation on the host failed.
    #[error("failed to {what}")]
    Host {
        /// The operation, as a verb phrase.
        what: String,
        source: io::Error,
    },
    /// The background process failed before it served. This is its own error message.
    #[error("{0}")]
    Background(String),
    /// The event loop failed.
    #[error("failed to wait for events")]
    Poll(#[source] io::Error),
}

impl KeepError {
    pub(super) fn host(what: impl Into<String>) -> impl FnOnce(io::Error) -> Self {
        let what = what.into();
        move |source| Self::Host { what, source }
    }
}

/// Returns a converter from an I/O error in the keeper itself, rather than in the child, to a `Failure`.
pub(super) fn system_failure(operation: &str) -> impl FnOnce(io::Error) -> Failure {
    move |error| match error.raw_os_error() {
        Some(errno) => Failure::System {
            operation: operation.to_owned(),
            errno,
        },
        None => Failure::System {
            operation: format!("{operation}: {error}"),
            errno: libc::EIO,
        },
    }
}

/// Returns a converter from the error of forking a child to a `Failure`.
pub(super) fn clone_failure(detail: &str) -> impl FnOnce(io::Error) -> Failure {
    move |error| {
        Failure::Start(StartFailure {
            stage: Stage::Clone,
            errno: error.raw_os_error().unwrap_or(0),
            detail: detail.to_owned(),
        })
    }
}

/// Returns the failure for a child that exited before its command without reporting why.
pub(super) fn silent_exit_failure(detail: &str) -> Failure {
    Failure::Start(StartFailure {
        stage: Stage::Protocol,
        errno: 0,
        detail: detail.to_owned(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_say_what_failed() {
        let source = || io::Error::other("cause");
        let listen = KeepError::Listen {
            path: "/run/keeper.sock".into(),
            source: source(),
        };
        assert_eq!(listen.to_string(), "failed to listen on /run/keeper.sock");
        assert_eq!(
            KeepError::host("create a pipe")(source()).to_string(),
            "failed to create a pipe"
        );
        assert_eq!(
            KeepError::Background(listen.to_string()).to_string(),
            listen.to_string()
        );
    }
}
