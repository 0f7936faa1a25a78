//! Why a command must not go on.

use std::path::Path;

/// A problem that only the user can resolve.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct Refusal {
    pub problem: String,
    pub fix: String,
}

impl Refusal {
    pub(crate) fn new(problem: impl Into<String>, fix: impl Into<String>) -> Self {
        Self { problem: problem.into(), fix: fix.into() }
    }

    /// The client's node should have a path with data, and lacks it.
    pub(crate) fn vanished(path: &Path) -> Self {
        Self::new(
            format!("the stack keeps data in {}, but this node does not have that path", path.display()),
            "mount its disk or put it back; to start without the data, create it empty or add --use-checkout",
        )
    }
}
