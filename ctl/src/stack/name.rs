//! Validates a stack name given on the command line.

/// Validates a stack name, which must contain more than whitespace and quotes.
pub(super) fn name(text: &str) -> Result<String, NameError> {
    if text
        .chars()
        .all(|character| character.is_whitespace() || matches!(character, '"' | '\''))
    {
        Err(NameError)
    } else {
        Ok(text.to_owned())
    }
}

#[derive(Debug, thiserror::Error)]
#[error("a stack name must contain more than whitespace and quotes")]
pub(super) struct NameError;
