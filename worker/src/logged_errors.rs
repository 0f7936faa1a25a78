//! Recognizes common errors at the end of a task's log, when the task fails or while its site does. The managers turn
//! the kind of error into advice.

mod phrases;
mod series;

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use shoal_engine::{ExitInfo, LogRecord, read_log_end};
use shoal_proto::model::{LoggedError, Timestamp};

use self::phrases::{is_of_departed_client, recognize};
use crate::limits::{
    LOGGED_ERROR_AGE_MAX, LOGGED_ERROR_BYTES, LOGGED_ERROR_KEPT, LOGGED_ERROR_LAST_LINES, LOGGED_ERROR_REPEATS,
    LOGGED_ERROR_STEADY, ROUTINE_ERROR_MINUTES,
};

/// How Python begins a stack trace.
const TRACEBACK: &[u8] = b"Traceback ";

/// Returns the error that the container logged just before it failed. Blocks.
pub(crate) fn before_exit(log: &Path, exit: &ExitInfo) -> Option<LoggedError> {
    if exit.oom_killed {
        return None;
    }
    // A log that cannot be read has no lines, because the result only adds to a diagnosis.
    let mut records = read_log_end(log, LOGGED_ERROR_BYTES).unwrap_or_default();
    records
        .retain(|record| record.time >= exit.started_at && exit.finished_at.since(record.time) < LOGGED_ERROR_AGE_MAX);
    last_error(&records)
}

/// Finds the error that a running container has begun to log, in repeated reads while its site fails.
#[derive(Debug, Default)]
pub(crate) struct ErrorWatch {
    /// The errors that it logged steadily before the failure, as a health check can cause. `None` before the first read.
    routine: Option<BTreeSet<LoggedError>>,
    /// When the series of each error began, for those that may mean lost data. It is `None` if that is unknown.
    first_logged: BTreeMap<LoggedError, Option<Timestamp>>,
    latest: Option<Found>,
}

/// The error that was found last.
#[derive(Debug, Clone, Copy)]
struct Found {
    error: LoggedError,
    /// The times of its first and its last line.
    first_at: Timestamp,
    last_at: Timestamp,
}

impl ErrorWatch {
    /// Blocks.
    pub(crate) fn read(&mut self, log: &Path, now: Timestamp) -> Option<LoggedError> {
        let mut errors = Vec::new();
        let records = read_log_end(log, LOGGED_ERROR_BYTES).unwrap_or_default();
        for (index, record) in records.iter().enumerate() {
            if let Some(error) = recognize_after(&records[..index], record)
                && !is_handled_import(error, &records[index + 1..])
            {
                errors.push((error, now.since(record.time)));
            }
        }
        let found = self.most_frequent(&errors).and_then(|error| {
            let lines = errors
                .iter()
                .filter(|(other, age)| *other == error && *age < LOGGED_ERROR_AGE_MAX);
            let times = lines.map(|(_, age)| Timestamp(now.0 - age.as_nanos() as i64));
            Some(Found {
                error,
                first_at: times.clone().min()?,
                last_at: times.max()?,
            })
        });
        let error = self.keep(found, now)?;
        if error.may_mean_lost_data() && !self.first_logged.contains_key(&error) {
            self.first_logged.insert(error, series::start(log, error, now));
        }
        Some(error)
    }

    pub(crate) fn first_logged(&self, error: LoggedError) -> Option<Timestamp> {
        self.first_logged.get(&error).copied().flatten()
    }

    /// Falls back on the latest error, so that the advice does not change while the site's error rate still counts the
    /// requests that logged it. A short burst, as during a database's restart, does not explain later failures.
    fn keep(&mut self, found: Option<Found>, now: Timestamp) -> Option<LoggedError> {
        if let Some(mut found) = found {
            if let Some(latest) = self.latest.filter(|latest| latest.error == found.error) {
                found.first_at = found.first_at.min(latest.first_at);
            }
            self.latest = Some(found);
            return Some(found.error);
        }
        let latest = self.latest?;
        let was_steady = latest.last_at.since(latest.first_at) >= LOGGED_ERROR_STEADY;
        (was_steady && now.since(latest.last_at) < LOGGED_ERROR_KEPT).then_some(latest.error)
    }

    /// `errors` have their ages.
    fn most_frequent(&mut self, errors: &[(LoggedError, Duration)]) -> Option<LoggedError> {
        let in_minute = |minute: u64| -> BTreeSet<LoggedError> {
            let matching = errors.iter().filter(|(_, age)| age.as_secs() / 60 == minute);
            matching.map(|(error, _)| *error).collect()
        };
        let [earlier, later] = ROUTINE_ERROR_MINUTES;
        let routine = self
            .routine
            .get_or_insert_with(|| &in_minute(earlier) & &in_minute(later));
        let mut counts: BTreeMap<LoggedError, usize> = BTreeMap::new();
        for (error, age) in errors {
            if *age < LOGGED_ERROR_AGE_MAX && !routine.contains(error) {
                *counts.entry(*error).or_default() += 1;
            }
        }
        counts.retain(|_, count| *count >= LOGGED_ERROR_REPEATS);
        if counts.keys().any(|error| !is_ended_burst(*error, errors)) {
            counts.retain(|error, _| !is_ended_burst(*error, errors));
        }
        // An effect is often more frequent than its cause, as when one statement fails the rest of its transaction.
        let rank = |(error, count): &(LoggedError, usize)| {
            let precision = (!error.is_vague(), *error != LoggedError::Exception);
            (error.is_root_cause(), precision, !error.may_be_an_effect(), *count)
        };
        let (error, _) = counts.into_iter().max_by_key(rank)?;
        Some(error)
    }
}

