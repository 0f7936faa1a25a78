//! Reports failed requests and their timing relative to the events (updates, partitions) of the benchmark.

use std::collections::BTreeMap;
use std::fmt;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// A failed request.
#[derive(Debug, Clone)]
pub(super) struct Failure {
    /// Start time, relative to the Unix epoch.
    pub(super) started: Duration,
    elapsed: Duration,
    /// The kind of failure, such as `refused` or `reset`.
    pub(super) kind: String,
    /// `new`, `kept` (keep-alive) or `kept-new` (the first request on a keep-alive connection).
    pub(super) connection: String,
    through: String,
}

impl Failure {
    /// Parses a failure line printed by a client.
    ///
    /// # Panics
    /// Panics if the line is malformed.
    pub(super) fn parse(line: &str) -> Self {
        let words: Vec<&str> = line.split(' ').collect();
        let micros = |word: &str| word.parse().ok().map(Duration::from_micros);
        let [started, elapsed, kind, connection, through] = words[..] else {
            panic!("malformed failure line: {line}")
        };
        let (Some(started), Some(elapsed)) = (micros(started), micros(elapsed)) else {
            panic!("invalid times in failure line: {line}")
        };
        Self {
            started,
            elapsed,
            kind: kind.into(),
            connection: connection.into(),
            through: through.into(),
        }
    }

    /// Returns whether the request had to open a connection.
    pub(super) fn is_new_connection(&self) -> bool {
        self.connection != "kept"
    }
}

/// An action performed while traffic was running.
#[derive(Debug, Clone, Copy)]
pub(super) struct Event {
    pub(super) started: Duration,
    pub(super) finished: Duration,
}

/// Returns the time since the Unix epoch, on the clock that clients use to timestamp failures.
pub(super) fn now() -> Duration {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default()
}

/// Displays failures with the events during which they occurred.
#[derive(Debug)]
pub(super) struct FailureReport<'a> {
    pub(super) failures: &'a [Failure],
    pub(super) events: &'a [Event],
}

/// How many of the first and of the last failures are listed individually. The rest are only counted by kind.
const LISTED_FAILURES: usize = 15;

impl fmt::Display for FailureReport<'_> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut kinds: BTreeMap<(&str, &str, &str), usize> = BTreeMap::new();
        for failure in self.failures {
            *kinds
                .entry((&failure.kind, &failure.connection, &failure.through))
                .or_default() += 1;
        }
        for ((kind, connection, through), count) in kinds {
            writeln!(out, "    {count} {kind}, {connection} connection, through {through}")?;
        }
        let last = self.failures.len().saturating_sub(LISTED_FAILURES).max(LISTED_FAILURES);
        for (number, failure) in self.failures.iter().enumerate() {
            if number < LISTED_FAILURES || number >= last {
                writeln!(out, "    {}", self.describe(failure))?;
            }
        }
        Ok(())
    }
}

impl FailureReport<'_> {
    fn describe(&self, failure: &Failure) -> String {
        let what = format!(
            "{} on a {} connection through {} after {:.1} ms",
            failure.kind,
            failure.connection,
            failure.through,
            failure.elapsed.as_secs_f64() * 1e3
        );
        let Some((number, event)) = self
            .events
            .iter()
            .enumerate()
            .rfind(|(_, event)| event.started <= failure.started)
        else {
            return format!("before the first event: {what}");
        };
        let after = |from: Duration| (failure.started.as_secs_f64() - from.as_secs_f64()) * 1e3;
        format!(
            "event {number}: {:+.1} ms from its start, {:+.1} ms from its end: {what}",
            after(event.started),
            after(event.finished)
        )
    }
}
