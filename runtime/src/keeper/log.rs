//! Writes a container's log in Docker's json-file format, splitting long lines and rotating files.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use crate::keeper::poll::Stream;
use crate::limits::LOG_LINE_BYTES_MAX;
use crate::spec::LogSpec;
use crate::state::Timestamp;

/// An open log.
#[derive(Debug)]
pub(super) struct Log {
    spec: LogSpec,
    /// `,"attrs":{...}` or nothing.
    attributes: String,
    file: File,
    size: u64,
    /// Bytes after the last newline, for each stream.
    partial: [Vec<u8>; 2],
}

impl Log {
    /// Opens the log for appending.
    pub(super) fn open(spec: &LogSpec) -> io::Result<Self> {
        let file = open(&spec.path)?;
        let size = file.metadata()?.len();
        let attributes = if spec.attributes.is_empty() {
            String::new()
        } else {
            format!(",\"attrs\":{}", serde_json::to_string(&spec.attributes)?)
        };
        Ok(Self { spec: spec.clone(), attributes, file, size, partial: [Vec::new(), Vec::new()] })
    }

    /// The bytes after the last newline of stdout and of stderr, which are not written yet.
    pub(super) fn partial_lines(&self) -> [Vec<u8>; 2] {
        self.partial.clone()
    }

    /// Restores `partial_lines` after a takeover.
    pub(super) fn set_partial_lines(&mut self, lines: [Vec<u8>; 2]) {
        self.partial = lines;
    }

    /// Appends a stream's output.
    ///
    /// # Errors
    /// Fails if the write fails, in which case the output is lost.
    pub(super) fn append(&mut self, stream: Stream, mut bytes: &[u8], at: Timestamp) -> io::Result<()> {
        let mut text = String::new();
        let slot = stream as usize;
        while let Some(end) = bytes
            .iter()
            .position(|byte| *byte == b'\n')
            .map(|at| at + 1)
            .or_else(|| split_offset(&self.partial[slot], bytes))
        {
            let (line, rest) = bytes.split_at(end);
            bytes = rest;
            let mut whole = std::mem::take(&mut self.partial[slot]);
            whole.extend_from_slice(line);
            for part in whole.chunks(LOG_LINE_BYTES_MAX) {
                self.line(&mut text, stream, part, at)?;
            }
        }
        self.partial[slot].extend_from_slice(bytes);
        self.flush(&mut text)
    }

    /// Writes any final partial lines after the streams have closed.
    pub(super) fn finish(&mut self, at: Timestamp) -> io::Result<()> {
        for stream in [Stream::Stdout, Stream::Stderr] {
            let rest = std::mem::take(&mut self.partial[stream as usize]);
            if !rest.is_empty() {
                let mut text = String::new();
                self.line(&mut text, stream, &rest, at)?;
                self.flush(&mut text)?;
            }
        }
        Ok(())
    }

    fn line(&mut self, text: &mut String, stream: Stream, bytes: &[u8], at: Timestamp) -> io::Result<()> {
        let full = self.spec.max_size.is_some_and(|max| max > 0 && self.size + text.len() as u64 >= max);
        if full {
            self.flush(text)?;
            self.rotate()?;
        }
        text.push_str("{\"log\":");
        text.push_str(&serde_json::to_string(&String::from_utf8_lossy(bytes))?);
        text.push_str(match stream {
            Stream::Stdout => ",\"stream\":\"stdout\"",
            Stream::Stderr => ",\"stream\":\"stderr\"",
        });
        text.push_str(&self.attributes);
        text.push_str(",\"time\":\"");
        text.push_str(&at.to_string());
        text.push_str("\"}\n");
        Ok(())
    }

    fn flush(&mut self, text: &mut String) -> io::Result<()> {
        if text.is_empty() {
            return Ok(());
        }
        self.size += text.len() as u64;
        let outcome = self.file.write_all(text.as_bytes());
        text.clear();
        outcome
    }

    /// Rotates the files: the current one becomes `.1` and the oldest is dropped.
    fn rotate(&mut self) -> io::Result<()> {
        let path = &self.spec.path;
        for n in (1..self.spec.max_files.saturating_sub(1)).rev() {
            rename_if_exists(&numbered(path, n), &numbered(path, n + 1))?;
        }
        // Rename even if only one file is kept. Followers read the old file to its end and detect the new one by its
        // inode.
        rename_if_exists(path, &numbered(path, 1))?;
        (self.file, self.size) = (open(path)?, 0);
        if self.spec.max_files <= 1 { fs::remove_file(numbered(path, 1)) } else { Ok(()) }
    }
}

