//! Streams the lines of a log that match a query.
//!
//! A log consists of the current file and the rotated ones. Each line in a file is a JSON *entry*, and a long line of
//! the container's output spans several entries. A *gap* is where files were deleted before they could be read.

use std::collections::VecDeque;
use std::io::{self, SeekFrom};
use std::path::PathBuf;

use futures_util::TryFutureExt;
use futures_util::stream::{self, BoxStream, StreamExt, unfold};
use shoal_proto::model::Timestamp;
use tokio::io::{AsyncReadExt, AsyncSeekExt};
use tokio::sync::watch;

use super::files::{Changes, LogFile, open_all, opened_after, seek_to_tail};
use super::join::Joiner;
use super::line::Entry;
use super::pattern::{Lines, LogPattern};
use super::{LogRecord, OutputStream};
use crate::containers::Containers;
use crate::limits::{LOG_CHUNK_BYTES, LOG_LINE_BYTES_MAX, LOG_LINES_PER_MATCH};
use crate::{ContainerError, RunState};

/// Selects log lines.
#[derive(Debug, Clone, Default)]
pub struct LogQuery {
    /// Keep streaming new lines until the container exits.
    pub follow: bool,
    pub stdout: bool,
    pub stderr: bool,
    /// Inclusive.
    pub since: Option<Timestamp>,
    /// Inclusive.
    pub until: Option<Timestamp>,
    /// Only the last this many lines; `None` for all.
    pub tail: Option<u64>,
    /// Only the lines that match. `tail` then counts the lines that the whole query selects.
    pub grep: Option<LogPattern>,
}

/// Returns whether the container has a terminal, and the lines of its log.
pub(crate) async fn read_log(
    containers: &Containers,
    name: &str,
    query: LogQuery,
) -> Result<(bool, BoxStream<'static, Result<LogRecord, ContainerError>>), ContainerError> {
    let view = containers.find(name)?;
    let path = view.record.log.path.clone().ok_or(ContainerError::NoLog)?;
    let state = containers.watch(&view.record.id);
    let state = state.map_err(|_| ContainerError::NotFound(name.to_owned()))?;
    Ok((view.record.tty, open_lines(path, query, state).await?))
}

/// Reads a log that no container writes to any more. A missing one is empty.
pub async fn read_log_file(
    path: PathBuf,
    query: LogQuery,
) -> Result<BoxStream<'static, Result<LogRecord, ContainerError>>, ContainerError> {
    let (_, finished) = watch::channel(RunState::Lost);
    open_lines(path, LogQuery { follow: false, ..query }, finished).await
}

/// Opens the log, and returns the lines that the query selects. A `grep` search runs only while the stream is polled.
async fn open_lines(
    path: PathBuf,
    mut query: LogQuery,
    state: watch::Receiver<RunState>,
) -> Result<Lines, ContainerError> {
    let pattern = query.grep.take();
    let tail = query.tail;
    if pattern.is_some() {
        // `tail` counts matches, so begin further back. `last_matches` goes back to the start if that is too little.
        query.tail = tail.map(|lines| lines.saturating_mul(LOG_LINES_PER_MATCH));
    }
    let reader = LogReader::open(path.clone(), query, state).await;
    let failed = move |error| ContainerError::file("read", &path, error);
    let reader = reader.map_err(&failed)?;
    Ok(match (pattern, tail) {
        (None, _) => reader.stream(),
        (Some(pattern), None) => pattern.filter(reader.stream()),
        (Some(pattern), Some(lines)) => last_matches(reader, pattern, lines)
            .map_err(failed)
            .try_flatten_stream()
            .boxed(),
    })
}

/// Streams the last `lines` matches. It counts the matches in a first pass and skips the surplus in a second, so that
/// none is held in memory. If too few follow the reader's position, it starts again at the beginning of the log.
async fn last_matches(mut reader: LogReader, pattern: LogPattern, lines: u64) -> io::Result<Lines> {
    let lines = usize::try_from(lines).unwrap_or(usize::MAX);
    let mut found = reader.count(&pattern).await?;
    if found < lines {
        let whole_log = LogQuery {
            tail: None,
            ..reader.query
        };
        reader = LogReader::open(reader.path, whole_log, reader.state).await?;
        found = reader.count(&pattern).await?;
    }
    if found == 0 && !reader.query.follow {
        return Ok(stream::empty().boxed());
    }
    Ok(pattern
        .filter(reader.stream())
        .skip(found.saturating_sub(lines))
        .boxed())
}

