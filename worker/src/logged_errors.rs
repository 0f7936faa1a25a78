//! Recognizes common errors at the end of a task's log, when the task fails or while its site does. The managers turn
//! the kind of error into advice.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use shoal_engine::{ExitInfo, LogRecord, read_log_end};
use shoal_proto::model::{LoggedError, Timestamp};

use crate::limits::{
    ERROR_SERIES_BYTES, ERROR_SERIES_GAP, LOGGED_ERROR_AGE_MAX, LOGGED_ERROR_BYTES, LOGGED_ERROR_LAST_LINES,
    LOGGED_ERROR_REPEATS, ROUTINE_ERROR_MINUTES,
};

/// The messages of the C library, of common runtimes and of common databases, in lower case. `*` stands for any text.
/// If a line has several, the first row counts.
const PHRASES: &[(LoggedError, &[&str])] = &[
    (LoggedError::SharedMemory, &["could not resize shared memory segment"]),
    (
        LoggedError::OpenFiles,
        &["too many open files", "no file descriptors available"],
    ),
    (
        LoggedError::Threads,
        &[
            "can't start new thread",
            "unable to create native thread",
            "can't fork",
            "cannot fork",
            "could not fork",
        ],
    ),
    (
        LoggedError::HeapFull,
        &[
            "javascript heap out of memory",
            "java.lang.outofmemoryerror",
            "allowed memory size of",
        ],
    ),
    (
        LoggedError::NoSpace,
        &[
            "no space left on device",
            "disk quota exceeded",
            "database or disk is full",
        ],
    ),
    (LoggedError::ReadOnlyFiles, &["read-only file system"]),
    (
        LoggedError::DamagedData,
        &[
            "invalid page in block",
            "could not read block",
            "could not open file \"base/*no such file",
            "could not locate a valid checkpoint record",
            "required wal directory",
            "database disk image is malformed",
            "database page corruption",
            "bad file format reading the append only file",
        ],
    ),
    (
        LoggedError::IncompatibleData,
        &[
            "database files are incompatible with server",
            "can't handle rdb format version",
        ],
    ),
    (
        LoggedError::DataInUse,
        &[
            "pre-existing shared memory block",
            "is another postmaster (pid *running in data directory",
            "unable to lock ./ibdata1",
            "can't lock aria control file",
            "another mongod instance is already running",
        ],
    ),
    (LoggedError::EmptyLockFile, &["lock file \"postmaster.pid\" is empty"]),
    (
        LoggedError::Privilege,
        &["permission denied for ", "command denied to user"],
    ),
    (
        LoggedError::MissingDatabase,
        &["database \"*\" does not exist", "unknown database '"],
    ),
    (
        LoggedError::Schema,
        &[
            "relation \"*\" does not exist",
            "column * does not exist",
            "table '*' doesn't exist",
            "unknown column '",
            "no such table: ",
            "no such column: ",
        ],
    ),
    (
        LoggedError::Login,
        &[
            "password authentication failed",
            "access denied for user",
            "wrongpass ",
            "noauth authentication",
            "authenticationerror: authentication required",
        ],
    ),
    (
        LoggedError::ConnectionLimit,
        &[
            "too many clients already",
            "remaining connection slots are reserved",
            "too many connections",
            "max number of clients reached",
        ],
    ),
    (
        LoggedError::PoolExhausted,
        &[
            "connection pool exhausted",
            "queuepool limit of size",
            "could not obtain a connection from the pool",
            "connection is not available, request timed out",
        ],
    ),
    (
        LoggedError::Lock,
        &[
            "database is locked",
            "due to lock timeout",
            "lock wait timeout exceeded",
        ],
    ),
    (
        LoggedError::ReadOnlyDatabase,
        &[
            "in a read-only transaction",
            "write against a read only replica",
            "with the --read-only option",
        ],
    ),
    (
        LoggedError::QueryTimeout,
        &["due to statement timeout", "maximum statement execution time exceeded"],
    ),
    (
        LoggedError::PrivilegedPort,
        &[
            "bind() to *permission denied",
            "bind: permission denied",
            "listen eacces",
        ],
    ),
    (LoggedError::SequenceExhausted, &["reached maximum value of sequence"]),
    (
        LoggedError::DuplicateKey,
        &["duplicate key value violates", "duplicate entry '"],
    ),
    (
        LoggedError::AccessRule,
        &[
            "no pg_hba.conf entry",
            "pg_hba.conf rejects",
            "is not permitted to log in",
            "is not allowed to connect to this",
        ],
    ),
    (
        LoggedError::Configuration,
        &[
            "configuration file *contains errors",
            "fatal config file error",
            "[emerg] * directive ",
        ],
    ),
    (LoggedError::CacheFull, &["command not allowed when used memory"]),
    (
        LoggedError::Certificate,
        &[
            "certificate has expired",
            "certificate verify failed",
            "x509: certificate",
            "pkix path ",
        ],
    ),
    (
        LoggedError::NameLookup,
        &[
            "could not translate host name",
            "name or service not known",
            "name does not resolve",
            "temporary failure in name resolution",
            "host not found in upstream",
            "getaddrinfo enotfound",
            "lookup *: no such host",
            "java.net.unknownhostexception",
        ],
    ),
    (LoggedError::ConnectionRefused, &["connection refused", "econnrefused"]),
    (
        LoggedError::LocalAddress,
        &[
            "cannot assign requested address",
            "address not available",
            "eaddrnotavail",
        ],
    ),
    (LoggedError::AddressInUse, &["address already in use", "address in use"]),
    (
        LoggedError::ClosedConnection,
        &[
            "connection already closed",
            "the connection is closed",
            "server has gone away",
        ],
    ),
    (
        LoggedError::MissingCode,
        &[
            "no module named ",
            "cannot find module '",
            "error while loading shared libraries",
        ],
    ),
    (
        LoggedError::FilePermission,
        &["permission denied", "attempt to write a readonly database"],
    ),
];

