//! The files of the proxy's access log, and the walk through its requests from the latest to the oldest.
//!
//! The latest requests come from the proxy's memory, so they are there at once, and also while the disk is full. A proxy
//! that is being replaced writes to the same files as its successor, so their lines can be interleaved.
//!
//! A proxy is identified by its start time. It numbers its requests consecutively, beginning at that time plus one. A
//! gap in one proxy's sequence numbers therefore shows how many of its requests were lost.

use std::collections::BTreeMap;
use std::fs::{DirBuilder, OpenOptions};
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use shoal_engine::{LogRecord, OutputStream, read_log_backwards};
use shoal_proto::model::{LogConfig, LogDriver};
use shoal_proxy::LogEntry;
use shoal_runtime::spec::LogSpec;

use crate::limits::{ACCESS_LOG_FILE_BYTES, ACCESS_LOG_FILES};

const FILE: &str = "access.log";

/// Is called for each request of a walk. The second argument counts the lost requests that directly followed it.
/// Returns whether the walk should continue.
pub type LogVisitor<'a> = &'a mut (dyn FnMut(LogEntry, u64) -> bool + Send);

/// The outcome of a walk.
#[derive(Debug, PartialEq, Eq)]
pub struct LogWalk {
    /// The sequence number after which the next walk finds new requests.
    pub cursor: u64,
    /// How many requests between the starting cursor and the oldest visited request are no longer kept.
    pub dropped: u64,
}

/// The directory of the access log.
#[derive(Debug, Clone, Default)]
pub(crate) struct AccessLogFiles {
    directory: PathBuf,
    /// The node's default log driver, whose limits apply if the swarm sets none.
    node_driver: Option<LogDriver>,
}

impl AccessLogFiles {
    pub(crate) fn new(data_root: &Path, node_driver: Option<LogDriver>) -> Self {
        Self {
            directory: data_root.join("route-logs"),
            node_driver,
        }
    }

    /// Returns how the keeper writes and rotates the log. The limits are the swarm's, or else the node's. Unlike a
    /// task's log, this one is limited even if neither sets a size.
    pub(super) fn spec(&self, swarm_driver: Option<&LogDriver>) -> LogSpec {
        let mut spec = LogSpec {
            path: self.directory.join(FILE),
            max_size: Some(ACCESS_LOG_FILE_BYTES),
            max_files: ACCESS_LOG_FILES,
            attributes: BTreeMap::new(),
        };
        for driver in [swarm_driver, self.node_driver.as_ref()] {
            let Some(driver) = driver else { continue };
            if let Ok(Some(config)) = LogConfig::parse(driver)
                && config.file_bytes.is_some()
            {
                spec.max_size = config.file_bytes;
                spec.max_files = config.files;
                break;
            }
        }
        spec
    }

    pub(super) fn create(&self) -> io::Result<()> {
        DirBuilder::new().recursive(true).mode(0o700).create(&self.directory)?;
        OpenOptions::new()
            .append(true)
            .create(true)
            .mode(0o640)
            .open(self.directory.join(FILE))
            .map(drop)
    }

    pub(super) fn delete(&self) -> io::Result<()> {
        shoal_fs::remove_tree(&self.directory)
    }

    /// Visits the requests that follow the sequence number `after`: those in `recent`, and then the older ones on disk.
    pub(super) async fn walk(&self, recent: Vec<LogEntry>, after: u64, visit: LogVisitor<'_>) -> io::Result<LogWalk> {
        let mut walker = Walker::new(after, visit);
        for entry in recent.into_iter().rev() {
            if walker.step(entry).is_break() {
                return Ok(walker.finish());
            }
        }
        let mut wants_more = |record: LogRecord| match parse_request(&record) {
            Some(entry) => walker.step(entry).is_continue(),
            None => true,
        };
        read_log_backwards(&self.directory.join(FILE), &mut wants_more).await?;
        Ok(walker.finish())
    }
}

/// Passes requests to a visitor from the latest to the oldest, skips duplicates, and counts the missing ones.
struct Walker<'a> {
    /// The walk ends at the first request with this sequence number or a lower one.
    after: u64,
    visit: LogVisitor<'a>,
    /// The sequence number of the first request that was visited.
    latest: Option<u64>,
    /// The lowest sequence number that was visited of each proxy.
    oldest_by_proxy: BTreeMap<u64, u64>,
    visitor_wants_more: bool,
}

impl<'a> Walker<'a> {
    fn new(after: u64, visit: LogVisitor<'a>) -> Self {
        Self {
            after,
            visit,
            latest: None,
            oldest_by_proxy: BTreeMap::new(),
            visitor_wants_more: true,
        }
    }

