//! Validates a stack name given on the command line.

/// Reads a stack's name.
pub(super) fn name(text: &str) -> Result<String, NameError> {
    if text.chars().all(|letter| letter.is_whitespace() || matches!(letter, '"' | '\'')) {
        Err(NameError)
    } else {
        Ok(text.to_owned())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("a stack needs a name that is more than blanks and quotes")]
pub(super) struct NameError;