/// Reads a log, line by line.
#[derive(Debug)]
pub(super) struct LogReader {
    path: PathBuf,
    query: LogQuery,
    state: watch::Receiver<RunState>,
    /// Signals changes of the log's files. `None` unless the log is followed.
    changes: Option<Changes>,
    /// The remaining files, oldest first. The first is being read.
    files: VecDeque<LogFile>,
    /// Bytes that were read. The buffer starts at the beginning of a line.
    buffer: Vec<u8>,
    /// The number of bytes in `buffer` that have been consumed.
    taken: usize,
    /// Reassembles the lines that were written as several entries.
    joiner: Joiner,
    /// The end of the log was reached, and only unfinished lines remain.
    at_end: bool,
    /// Files were deleted before they could be read, which has yet to be reported.
    has_gap: bool,
    failed: bool,
}

impl LogReader {
    pub(super) async fn open(path: PathBuf, query: LogQuery, state: watch::Receiver<RunState>) -> io::Result<Self> {
        // Watch before opening the files, so that no change is missed.
        let changes = if query.follow { Some(Changes::of(&path)?) } else { None };
        let mut files = open_all(&path).await?;
        let joiner = match query.tail {
            Some(lines) => Joiner::skipping(seek_to_tail(&mut files, lines).await?),
            None => Joiner::default(),
        };
        Ok(Self {
            changes,
            ..Self::new(path, query, state, files, joiner)
        })
    }

    fn new(
        path: PathBuf,
        query: LogQuery,
        state: watch::Receiver<RunState>,
        files: Vec<LogFile>,
        joiner: Joiner,
    ) -> Self {
        Self {
            path,
            query,
            state,
            changes: None,
            files: files.into(),
            buffer: Vec::new(),
            taken: 0,
            joiner,
            at_end: false,
            has_gap: false,
            failed: false,
        }
    }

    /// Counts the matches and errors in the open files, which a rotation cannot change. Call it before reading.
    async fn count(&mut self, pattern: &LogPattern) -> io::Result<usize> {
        let mut positions = Vec::new();
        let mut files = Vec::new();
        for LogFile { file, inode } in &mut self.files {
            positions.push(file.stream_position().await?);
            files.push(LogFile {
                file: file.try_clone().await?,
                inode: *inode,
            });
        }
        let query = LogQuery {
            follow: false,
            ..self.query.clone()
        };
        let copy = Self::new(self.path.clone(), query, self.state.clone(), files, self.joiner.clone());
        let count = pattern.filter(copy.stream()).count().await;
        // The cloned descriptors share their offsets with the originals, so restore those.
        for (LogFile { file, .. }, position) in self.files.iter_mut().zip(positions) {
            file.seek(SeekFrom::Start(position)).await?;
        }
        Ok(count)
    }