    fn step(&mut self, entry: LogEntry) -> ControlFlow<()> {
        let sequence = entry.sequence;
        if sequence <= self.after {
            return ControlFlow::Break(());
        }
        self.latest.get_or_insert(sequence);
        // For a proxy's first entry, start just above its sequence number, so that it is new and nothing counts as
        // lost.
        let oldest = self
            .oldest_by_proxy
            .entry(entry.proxy)
            .or_insert(sequence.saturating_add(1));
        // The files repeat the requests that were visited from memory.
        let is_new = sequence < *oldest;
        if is_new {
            let lost = *oldest - sequence - 1;
            *oldest = sequence;
            self.visitor_wants_more = (self.visit)(entry, lost);
        }
        if self.visitor_wants_more {
            ControlFlow::Continue(())
        } else {
            ControlFlow::Break(())
        }
    }

    fn finish(self) -> LogWalk {
        let mut dropped = 0;
        // If the visitor has ended the walk, older requests may still be in the files.
        if self.visitor_wants_more {
            for (proxy_start, oldest) in self.oldest_by_proxy {
                let last_unwanted = self.after.max(proxy_start);
                dropped += (oldest - 1).saturating_sub(last_unwanted);
            }
        }
        LogWalk {
            cursor: self.latest.unwrap_or(self.after),
            dropped,
        }
    }
}

/// Returns `None` for the proxy's own messages, which it writes to stderr, and for a malformed line.
fn parse_request(record: &LogRecord) -> Option<LogEntry> {
    match record.stream {
        OutputStream::Stdout => LogEntry::parse(str::from_utf8(&record.line).ok()?),
        OutputStream::Stderr => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(sequence: u64) -> String {
        format!(
            "{} {} 1 192.0.2.7 200 1 web web.1 GET http://shop.test/\n",
            sequence / 100 * 100,
            sequence % 100
        )
    }

    fn stored(sequences: &[u64]) -> String {
        let entry = |sequence: &u64| {
            format!(
                "{{\"log\":{:?},\"stream\":\"stdout\",\"time\":\"1970-01-01T00:00:00Z\"}}\n",
                line(*sequence)
            )
        };
        sequences.iter().map(entry).collect()
    }

    #[tokio::test]
    async fn a_walk_visits_each_request_of_each_proxy_once_and_counts_the_missing() {
        let root = tempfile::tempdir().unwrap();
        let files = AccessLogFiles::new(root.path(), None);
        files.create().unwrap();
        std::fs::write(
            files.directory.join("access.log.1"),
            stored(&[103, 104, 201]) + "{\"log\":\"torn",
        )
        .unwrap();
        std::fs::write(files.directory.join("access.log"), stored(&[105, 202, 206, 208])).unwrap();
        let walk = async |after, tail| {
            let recent = [206, 207].map(|sequence| LogEntry::parse(&line(sequence)).unwrap());
            let mut seen = Vec::new();
            let mut visit = |entry: LogEntry, lost| {
                seen.push((entry.sequence, lost));
                seen.len() < tail
            };
            let LogWalk { cursor, dropped } = files.walk(recent.into(), after, &mut visit).await.unwrap();
            (seen, cursor, dropped)
        };
        let all = [(207, 0), (206, 0), (202, 3), (105, 0), (201, 0), (104, 0), (103, 0)];
        assert_eq!(walk(0, 99).await, (all.into(), 207, 2));
        assert_eq!(walk(0, 3).await, (all[..3].into(), 207, 0));
        assert_eq!(walk(103, 99).await, (all[..6].into(), 207, 0));
        assert_eq!(walk(203, 99).await, (all[..2].into(), 207, 2));
        assert_eq!(walk(207, 99).await, (Vec::new(), 207, 0));
        files.delete().unwrap();
        assert_eq!(walk(0, 99).await, (all[..2].into(), 207, 5));
    }

    #[test]
    fn the_limits_are_the_swarms_or_else_the_nodes_and_never_absent() {
        let limited = |size: &str| LogDriver {
            name: String::new(),
            options: [("max-size".into(), size.into())].into(),
        };
        let limits = |swarm: Option<LogDriver>, node| {
            let spec = AccessLogFiles::new(Path::new("/"), node).spec(swarm.as_ref());
            (spec.max_size.unwrap(), spec.max_files)
        };
        assert_eq!(limits(Some(limited("100")), Some(limited("200"))), (100, 1));
        assert_eq!(limits(Some(LogDriver::default()), Some(limited("200"))), (200, 1));
        assert_eq!(
            limits(None, Some(LogDriver::default())),
            (ACCESS_LOG_FILE_BYTES, ACCESS_LOG_FILES)
        );
    }
}
