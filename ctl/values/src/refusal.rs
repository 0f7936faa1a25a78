//! The error with which the client's planning crates, which do no I/O, refuse a command. They cannot use the client's
//! main error type, because it is defined in a crate above them.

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