    /// Streams the lines. A read error ends the stream. A gap, where rotation has deleted unread files, also yields an
    /// error, but the stream then continues.
    pub(super) fn stream(self) -> BoxStream<'static, Result<LogRecord, ContainerError>> {
        unfold(self, |mut reader| async move {
            if reader.failed {
                return None;
            }
            let item = match reader.next().await {
                Ok(None) if reader.has_gap => {
                    reader.has_gap = false;
                    Err(ContainerError::Failed(GAP.to_owned()))
                }
                Ok(None) => return None,
                Ok(Some(record)) => Ok(record),
                Err(error) => {
                    reader.failed = true;
                    Err(ContainerError::file("read", &reader.path, error))
                }
            };
            Some((item, reader))
        })
        .boxed()
    }

    /// The next matching line; `None` at the end, or at a gap.
    async fn next(&mut self) -> io::Result<Option<LogRecord>> {
        loop {
            while let Some(record) = self.take_line() {
                if self.query.until.is_some_and(|until| record.time > until) {
                    return Ok(None);
                }
                if self.wants(&record) {
                    return Ok(Some(record));
                }
            }
            if self.at_end || self.has_gap {
                return Ok(None);
            }
            // Checked before the read, so that everything written before the exit is read.
            let finished = self.state.borrow().is_finished();
            if self.read_some().await? {
                continue;
            }
            if self.advance_to_next_file().await? {
                continue;
            }
            if !self.query.follow {
                self.at_end = true;
            } else if finished {
                self.at_end = true;
                // If the last file has been rotated, its successors were removed with the container.
                self.has_gap = self.files.front().is_some_and(|last| last.has_gap_before(None));
            } else {
                self.wait().await?;
            }
        }
    }

    fn wants(&self, record: &LogRecord) -> bool {
        let wants_stream = match record.stream {
            OutputStream::Stdout => self.query.stdout,
            OutputStream::Stderr => self.query.stderr,
        };
        wants_stream && self.query.since.is_none_or(|since| record.time >= since)
    }

    /// Consumes entries from the buffer until one ends a line.
    fn take_line(&mut self) -> Option<LogRecord> {
        loop {
            let rest = &self.buffer[self.taken..];
            let Some(length) = rest.iter().position(|byte| *byte == b'\n') else {
                self.buffer.drain(..self.taken);
                self.taken = 0;
                return if self.at_end { self.joiner.finish() } else { None };
            };
            let record = Entry::parse(&rest[..length]).and_then(|entry| self.joiner.push(entry));
            self.taken += length + 1;
            if record.is_some() {
                return record;
            }
        }
    }

    /// Reads more of the current file. Returns false at its end.
    async fn read_some(&mut self) -> io::Result<bool> {
        let Some(current) = self.files.front_mut() else {
            return Ok(false);
        };
        if self.buffer.len() > LOG_LINE_BYTES_MAX {
            // The keeper writes no line this long, so it is skipped.
            self.buffer.clear();
        }
        self.buffer.reserve(LOG_CHUNK_BYTES);
        Ok(current.file.read_buf(&mut self.buffer).await? > 0)
    }

    /// Moves on from the end of a file. Returns false if there is no newer file.
    async fn advance_to_next_file(&mut self) -> io::Result<bool> {
        if self.files.len() <= 1 {
            // Stay on the current file for one more read: it may have grown just before its rotation.
            return self.open_newer_files().await;
        }
        let finished = self.files.pop_front();
        self.has_gap = finished.is_some_and(|file| file.has_gap_before(self.files.front()));
        // An incomplete entry does not continue in the next file.
        self.buffer.clear();
        self.taken = 0;
        Ok(true)
    }

    /// If the log is followed, opens the files that are newer than the current one. Returns whether there were any.
    async fn open_newer_files(&mut self) -> io::Result<bool> {
        let is_following = self.changes.is_some();
        if !is_following {
            return Ok(false);
        }
        let known_files = self.files.len();
        match self.files.front().map(|current| current.inode) {
            Some(inode) => self.files.extend(opened_after(&self.path, inode).await?),
            None => self.files.extend(open_all(&self.path).await?),
        }
        Ok(self.files.len() > known_files)
    }

    /// Waits until the log's files change or the container exits.
    async fn wait(&mut self) -> io::Result<()> {
        let Some(changes) = &mut self.changes else {
            return Ok(());
        };
        tokio::select! {
            changed = changes.next() => changed,
            // An error means that the engine has stopped, which also ends the log.
            _finished = self.state.wait_for(RunState::is_finished) => Ok(()),
        }
    }
}