/// Returns the error that the container logged just before it failed. Blocks.
pub(crate) fn before_exit(log: &Path, exit: &ExitInfo) -> Option<LoggedError> {
    if exit.code == 0 || exit.oom_killed {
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
    /// When the series of each error began, for those that may mean lost data.
    first_logged: BTreeMap<LoggedError, Timestamp>,
}

impl ErrorWatch {
    /// Blocks.
    pub(crate) fn read(&mut self, log: &Path, now: Timestamp) -> Option<LoggedError> {
        let mut errors = Vec::new();
        for record in read_log_end(log, LOGGED_ERROR_BYTES).unwrap_or_default() {
            if let Some(error) = recognize(&String::from_utf8_lossy(&record.line)) {
                errors.push((error, now.since(record.time)));
            }
        }
        let error = self.most_frequent(&errors)?;
        if error.may_mean_lost_data() && !self.first_logged.contains_key(&error) {
            let records = read_log_end(log, ERROR_SERIES_BYTES).unwrap_or_default();
            self.first_logged.insert(error, start_of_series(&records, error, now));
        }
        Some(error)
    }

    pub(crate) fn first_logged(&self, error: LoggedError) -> Option<Timestamp> {
        self.first_logged.get(&error).copied()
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
        let (error, count) = counts.into_iter().max_by_key(|(_, count)| *count)?;
        (count >= LOGGED_ERROR_REPEATS).then_some(error)
    }
}

/// Returns the time of the earliest line with this error that no long gap separates from the present.
fn start_of_series(records: &[LogRecord], error: LoggedError, now: Timestamp) -> Timestamp {
    let mut start = now;
    for record in records.iter().rev() {
        if start.since(record.time) > ERROR_SERIES_GAP {
            break;
        }
        if has_error(&normalized(&String::from_utf8_lossy(&record.line)), error) {
            start = record.time;
        }
    }
    start
}

/// An error that many other lines have followed did not end the program. The lines of a stack trace do not count.
fn last_error(records: &[LogRecord]) -> Option<LoggedError> {
    let mut lines = records.iter().collect::<Vec<_>>();
    // Python names its final exception after a traceback, and only then flushes its earlier output.
    if let Some(index) = records
        .iter()
        .rposition(|record| record.line.starts_with(b"Traceback "))
    {
        lines.drain(..index);
        lines.retain(|record| record.stream == records[index].stream);
    }
    lines
        .into_iter()
        .rev()
        .filter(|record| !record.line.first().is_some_and(u8::is_ascii_whitespace))
        .take(LOGGED_ERROR_LAST_LINES)
        .find_map(|record| recognize(&String::from_utf8_lossy(&record.line)))
}

fn recognize(line: &str) -> Option<LoggedError> {
    let line = normalized(line);
    let (error, _) = PHRASES
        .iter()
        .find(|(_, phrases)| phrases.iter().any(|phrase| has_phrase(&line, phrase)))?;
    Some(*error)
}

/// Is much faster than [`recognize`], for the search of a long log.
fn has_error(line: &str, error: LoggedError) -> bool {
    let rows = PHRASES.iter().filter(|(other, _)| *other == error);
    rows.flat_map(|(_, phrases)| *phrases)
        .any(|phrase| has_phrase(line, phrase))
}

/// A log in JSON escapes the quotes of its messages.
fn normalized(line: &str) -> String {
    line.to_ascii_lowercase().replace("\\\"", "\"")
}

fn has_phrase(line: &str, phrase: &str) -> bool {
    match phrase.split_once('*') {
        Some((start, end)) => line.split_once(start).is_some_and(|(_, rest)| rest.contains(end)),
        None => line.contains(phrase),
    }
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
    fn the_most_specific_phrase_of_a_line_counts() {
        for (line, error) in [
            (
                r#"ERROR:  could not resize shared memory segment "/PostgreSQL.1" to 8 bytes: No space left on device"#,
                Some(LoggedError::SharedMemory),
            ),
            (
                "OSError: [Errno 28] No space left on device",
                Some(LoggedError::NoSpace),
            ),
            (
                "ERROR:  permission denied for table orders",
                Some(LoggedError::Privilege),
            ),
            (
                r#"open() "/srv/index.html" failed (13: Permission denied)"#,
                Some(LoggedError::FilePermission),
            ),
            (
                r#"{"msg": "relation \"orders\" does not exist"}"#,
                Some(LoggedError::Schema),
            ),
            (r#"the page does not exist: relation "orders""#, None),
            (r#""GET /too-many-open-files HTTP/1.1" 404"#, None),
        ] {
            assert_eq!(recognize(line), error, "{line}");
        }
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

    #[test]
    fn a_series_of_errors_reaches_back_to_its_last_long_gap() {
        let at = |minutes: u64| Timestamp::default() + Duration::from_secs(minutes * 60);
        let error = r#"ERROR:  relation "orders" does not exist"#;
        let mut records = lines(&[error, "checkpoint", error, "checkpoint", error].join("\n"));
        for (record, minutes) in records.iter_mut().zip([0, 450, 500, 520, 540]) {
            record.time = at(minutes);
        }
        assert_eq!(start_of_series(&records, LoggedError::Schema, at(541)), at(500));
    }
}
