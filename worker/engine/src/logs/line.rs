//! Parses one entry of a json-file log.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::Deserialize;
use shoal_proto::model::Timestamp;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::limits::LOG_PART_BYTES;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OutputStream {
    Stdout,
    Stderr,
}

/// A line of output, or part of a line that is longer than 1 MiB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogRecord {
    pub stream: OutputStream,
    pub time: Timestamp,
    /// The labels and environment variables that the log options select.
    pub details: BTreeMap<String, String>,
    /// Includes the newline, if there was one.
    pub line: Bytes,
}

/// One JSON object of a log file.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub(super) record: LogRecord,
    /// The line continues in the next entry of the same stream.
    pub(super) partial: bool,
}

#[derive(Deserialize)]
struct JsonLine {
    log: String,
    stream: String,
    time: String,
    #[serde(default)]
    attrs: Option<BTreeMap<String, String>>,
    #[serde(default)]
    partial: bool,
}

impl Entry {
    /// Returns `None` for an entry that is incomplete or invalid.
    pub(super) fn parse(line: &[u8]) -> Option<Self> {
        let json: JsonLine = serde_json::from_slice(line).ok()?;
        let stream = if json.stream == "stderr" {
            OutputStream::Stderr
        } else {
            OutputStream::Stdout
        };
        let time = OffsetDateTime::parse(&json.time, &Rfc3339).ok()?.unix_timestamp_nanos();
        // Keepers before format version 3 did not set `partial`. Their parts have the full length and no newline.
        let is_unmarked_part = json.log.len() >= LOG_PART_BYTES && !json.log.ends_with('\n');
        let partial = json.partial || is_unmarked_part;
        let record = LogRecord {
            stream,
            time: Timestamp(i64::try_from(time).ok()?),
            details: json.attrs.unwrap_or_default(),
            line: json.log.into(),
        };
        Some(Self { record, partial })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_complete_line_is_parsed() {
        let text = br#"{"log":"a\u0000\"b\n","stream":"stderr","time":"2024-02-29T23:59:59.5Z","attrs":{"k":"v"}}"#;
        let record = Entry::parse(text).unwrap().record;
        assert_eq!(
            (record.stream, &record.line[..]),
            (OutputStream::Stderr, &b"a\0\"b\n"[..])
        );
        assert_eq!(record.time, Timestamp(1_709_251_199_500_000_000));
        assert_eq!(record.details["k"], "v");
        for end in 0..text.len() {
            assert_eq!(Entry::parse(&text[..end]), None, "{end}");
        }
    }
}
