//! Finds when a database began to log the error that it keeps logging. A restore must go back to before that time.
//!
//! Too early a time would set good rows aside, and too late a time would restore the damage.

use std::collections::BTreeMap;
use std::path::Path;

use shoal_engine::{LogRecord, read_log_end};
use shoal_proto::model::{LoggedError, Timestamp};

use super::phrases::report_of;
use crate::limits::{ERROR_SERIES_BYTES, ERROR_SERIES_GAP, LOGGED_ERROR_AGE_MAX};

/// Returns `None` if the start is in doubt, as when it may precede the part of the log that is searched. Blocks.
pub(super) fn start(log: &Path, error: LoggedError, now: Timestamp) -> Option<Timestamp> {
    let was_rotated = ["1", "1.gz"]
        .iter()
        .any(|suffix| log.with_added_extension(suffix).exists());
    let is_whole_log = log.metadata().ok()?.len() <= ERROR_SERIES_BYTES && !was_rotated;
    let records = read_log_end(log, ERROR_SERIES_BYTES).ok()?;
    let start = start_among(&records, error, now)?;
    let has_gap_before = start.since(records.first()?.time) > ERROR_SERIES_GAP;
    (is_whole_log || has_gap_before).then_some(start)
}

fn start_among(records: &[LogRecord], error: LoggedError, now: Timestamp) -> Option<Timestamp> {
    let report = |record: &LogRecord| report_of(error, &String::from_utf8_lossy(&record.line));
    let mut counts: BTreeMap<String, usize> = BTreeMap::new();
    for record in records
        .iter()
        .filter(|record| now.since(record.time) < LOGGED_ERROR_AGE_MAX)
    {
        if let Some(text) = report(record) {
            *counts.entry(text).or_default() += 1;
        }
    }
    let (usual, _) = counts.into_iter().max_by_key(|(_, count)| *count)?;
    // Any damaged file matters, but another missing table is probably a mistyped query.
    let is_damage = error == LoggedError::DamagedData;
    let is_related = |text: String| is_damage || text == usual;
    let mut start = now;
    for record in records.iter().rev() {
        if start.since(record.time) > ERROR_SERIES_GAP {
            break;
        }
        if !report(record).is_some_and(is_related) {
            continue;
        }
        // The table may have been created and filled during the pause.
        if !is_damage && start.since(record.time) > LOGGED_ERROR_AGE_MAX {
            return None;
        }
        start = record.time;
    }
    Some(start)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_engine::OutputStream;

    use super::*;

    fn at(minutes: u64) -> Timestamp {
        Timestamp::default() + Duration::from_mins(minutes)
    }

    fn records(lines: &[(u64, &str)]) -> Vec<LogRecord> {
        let record = |(minutes, line): &(u64, &str)| LogRecord {
            stream: OutputStream::Stderr,
            time: at(*minutes),
            details: BTreeMap::new(),
            line: (*line).to_owned().into(),
        };
        lines.iter().map(record).collect()
    }

    #[test]
    fn a_series_has_no_long_gap_and_no_other_table() {
        let log = records(&[
            (0, r#"ERROR:  relation "orders" does not exist"#),
            (490, r#"ERROR:  relation "ordres" does not exist"#),
            (539, r#"ERROR:  relation "orders" does not exist at character 13"#),
            (540, r#"ERROR:  relation "orders" does not exist at character 22"#),
        ]);
        assert_eq!(start_among(&log, LoggedError::Schema, at(540)), Some(at(539)));
    }

    #[test]
    fn a_pause_leaves_the_loss_of_a_table_undated() {
        let error = r#"ERROR:  relation "orders" does not exist"#;
        let log = records(&[(10, error), (40, error)]);
        assert_eq!(start_among(&log, LoggedError::Schema, at(40)), None);
    }

    #[test]
    fn a_rotated_log_may_hide_the_start() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("db-json.log");
        let line = r#"{"log":"invalid page in block 3\n","stream":"stderr","time":"1970-01-01T00:10:00Z"}"#;
        std::fs::write(&log, format!("{line}\n")).unwrap();
        assert_eq!(start(&log, LoggedError::DamagedData, at(10)), Some(at(10)));
        std::fs::write(directory.path().join("db-json.log.1"), "").unwrap();
        assert_eq!(start(&log, LoggedError::DamagedData, at(10)), None);
    }

    #[test]
    fn damage_to_another_file_belongs_to_the_series() {
        let log = records(&[
            (10, "ERROR:  invalid page in block 3 of relation base/5/16384"),
            (40, r#"ERROR:  could not read block 0 in file "base/5/16390""#),
        ]);
        assert_eq!(start_among(&log, LoggedError::DamagedData, at(40)), Some(at(10)));
    }
}
