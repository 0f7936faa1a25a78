//! The builder's error: a message for the user, its cause, and the Dockerfile line that it concerns.

use std::io;

use shoal_engine::ContainerError;
use shoal_image::ImageError;
use shoal_image::archive::{ArchiveError, TarError};
use shoal_syntax::wildcard::PatternError;

/// Why a build failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct BuildError {
    pub kind: ErrorKind,
    /// Includes the causes and the line. Control characters are escaped.
    pub message: String,
    /// The first line of the instruction that failed, counted from 1.
    pub line: Option<usize>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ErrorKind {
    /// The request, the Dockerfile or the context is malformed.
    Invalid,
    /// An image, a file or a secret does not exist.
    NotFound,
    /// Docker has the feature, and Shoal does not.
    Unsupported,
    /// A `RUN` command exited with this code.
    Exit(i32),
    Cancelled,
    System,
}

impl BuildError {
    pub fn new(kind: ErrorKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: printable(&message.into()),
            line: None,
        }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Invalid, message)
    }

    pub(crate) fn unsupported(message: impl Into<String>) -> Self {
        Self::new(ErrorKind::Unsupported, message)
    }

    pub(crate) fn cancelled() -> Self {
        Self::new(ErrorKind::Cancelled, "the build was cancelled")
    }

    /// Returns a function for `map_err` that reports an I/O error as "failed to ACTION: CAUSE".
    pub(crate) fn io(action: impl std::fmt::Display) -> impl FnOnce(io::Error) -> Self {
        move |error| {
            Self::new(
                ErrorKind::System,
                format!("failed to {action}: {}", shoal_fs::chain(&error)),
            )
        }
    }

    /// Sets the line unless one is set. Line 0 stands for a step that is not in the Dockerfile.
    pub(crate) fn at(self, line: usize) -> Self {
        let is_in_dockerfile = line > 0;
        if self.line.is_some() || !is_in_dockerfile {
            return self;
        }
        Self {
            line: Some(line),
            ..self
        }
    }

    /// Adds the file's name and the line to the message.
    pub(crate) fn in_file(self, name: &str) -> Self {
        let Some(line) = self.line else { return self };
        let name = if name.is_empty() { "Dockerfile" } else { name };
        Self {
            message: format!("{} ({} line {line})", self.message, printable(name)),
            ..self
        }
    }
}

/// Escapes control characters, so that text from a Dockerfile, an image or a context cannot drive a terminal.
pub(crate) fn printable(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for char in text.chars() {
        if char.is_control() && char != '\t' {
            escaped.extend(char.escape_default())
        } else {
            escaped.push(char)
        }
    }
    escaped
}

impl From<ImageError> for BuildError {
    fn from(error: ImageError) -> Self {
        let kind = match error.kind() {
            shoal_image::ErrorKind::NotFound => ErrorKind::NotFound,
            _ => ErrorKind::System,
        };
        Self::new(kind, shoal_fs::chain(&error))
    }
}

impl From<ContainerError> for BuildError {
    fn from(error: ContainerError) -> Self {
        Self::new(
            if error.is_permanent() {
                ErrorKind::Invalid
            } else {
                ErrorKind::System
            },
            shoal_fs::chain(&error),
        )
    }
}

impl From<ArchiveError> for BuildError {
    fn from(error: ArchiveError) -> Self {
        let kind = if matches!(error, ArchiveError::Tar(_)) {
            ErrorKind::Invalid
        } else {
            ErrorKind::System
        };
        Self::new(kind, shoal_fs::chain(&error))
    }
}

impl From<TarError> for BuildError {
    fn from(error: TarError) -> Self {
        Self::invalid(format!("invalid build context: {}", shoal_fs::chain(&error)))
    }
}

impl From<PatternError> for BuildError {
    fn from(error: PatternError) -> Self {
        Self::invalid(error.to_string())
    }
}