/// Returns whether the error was logged only briefly, as during a database's restart, and has since stopped. `errors`
/// have their ages.
fn is_ended_burst(error: LoggedError, errors: &[(LoggedError, Duration)]) -> bool {
    let ages = errors.iter().filter(|(other, _)| *other == error).map(|(_, age)| *age);
    let newest = ages.clone().min().unwrap_or_default();
    let oldest = ages.max().unwrap_or_default();
    newest >= LOGGED_ERROR_STEADY && oldest < newest + LOGGED_ERROR_STEADY
}

/// Also recognizes the line that ends a traceback of Python, whose class can have any name, such as `queue.Full`.
fn recognize_after(earlier: &[LogRecord], record: &LogRecord) -> Option<LoggedError> {
    let line = String::from_utf8_lossy(&record.line);
    if let Some(error) = recognize(&line) {
        return Some(error);
    }
    if is_in_stack_trace(&record.line) || is_of_departed_client(&line) {
        return None;
    }
    let mut of_stream = earlier.iter().rev().filter(|other| other.stream == record.stream);
    let heading = of_stream.find(|other| !is_in_stack_trace(&other.line))?;
    heading.line.starts_with(TRACEBACK).then_some(LoggedError::Exception)
}

/// Returns whether Python has caught the error of an import, as it does for an optional module. `later` follow its line.
fn is_handled_import(error: LoggedError, later: &[LogRecord]) -> bool {
    let mut lines = later.iter().map(|record| record.line.trim_ascii());
    let next = lines.find(|line| !line.is_empty()).unwrap_or_default();
    error == LoggedError::MissingCode && next.starts_with(b"During handling of the above exception")
}

/// An error that many other lines have followed did not end the program. The lines of a stack trace do not count.
fn last_error(records: &[LogRecord]) -> Option<LoggedError> {
    let mut lines = records.iter().collect::<Vec<_>>();
    // Python names its final exception after a traceback, and only then flushes its earlier output.
    if let Some(index) = records.iter().rposition(|record| record.line.starts_with(TRACEBACK)) {
        lines.drain(..index);
        lines.retain(|record| record.stream == records[index].stream);
    }
    let errors: Vec<LoggedError> = lines
        .into_iter()
        .rev()
        .filter(|record| !is_in_stack_trace(&record.line))
        .take(LOGGED_ERROR_LAST_LINES)
        .filter_map(|record| recognize(&String::from_utf8_lossy(&record.line)))
        .collect();
    // Of the vague errors, only a failed query has a remedy beyond the general advice.
    let precise = errors.iter().find(|error| !error.is_vague());
    precise
        .or_else(|| errors.iter().find(|error| **error == LoggedError::QueryError))
        .copied()
}

/// Node.js indents the cause of an error, and the severity of PostgreSQL's, like the frames around them.
fn is_in_stack_trace(line: &[u8]) -> bool {
    let text = line.trim_ascii_start();
    let is_property = text.starts_with(b"[cause]: ") || text.starts_with(b"severity: ");
    text.len() < line.len() && !is_property
}

#[cfg(test)]
mod tests {
    use shoal_engine::OutputStream;

    use super::*;

    /// A line that begins with `>` is standard output.
    fn lines(text: &str) -> Vec<LogRecord> {
        let record = |line: &str| LogRecord {
            stream: if line.starts_with('>') {
                OutputStream::Stdout
            } else {
                OutputStream::Stderr
            },
            time: Timestamp::default(),
            details: BTreeMap::new(),
            line: line.to_owned().into(),
        };
        text.lines().map(record).collect()
    }

    #[test]
    fn only_an_error_near_the_end_explains_an_exit() {
        let error = "java.lang.OutOfMemoryError: Java heap space\n";
        let trace = "\tat Shop.main(Shop.java:1)\n".repeat(50);
        let crash = format!("connection refused\n{error}{trace}");
        assert_eq!(last_error(&lines(&crash)), Some(LoggedError::HeapFull));
        let later_work = "GET / 200\n".repeat(LOGGED_ERROR_LAST_LINES);
        assert_eq!(last_error(&lines(&format!("{error}{later_work}"))), None);
        let retried =
            "connection refused\nconnected\nTraceback (most recent call last):\nKeyError: 'id'\n> connection refused";
        assert_eq!(last_error(&lines(retried)), None);
        let query = "Traceback (most recent call last):\npsycopg2.errors.CardinalityViolation: more than one row";
        assert_eq!(last_error(&lines(query)), Some(LoggedError::QueryError));
        let of_node = "error: cannot drop table totals\n    at parse {\n  severity: 'ERROR',\n  code: '2BP01'\n}";
        assert_eq!(last_error(&lines(of_node)), Some(LoggedError::QueryError));
        let wrapped = "TypeError: fetch failed\n    at main\n  [cause]: Error: getaddrinfo ENOTFOUND api\n}";
        assert_eq!(last_error(&lines(wrapped)), Some(LoggedError::NameLookup));
    }

