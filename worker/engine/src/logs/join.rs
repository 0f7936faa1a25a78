//! Joins the entries of a log file into lines. The keeper splits a long line into several entries, and entries of the
//! other stream may come between them. This module does no I/O.

use shoal_proto::model::Timestamp;

use super::LogRecord;
use super::line::Entry;
use crate::limits::{LOG_JOINED_BYTES_MAX, LOG_TAIL_LOOKBACK_BYTES};

/// Joins entries, oldest first. A line has the time of its last entry, so the lines' times are in order.
#[derive(Debug, Clone, Default)]
pub(super) struct Joiner {
    /// For each stream, the latest entry of an unfinished line and the line's text so far.
    unfinished: [Option<(LogRecord, Vec<u8>)>; 2],
    /// How many more lines to discard.
    skip: u64,
    latest: Timestamp,
}

impl Joiner {
    pub(super) fn skipping(lines: u64) -> Self {
        Self {
            skip: lines,
            ..Self::default()
        }
    }

    /// Adds an entry, and returns the line that it ends, if any. A line that exceeds [`LOG_JOINED_BYTES_MAX`] is
    /// returned in parts.
    pub(super) fn push(&mut self, Entry { record, partial }: Entry) -> Option<LogRecord> {
        self.latest = record.time;
        let slot = &mut self.unfinished[record.stream as usize];
        let mut text = slot.take().map(|(_, text)| text).unwrap_or_default();
        if !partial && self.skip > 0 {
            self.skip -= 1;
            return None;
        }
        if !partial && text.is_empty() {
            return Some(record);
        }
        text.extend_from_slice(&record.line);
        if partial && text.len() <= LOG_JOINED_BYTES_MAX {
            *slot = Some((record, text));
            return None;
        }
        Some(LogRecord {
            line: text.into(),
            ..record
        })
    }

    /// At the end of the log, returns the unfinished lines one by one.
    pub(super) fn finish(&mut self) -> Option<LogRecord> {
        let (record, text) = self.unfinished.iter_mut().find_map(Option::take)?;
        Some(LogRecord {
            line: text.into(),
            time: self.latest,
            ..record
        })
    }
}

/// Finds where reading must begin to get a log's last lines, which are called the wanted lines. It visits the entries
/// newest first.
#[derive(Debug, Default)]
pub(super) struct TailSearch {
    lines_left: u64,
    /// For each stream, whether earlier entries may belong to a wanted line.
    is_open: [bool; 2],
    /// The bytes that were visited since the last entry of a wanted line.
    distance: usize,
    /// Unwanted lines that end among the visited entries.
    unwanted: u64,
    /// How many of the unwanted lines end after the earliest wanted entry. A reader that starts there must discard
    /// them.
    pub(super) skip: u64,
}

impl TailSearch {
    pub(super) fn new(lines: u64) -> Self {
        Self {
            lines_left: lines,
            ..Self::default()
        }
    }

    pub(super) fn is_done(&self) -> bool {
        let may_find_earlier_part = self.is_open.contains(&true) && self.distance <= LOG_TAIL_LOOKBACK_BYTES;
        self.lines_left == 0 && !may_find_earlier_part
    }

    /// Returns whether the entry belongs to a wanted line.
    pub(super) fn visit(&mut self, json: &[u8]) -> bool {
        self.distance += json.len();
        let Some(Entry { record, partial }) = Entry::parse(json) else {
            return false;
        };
        let is_open = &mut self.is_open[record.stream as usize];
        let is_part_of_wanted_line = partial && *is_open;
        if !is_part_of_wanted_line {
            // This is the last entry of another line, which is wanted only if more lines are needed.
            let is_wanted = self.lines_left > 0;
            *is_open = is_wanted;
            if !is_wanted {
                if !partial {
                    self.unwanted += 1;
                }
                return false;
            }
            self.lines_left -= 1;
        }
        self.distance = 0;
        self.skip = self.unwanted;
        true
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;
    use serde_json::json;

    use super::*;

    fn entry(text: &str, is_stderr: bool, partial: bool) -> Vec<u8> {
        let stream = if is_stderr { "stderr" } else { "stdout" };
        json!({ "log": text, "stream": stream, "partial": partial, "time": "1970-01-01T00:00:00Z" })
            .to_string()
            .into()
    }

    fn join(entries: &[Vec<u8>], skip: u64) -> Vec<LogRecord> {
        let mut joiner = Joiner::skipping(skip);
        let mut lines: Vec<_> = entries
            .iter()
            .filter_map(|json| joiner.push(Entry::parse(json).unwrap()))
            .collect();
        lines.extend(std::iter::from_fn(|| joiner.finish()));
        lines
    }

    #[test]
    fn a_line_is_joined_across_the_other_stream_up_to_the_limit() {
        let entries = [
            entry("a", false, true),
            entry("error\n", true, false),
            entry("b\n", false, false),
        ];
        assert_eq!(
            join(&entries, 0)
                .iter()
                .map(|record| &record.line[..])
                .collect::<Vec<_>>(),
            [&b"error\n"[..], b"ab\n"]
        );
        let half = LOG_JOINED_BYTES_MAX / 2;
        let endless = vec![entry(&"x".repeat(half), false, true); 4];
        assert_eq!(
            join(&endless, 0)
                .iter()
                .map(|record| record.line.len())
                .collect::<Vec<_>>(),
            [3 * half, half]
        );
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn the_tail_is_the_end_of_the_whole_log(kinds in proptest::collection::vec(any::<(bool, bool)>(), 0..12), lines in 0..8_usize) {
            let kinds = kinds.into_iter().chain([(false, false), (true, false)]).enumerate();
            let entries: Vec<_> = kinds.map(|(number, (is_stderr, partial))| entry(&format!("{number},"), is_stderr, partial)).collect();
            let (mut search, mut first) = (TailSearch::new(lines as u64), entries.len());
            for (index, json) in entries.iter().enumerate().rev() {
                if !search.is_done() && search.visit(json) {
                    first = index;
                }
            }
            let all = join(&entries, 0);
            prop_assert_eq!(&join(&entries[first..], search.skip)[..], &all[all.len().saturating_sub(lines)..]);
        }
    }
}
