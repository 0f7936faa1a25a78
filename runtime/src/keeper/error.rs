//! Fatal keeper errors.

use std::io;
use std::path::PathBuf;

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
