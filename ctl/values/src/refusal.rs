//! Why a command must not go on. The planners return this, because they know nothing of the client's other errors.

/// A problem that only the user can resolve.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{problem}")]
pub struct Refusal {
    pub problem: String,
    pub fix: String,
}

impl Refusal {
    /// `problem` names the value, and `fix` says what the user can do.
    pub fn new(problem: impl Into<String>, fix: impl Into<String>) -> Self {
        Self {
            problem: problem.into(),
            fix: fix.into(),
        }
    }
}
