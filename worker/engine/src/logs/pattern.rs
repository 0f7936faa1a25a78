//! Selects log lines by a regular expression. Matching takes time proportional to the line's length, and runs on a
//! blocking thread, so that no pattern delays the daemon's other work.

use futures_util::stream::{self, BoxStream, StreamExt};
use regex_lite::{Regex, RegexBuilder};
use shoal_spawn::spawn_blocking;

use super::LogRecord;
use crate::ContainerError;
use crate::limits::{LOG_MATCH_LINES, LOG_PATTERN_BYTES_MAX, LOG_PATTERN_COMPILED_BYTES_MAX};

pub(super) type Lines = BoxStream<'static, Result<LogRecord, ContainerError>>;

/// A compiled regular expression of bounded size.
#[derive(Debug, Clone)]
pub struct LogPattern(Regex);

/// Why the `grep` parameter of a request for logs is refused.
#[derive(Debug, thiserror::Error)]
pub enum LogPatternError {
    #[error("invalid value for grep: the pattern has {0} bytes: shorten it to {LOG_PATTERN_BYTES_MAX}")]
    TooLong(usize),
    #[error(
        "invalid value '{pattern}' for grep: {reason}: correct or simplify the regular expression; a backslash makes \
         a character such as ( or [ literal"
    )]
    Invalid { pattern: String, reason: String },
}

impl LogPattern {
    /// # Errors
    /// Fails if the text is not a regular expression, or is too large.
    pub fn new(pattern: &str) -> Result<Self, LogPatternError> {
        if pattern.len() > LOG_PATTERN_BYTES_MAX {
            return Err(LogPatternError::TooLong(pattern.len()));
        }
        match RegexBuilder::new(pattern)
            .size_limit(LOG_PATTERN_COMPILED_BYTES_MAX)
            .build()
        {
            Ok(regex) => Ok(Self(regex)),
            Err(error) => Err(LogPatternError::Invalid {
                pattern: pattern.to_owned(),
                reason: error.to_string(),
            }),
        }
    }

    /// Ignores the line ending, which is CR LF on a terminal. Invalid UTF-8 counts as U+FFFD.
    #[must_use]
    pub fn matches(&self, line: &[u8]) -> bool {
        self.0
            .is_match(String::from_utf8_lossy(line).trim_end_matches(['\n', '\r']))
    }

    /// Keeps the matching lines and all errors.
    pub(super) fn filter(&self, lines: Lines) -> Lines {
        let pattern = self.clone();
        let filtered = lines.ready_chunks(LOG_MATCH_LINES).then(move |mut chunk| {
            let pattern = pattern.clone();
            spawn_blocking(move || {
                chunk.retain(|item| match item {
                    Ok(record) => pattern.matches(&record.line),
                    Err(_) => true,
                });
                chunk
            })
        });
        let failed = |error| {
            vec![Err(ContainerError::Failed(format!(
                "failed to search the log: {error}"
            )))]
        };
        filtered
            .flat_map(move |chunk| stream::iter(chunk.unwrap_or_else(failed)))
            .boxed()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_is_matched_without_its_ending() {
        let cases: [(&str, &[u8], bool); 7] = [
            ("^ok$", b"ok\r\n", true),
            (r"ok\s", b"ok\n", false),
            ("^$", b"ok\n", false),
            ("error", b"ERROR\n", false),
            ("(?i)error", b"an ERROR\n", true),
            ("^a.b$", b"a\xffb", true),
            (r"\[é\]", "[é]\n".as_bytes(), true),
        ];
        for (pattern, line, expected) in cases {
            assert_eq!(LogPattern::new(pattern).unwrap().matches(line), expected, "{pattern}");
        }
    }

    #[test]
    fn invalid_and_oversized_patterns_are_refused() {
        let error = |pattern: &str| LogPattern::new(pattern).unwrap_err().to_string();
        assert!(error("a(b").starts_with("invalid value 'a(b' for grep: "));
        assert!(error("(a{100}){100}").contains("size limit"));
        assert!(error(&"a".repeat(LOG_PATTERN_BYTES_MAX + 1)).contains("501 bytes"));
        LogPattern::new(&format!("(?i){}", "a".repeat(LOG_PATTERN_BYTES_MAX - 4))).unwrap();
    }
}