    #[test]
    fn the_end_of_a_traceback_is_an_exception_whatever_its_name() {
        for (ending, expected) in [
            (
                "struct.error: 'H' format requires 0 <= number <= 65535",
                Some(LoggedError::Exception),
            ),
            ("> GET / 200\nqueue.Full", Some(LoggedError::Exception)),
            ("> GET / 200", None),
            ("queue.Full\nGET / 500", None),
            ("BrokenPipeError: [Errno 32] Broken pipe", None),
        ] {
            let records = lines(&format!(
                "Traceback (most recent call last):\n  File \"app.py\"\n{ending}"
            ));
            let (last, earlier) = records.split_last().unwrap();
            assert_eq!(recognize_after(earlier, last), expected, "{ending}");
        }
    }

    #[test]
    fn an_optional_module_is_not_missing() {
        let handled = lines("\nDuring handling of the above exception, another exception occurred:");
        assert!(is_handled_import(LoggedError::MissingCode, &handled));
        assert!(!is_handled_import(LoggedError::ConnectionRefused, &handled));
        assert!(!is_handled_import(LoggedError::MissingCode, &lines("GET / 500")));
    }

    #[test]
    fn a_cause_counts_before_its_more_frequent_effect() {
        for (cause, effect) in [
            (LoggedError::ExpiredPassword, LoggedError::Login),
            (LoggedError::DuplicateKey, LoggedError::AbortedTransaction),
            (LoggedError::NoSpace, LoggedError::SaveFailed),
            (LoggedError::ParseError, LoggedError::Exception),
            (LoggedError::CallFailed, LoggedError::Exception),
        ] {
            let mut errors = vec![(cause, Duration::ZERO); LOGGED_ERROR_REPEATS];
            errors.extend([(effect, Duration::ZERO); 10]);
            assert_eq!(ErrorWatch::default().most_frequent(&errors), Some(cause));
        }
    }

    #[test]
    fn a_burst_that_has_ended_yields_to_an_error_that_goes_on() {
        let lines_of = |error, ages: [u64; 2]| ages.map(|age| (error, Duration::from_secs(age)));
        for (refusals, exceptions, expected) in [
            ([50, 45], [40, 1], LoggedError::Exception),
            ([55, 25], [40, 1], LoggedError::ConnectionRefused),
            ([15, 10], [5, 1], LoggedError::ConnectionRefused),
            ([50, 45], [50, 45], LoggedError::ConnectionRefused),
        ] {
            let refusals = lines_of(LoggedError::ConnectionRefused, refusals);
            let errors = [refusals, lines_of(LoggedError::Exception, exceptions)].concat();
            assert_eq!(
                ErrorWatch::default().most_frequent(&errors),
                Some(expected),
                "{errors:?}"
            );
        }
    }

    #[test]
    fn only_a_steady_error_outlasts_a_pause_in_the_log() {
        let error = LoggedError::Unreachable;
        for (span, later) in [(LOGGED_ERROR_STEADY, Some(error)), (Duration::from_secs(1), None)] {
            let mut watch = ErrorWatch::default();
            let first_at = Timestamp::default();
            let last_at = first_at + span;
            let found = Found {
                error,
                first_at,
                last_at,
            };
            assert_eq!(watch.keep(Some(found), last_at), Some(error));
            assert_eq!(watch.keep(None, last_at + LOGGED_ERROR_KEPT / 2), later);
            assert_eq!(watch.keep(None, last_at + LOGGED_ERROR_KEPT), None);
        }
    }

    #[test]
    fn only_a_new_and_repeated_error_explains_a_failing_site() {
        let every = |period: usize, span: u64, error: LoggedError| -> Vec<(LoggedError, Duration)> {
            let ages = (0..span).step_by(period).map(Duration::from_secs);
            ages.map(|age| (error, age)).collect()
        };
        let health_checks = every(5, 600, LoggedError::MissingDatabase);
        let mut watch = ErrorWatch::default();
        let once = every(60, 60, LoggedError::Lock);
        assert_eq!(watch.most_frequent(&[health_checks.clone(), once].concat()), None);
        // It does not become routine while the failure lasts.
        let for_long = every(20, 600, LoggedError::Lock);
        let found = watch.most_frequent(&[health_checks, for_long].concat());
        assert_eq!(found, Some(LoggedError::Lock));
    }
}