/// Returns the split offset in `bytes` if a line without a newline has reached the maximum length.
fn split_offset(partial: &[u8], bytes: &[u8]) -> Option<usize> {
    (partial.len() + bytes.len() >= LOG_LINE_BYTES_MAX).then(|| LOG_LINE_BYTES_MAX.saturating_sub(partial.len()))
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new().append(true).create(true).mode(0o640).open(path)
}

fn numbered(path: &Path, n: u32) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{n}"));
    PathBuf::from(name)
}

fn rename_if_exists(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn spec(directory: &Path, max_size: Option<u64>, max_files: u32) -> LogSpec {
        LogSpec { path: directory.join("log"), max_size, max_files, attributes: BTreeMap::new() }
    }

    fn lines(path: &Path) -> Vec<(String, String)> {
        let text = fs::read_to_string(path).unwrap_or_default();
        text.lines()
            .map(|line| {
                let value: serde_json::Value = serde_json::from_str(line).unwrap();
                (value["stream"].as_str().unwrap().to_owned(), value["log"].as_str().unwrap().to_owned())
            })
            .collect()
    }

    #[test]
    fn lines_match_docker_format() {
        let directory = tempfile::tempdir().unwrap();
        let mut log_spec = spec(directory.path(), None, 1);
        log_spec.attributes = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
        let mut log = Log::open(&log_spec).unwrap();
        log.append(Stream::Stdout, b"say \"hi\"\nand", Timestamp(1_700_000_000_000_000_001)).unwrap();
        log.append(Stream::Stderr, b"oops\n", Timestamp(0)).unwrap();
        log.finish(Timestamp(0)).unwrap();
        assert_eq!(
            fs::read_to_string(&log_spec.path).unwrap(),
            "{\"log\":\"say \\\"hi\\\"\\n\",\"stream\":\"stdout\",\"attrs\":{\"a\":\"b\"},\"time\":\"2023-11-14T22:13:20.000000001Z\"}\n\
             {\"log\":\"oops\\n\",\"stream\":\"stderr\",\"attrs\":{\"a\":\"b\"},\"time\":\"1970-01-01T00:00:00Z\"}\n\
             {\"log\":\"and\",\"stream\":\"stdout\",\"attrs\":{\"a\":\"b\"},\"time\":\"1970-01-01T00:00:00Z\"}\n"
        );
    }

    #[test]
    fn long_lines_are_split() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = Log::open(&spec(directory.path(), None, 1)).unwrap();
        let line = vec![b'x'; LOG_LINE_BYTES_MAX + 10];
        log.append(Stream::Stdout, &line, Timestamp(0)).unwrap();
        log.append(Stream::Stdout, b"\n", Timestamp(0)).unwrap();
        let sizes: Vec<usize> = lines(&directory.path().join("log")).iter().map(|(_, text)| text.len()).collect();
        assert_eq!(sizes, [LOG_LINE_BYTES_MAX, 11]);
    }

    #[test]
    fn rotation_drops_the_oldest_file() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = Log::open(&spec(directory.path(), Some(100), 3)).unwrap();
        for n in 0..20 {
            log.append(Stream::Stdout, format!("line {n}\n").as_bytes(), Timestamp(0)).unwrap();
        }
        let names = ["log.2", "log.1", "log"];
        let kept: Vec<String> =
            names.iter().flat_map(|name| lines(&directory.path().join(name))).map(|(_, text)| text).collect();
        let last = kept.len();
        let expected: Vec<String> = (20 - last..20).map(|n| format!("line {n}\n")).collect();
        assert_eq!(kept, expected);
        assert!(!directory.path().join("log.3").exists());
        assert!(names.iter().all(|name| directory.path().join(name).exists()));
    }

    proptest! {
        #[test]
        fn no_output_is_lost_for_any_chunking(pieces in proptest::collection::vec("[a-c\n]{0,40}", 0..20)) {
            let directory = tempfile::tempdir().unwrap();
            let mut log = Log::open(&spec(directory.path(), None, 1)).unwrap();
            for piece in &pieces {
                log.append(Stream::Stdout, piece.as_bytes(), Timestamp(0)).unwrap();
            }
            log.finish(Timestamp(0)).unwrap();
            let logged: String = lines(&directory.path().join("log")).into_iter().map(|(_, text)| text).collect();
            prop_assert_eq!(logged, pieces.concat());
        }
    }
}