const GAP: &str = "lines are missing, because their log files were deleted before they were read: read faster, or raise \
                   the log options max-size and max-file";

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_runtime::spec::LogSpec;
    use std::fs::{self, File, OpenOptions};
    use std::io::Write;
    use std::path::Path;
    use std::time::Duration;

    struct Log {
        dir: tempfile::TempDir,
        state: watch::Sender<RunState>,
        written: i64,
    }

    impl Log {
        fn new() -> Self {
            let state = watch::channel(RunState::Running {
                pid: 1,
                started_at: Timestamp(0),
            })
            .0;
            let log = Self {
                dir: tempfile::tempdir().unwrap(),
                state,
                written: 0,
            };
            File::create(log.path()).unwrap();
            log
        }

        fn path(&self) -> PathBuf {
            self.dir.path().join("c-json.log")
        }

        /// Writes numbered lines, one per second. Odd lines go to stderr.
        fn write(&mut self, lines: i64) {
            let mut file = OpenOptions::new().append(true).create(true).open(self.path()).unwrap();
            for _ in 0..lines {
                let number = self.written;
                self.written += 1;
                let stream = if number % 2 == 1 { "stderr" } else { "stdout" };
                let time = format!("1970-01-01T00:{:02}:{:02}Z", number / 60, number % 60);
                writeln!(file, r#"{{"log":"{number}\n","stream":"{stream}","time":"{time}"}}"#).unwrap();
            }
        }

        fn rotate(&self) {
            let numbered = |n: u32| self.dir.path().join(format!("c-json.log.{n}"));
            for n in (1..5).rev().filter(|n| numbered(*n).exists()) {
                fs::rename(numbered(n), numbered(n + 1)).unwrap();
            }
            fs::rename(self.path(), numbered(1)).unwrap();
            File::create(self.path()).unwrap();
            for (path, name) in [
                (self.path(), LogSpec::START_ATTRIBUTE),
                (numbered(1), LogSpec::END_ATTRIBUTE),
            ] {
                rustix::fs::setxattr(path, name, &self.written.to_le_bytes(), rustix::fs::XattrFlags::empty()).unwrap();
            }
        }

        fn exit(&self) {
            self.state.send_replace(RunState::Lost);
        }

        async fn open(&self, query: LogQuery) -> BoxStream<'static, Result<LogRecord, ContainerError>> {
            open_lines(self.path(), query, self.state.subscribe()).await.unwrap()
        }

        async fn read(&self, query: LogQuery) -> Vec<i64> {
            numbers(self.open(query).await, usize::MAX).await
        }
    }

    async fn numbers(
        mut stream: impl futures_util::Stream<Item = Result<LogRecord, ContainerError>> + Unpin,
        limit: usize,
    ) -> Vec<i64> {
        let mut numbers = Vec::new();
        while numbers.len() < limit {
            let next = tokio::time::timeout(Duration::from_secs(20), stream.next())
                .await
                .expect("a line within 20 s");
            let Some(record) = next else { break };
            numbers.push(
                std::str::from_utf8(&record.unwrap().line)
                    .unwrap()
                    .trim_end()
                    .parse()
                    .unwrap(),
            );
        }
        numbers
    }

    fn both() -> LogQuery {
        LogQuery {
            stdout: true,
            stderr: true,
            ..LogQuery::default()
        }
    }

    #[tokio::test]
    async fn queries_select_lines_across_rotations() {
        let mut log = Log::new();
        for lines in [5, 3, 4] {
            log.write(lines);
            log.rotate();
        }
        log.write(2);
        assert_eq!(log.read(both()).await, (0..14).collect::<Vec<_>>());
        for (tail, first) in [(0, 14), (1, 13), (2, 12), (3, 11), (6, 8), (7, 7), (14, 0), (99, 0)] {
            let query = LogQuery {
                tail: Some(tail),
                ..both()
            };
            assert_eq!(log.read(query).await, (first..14).collect::<Vec<_>>(), "tail {tail}");
        }
        let second = |n: i64| Some(Timestamp(n * 1_000_000_000));
        let query = LogQuery {
            since: second(3),
            until: second(8),
            stderr: false,
            ..both()
        };
        assert_eq!(log.read(query).await, [4, 6, 8]);
    }

    fn grep(pattern: &str) -> LogQuery {
        LogQuery {
            grep: Some(LogPattern::new(pattern).unwrap()),
            ..both()
        }
    }

    #[tokio::test]
    async fn the_tail_of_a_search_is_the_last_lines_that_the_query_selects() {
        let mut log = Log::new();
        log.write(300);
        log.rotate();
        log.write(300);
        let second = |n: i64| Some(Timestamp(n * 1_000_000_000));
        let cases: [(LogQuery, &[i64]); 8] = [
            (grep("^.99$"), &[199, 299, 399, 499, 599]),
            (
                LogQuery {
                    tail: Some(2),
                    ..grep("7$")
                },
                &[587, 597],
            ),
            (
                LogQuery {
                    tail: Some(2),
                    ..grep("^1.$")
                },
                &[18, 19],
            ),
            (
                LogQuery {
                    tail: Some(u64::MAX),
                    ..grep("^.00$")
                },
                &[100, 200, 300, 400, 500],
            ),
            (
                LogQuery {
                    tail: Some(2),
                    until: second(310),
                    ..grep("7$")
                },
                &[297, 307],
            ),
            (
                LogQuery {
                    tail: Some(3),
                    since: second(15),
                    stderr: false,
                    ..grep("^1.$")
                },
                &[16, 18],
            ),
            (
                LogQuery {
                    tail: Some(0),
                    ..grep("7")
                },
                &[],
            ),
            (
                LogQuery {
                    tail: Some(5),
                    ..grep("x")
                },
                &[],
            ),
        ];
        for (query, expected) in cases {
            assert_eq!(log.read(query.clone()).await, expected, "{query:?}");
        }
        let mut stream = log
            .open(LogQuery {
                follow: true,
                tail: Some(1),
                ..grep("^(3|5|602)$")
            })
            .await;
        assert_eq!(numbers(&mut stream, 1).await, [5]);
        log.rotate();
        log.write(5);
        log.exit();
        assert_eq!(numbers(&mut stream, usize::MAX).await, [602]);
    }

    #[tokio::test]
    async fn following_continues_across_rotations_until_the_container_exits() {
        let mut log = Log::new();
        log.write(2);
        let mut stream = log
            .open(LogQuery {
                follow: true,
                tail: Some(1),
                ..both()
            })
            .await;
        assert_eq!(numbers(&mut stream, 1).await, [1]);
        log.write(2);
        assert_eq!(numbers(&mut stream, 2).await, [2, 3]);
        // Two rotations happen before the reader continues.
        log.write(1);
        log.rotate();
        log.write(1);
        log.rotate();
        log.write(1);
        assert_eq!(numbers(&mut stream, 3).await, [4, 5, 6]);
        log.write(1);
        log.exit();
        assert_eq!(numbers(&mut stream, usize::MAX).await, [7]);
    }

    #[tokio::test]
    async fn files_that_are_deleted_unread_are_reported() {
        let mut log = Log::new();
        let mut stream = log.open(LogQuery { follow: true, ..both() }).await;
        for _ in 0..2 {
            log.write(1);
            log.rotate();
            fs::remove_file(log.dir.path().join("c-json.log.1")).unwrap();
        }
        log.write(1);
        assert_eq!(numbers(&mut stream, 1).await, [0]);
        assert_eq!(stream.next().await.unwrap().unwrap_err().to_string(), GAP);
        assert_eq!(numbers(&mut stream, 1).await, [2]);

        log.rotate();
        log.write(1);
        log.exit();
        fs::remove_dir_all(log.dir.path()).unwrap();
        assert_eq!(stream.next().await.unwrap().unwrap_err().to_string(), GAP);
        assert!(stream.next().await.is_none());
    }

    #[tokio::test]
    async fn incomplete_and_invalid_lines_are_skipped() {
        let mut log = Log::new();
        log.write(1);
        let mut file = OpenOptions::new().append(true).open(log.path()).unwrap();
        file.write_all(b"not json\n").unwrap();
        log.write(1);
        file.write_all(b"{\"log\":\"torn").unwrap();
        assert_eq!(log.read(both()).await, [0, 1]);
        assert!(Path::new(&log.path()).exists());
    }

    #[tokio::test]
    async fn a_long_line_reads_back_whole_with_every_option() {
        let log = Log::new();
        let append = |text: &str, partial: bool, second: u8| {
            let time = format!("1970-01-01T00:00:{second:02}Z");
            let entry = serde_json::json!({ "log": text, "stream": "stdout", "partial": partial, "time": time });
            writeln!(OpenOptions::new().append(true).open(log.path()).unwrap(), "{entry}").unwrap();
        };
        let (marked, unmarked) = ("€".repeat(5461), "x".repeat(16 << 10));
        let whole = [marked.repeat(5), unmarked.clone(), "end\n".to_owned()].concat();
        append("short\n", false, 0);
        (0..5).for_each(|_| append(&marked, true, 1));
        let mut following = log
            .open(LogQuery {
                follow: true,
                tail: Some(1),
                ..both()
            })
            .await;
        log.rotate();
        // Older keepers do not mark the parts.
        append(&unmarked, false, 2);
        append("end\n", false, 3);
        assert_eq!(following.next().await.unwrap().unwrap().line, whole);
        for query in [
            LogQuery {
                tail: Some(1),
                ..both()
            },
            LogQuery {
                since: Some(Timestamp(2_000_000_000)),
                ..both()
            },
            LogQuery {
                tail: Some(1),
                ..grep("€x+end$")
            },
        ] {
            let lines: Vec<_> = log.open(query).await.map(|record| record.unwrap().line).collect().await;
            assert_eq!(lines, [whole.as_bytes()]);
        }
        append(&marked, true, 4);
        log.exit();
        assert_eq!(
            following.next().await.unwrap().unwrap().line,
            marked,
            "the container exited in mid-line"
        );
    }
}
