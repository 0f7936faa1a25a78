//! The access log: a line for each request, which a thread copies to standard output. The keeper stores that as it does
//! any container's log.
//!
//! No request waits for the output. The latest lines stay in a buffer, and a line is lost if the buffer drops it before
//! it was copied. Lines are numbered, so a reader can count those that are missing, also if the keeper failed to write
//! them.
//!
//! A line has these fields, separated by spaces:
//!
//! ```text
//! PROXY NUMBER UNIX_MICROS CLIENT STATUS MICROS SERVICE [FAILED_TASK,]...TASK METHOD URL
//! ```
//!
//! [`LogEntry`] describes them.

use std::fmt::Write as _;
use std::io::Write;
use std::sync::{Condvar, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::limits::{LOG_BYTES, LOG_PAUSE};
use crate::lock;
use crate::stats::{Record, micros};

/// The number of fields in a line.
const FIELDS: usize = 10;

/// Stands for the service or the task of a request that had none.
const NO_NAME: &str = "-";

/// One request in the access log.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogEntry {
    /// When the proxy that wrote the line started, in Unix microseconds.
    pub proxy: u64,
    /// `proxy` plus the line's number, which starts at 1. The sum keeps rising even when the proxy is replaced.
    pub sequence: u64,
    /// When the request arrived.
    pub unix_micros: u64,
    pub client: String,
    pub method: String,
    /// Without the query, which often holds tokens.
    pub url: String,
    pub status: u16,
    /// How long the request took.
    pub micros: u64,
    /// Empty if no route matched.
    pub service: String,
    /// Empty if the request went to no task.
    pub task: String,
    /// The tasks of the earlier attempts.
    pub failed_tasks: Vec<String>,
}

impl LogEntry {
    /// Parses a line with its newline. Later releases must still read the lines that are on disk.
    #[must_use]
    pub fn parse(line: &str) -> Option<Self> {
        let mut fields = line.strip_suffix('\n')?.splitn(FIELDS, ' ');
        let proxy: u64 = fields.next()?.parse().ok()?;
        let number: u64 = fields.next()?.parse().ok()?;
        let sequence = proxy.checked_add(number)?;
        let unix_micros = fields.next()?.parse().ok()?;
        let client = fields.next()?.to_owned();
        let status = fields.next()?.parse().ok()?;
        let micros = fields.next()?.parse().ok()?;
        let service = parse_name(fields.next()?);
        let mut failed_tasks: Vec<String> = fields.next()?.split(',').map(parse_name).collect();
        let task = failed_tasks.pop()?;
        let method = fields.next()?.to_owned();
        let url = fields.next()?.to_owned();
        Some(Self {
            proxy,
            sequence,
            unix_micros,
            client,
            method,
            url,
            status,
            micros,
            service,
            task,
            failed_tasks,
        })
    }
}

fn parse_name(field: &str) -> String {
    if field == NO_NAME {
        String::new()
    } else {
        field.to_owned()
    }
}

/// The buffer between the requests and the thread that copies their lines to the output.
#[derive(Debug)]
pub(crate) struct AccessLog {
    /// When this proxy started, in Unix microseconds.
    proxy: u64,
    recent: Mutex<Recent>,
    /// Wakes the copying thread.
    changed: Condvar,
}

/// The latest lines.
#[derive(Debug, Default)]
struct Recent {
    text: String,
    /// The bytes of `text` that have been copied.
    copied: usize,
    /// The number of the last line.
    count: u64,
    is_closed: bool,
}

