//! Formats an error with its causes, which name the file and the failed system call.

use std::error::Error;

/// Formats an error and its causes as one line, outermost first.
pub fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let cause_text = cause.to_string();
        // An `#[error(transparent)]` variant already ends with its cause's text, which must not appear twice.
        if !text.ends_with(&cause_text) {
            text.push_str(": ");
            text.push_str(&cause_text);
        }
        source = cause.source();
    }
    text
}