impl AccessLog {
    pub(crate) fn new() -> Self {
        Self {
            proxy: unix_micros(),
            recent: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    /// Adds the line of a request that took `time`. The fields need no escaping: a client chooses only the method and
    /// the URL, in which hyper admits no space or newline.
    pub(crate) fn add(&self, record: &Record, status: u16, time: Duration) {
        let Record {
            client, method, url, ..
        } = record;
        let micros = micros(time);
        let start = unix_micros().saturating_sub(micros);
        let mut recent = lock(&self.recent);
        if recent.text.len() > LOG_BYTES {
            recent.drop_older_half();
        }
        // The copying thread waits only when it has caught up, so only then must it be woken.
        if recent.is_all_copied() {
            self.changed.notify_one();
        }
        recent.count += 1;
        let Recent { text, count, .. } = &mut *recent;
        let _infallible = write!(text, "{} {count} {start} {client} {status} {micros} ", self.proxy);
        let service = record.route.as_ref().map_or(NO_NAME, |route| &route.service);
        text.extend([service, " "]);
        for failed_task in &record.failed {
            text.extend([&failed_task.name, ","]);
        }
        let task = record.task.as_ref().map_or(NO_NAME, |task| &task.name);
        text.extend([task, " ", method.as_str(), " ", url, "\n"]);
    }

    /// Returns the requests in memory that follow the one with this sequence number.
    pub(crate) fn read(&self, after: u64) -> Vec<LogEntry> {
        let text = lock(&self.recent).text.clone();
        let latest_first = text.split_inclusive('\n').rev().filter_map(LogEntry::parse);
        let mut entries: Vec<LogEntry> = latest_first.take_while(|entry| entry.sequence > after).collect();
        entries.reverse();
        entries
    }

    /// Copies lines to `output` as they arrive. Blocks until the log is closed and all of it has been copied.
    pub(crate) fn copy_to(&self, output: &mut dyn Write) {
        loop {
            let is_idle = |recent: &mut Recent| recent.is_all_copied() && !recent.is_closed;
            let waited = self.changed.wait_while(lock(&self.recent), is_idle);
            let mut recent = waited.unwrap_or_else(PoisonError::into_inner);
            let batch = recent.text[recent.copied..].to_owned();
            let is_closed = recent.is_closed;
            recent.copied = recent.text.len();
            drop(recent);
            // If this fails, readers report the lines as missing.
            drop(output.write_all(batch.as_bytes()));
            if is_closed {
                return;
            }
            std::thread::sleep(LOG_PAUSE);
        }
    }

    pub(crate) fn close(&self) {
        lock(&self.recent).is_closed = true;
        self.changed.notify_one();
    }
}

impl Recent {
    fn is_all_copied(&self) -> bool {
        self.copied == self.text.len()
    }

    /// Drops the whole lines in the first half of the text, even if they have not been copied.
    fn drop_older_half(&mut self) {
        let half = &self.text.as_bytes()[..self.text.len() / 2];
        let end = half
            .iter()
            .rposition(|byte| *byte == b'\n')
            .map_or(0, |newline| newline + 1);
        self.text.drain(..end);
        self.copied = self.copied.saturating_sub(end);
    }
}

fn unix_micros() -> u64 {
    micros(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default())
}

#[cfg(test)]
mod tests {
    use std::io::Read;
    use std::time::Instant;

    use super::*;
    use crate::stats::{Counters, Patience};

    fn record(url: &str) -> Record {
        Record {
            start: Instant::now(),
            client: [192, 0, 2, 7].into(),
            method: hyper::Method::GET,
            url: url.to_owned(),
            page: None,
            is_own_script: false,
            patience: Patience::Unknown,
            route: None,
            task: None,
            failed: Vec::new(),
        }
    }

    #[test]
    fn a_stored_line_is_read_only_if_it_is_whole() {
        let line = "100 7 200 192.0.2.7 502 30 my-web my-web.1,my-web.2 GET https://shop.test/a\n";
        let expected = LogEntry {
            proxy: 100,
            sequence: 107,
            unix_micros: 200,
            client: "192.0.2.7".to_owned(),
            method: "GET".to_owned(),
            url: "https://shop.test/a".to_owned(),
            status: 502,
            micros: 30,
            service: "my-web".to_owned(),
            task: "my-web.2".to_owned(),
            failed_tasks: vec!["my-web.1".to_owned()],
        };
        assert_eq!(LogEntry::parse(line), Some(expected));
        assert!((0..line.len()).all(|end| LogEntry::parse(&line[..end]).is_none()));
    }

    #[test]
    fn a_request_may_lack_a_url_a_service_and_a_task() {
        let lines = AccessLog::new();
        let failed = vec![Counters::new("web", "web.1".to_owned())];
        lines.add(&Record { failed, ..record("") }, 400, Duration::ZERO);
        let entry = lines.read(0).pop().unwrap();
        assert_eq!(
            [entry.url, entry.service, entry.task, entry.failed_tasks.concat()],
            ["", "", "", "web.1"]
        );
    }

    #[test]
    fn a_blocked_output_delays_no_request_and_leaves_a_gap_in_the_numbers() {
        let lines = AccessLog::new();
        let record = record(&"x".repeat(500));
        let (mut reader, mut writer) = std::io::pipe().unwrap();
        let mut output = String::new();
        std::thread::scope(|scope| {
            let lines = &lines;
            scope.spawn(move || lines.copy_to(&mut writer));
            (0..20_000).for_each(|_| lines.add(&record, 200, Duration::ZERO));
            lines.close();
            reader.read_to_string(&mut output).unwrap();
        });
        let number = |line| LogEntry::parse(line).unwrap().sequence - lines.proxy;
        let numbers: Vec<u64> = output.split_inclusive('\n').map(number).collect();
        assert!(numbers.is_sorted_by(|earlier, later| earlier < later) && numbers.len() < 20_000);
        assert_eq!(numbers.last(), Some(&20_000));
        assert!(lock(&lines.recent).text.len() < LOG_BYTES + 1000);
    }
}
