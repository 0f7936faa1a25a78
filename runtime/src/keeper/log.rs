//! Writes a container's log in Docker's json-file format, splitting long lines and rotating files.
//!
//! Every piece of a split line except the last has the additional key `"partial":true`. Files are only appended to, so
//! an entry that a full disk cut short stays as one invalid line, which readers skip.
//!
//! A rotation writes the same value to an extended attribute of the old file and of the new one. A slow reader compares
//! the two values to tell whether it has missed a file in between.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use rustix::fs::{XattrFlags, fsetxattr};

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
    /// The file ends inside an entry, so the next write must start with a newline.
    torn: bool,
    /// Bytes after the last newline, for each stream.
    partial_lines: [Vec<u8>; 2],
}

impl Log {
    /// Opens the log for appending.
    pub(super) fn open(spec: &LogSpec) -> io::Result<Self> {
        let file = open(&spec.path)?;
        let (size, torn) = inspect_end(&file)?;
        let attributes = if spec.attributes.is_empty() {
            String::new()
        } else {
            format!(",\"attrs\":{}", serde_json::to_string(&spec.attributes)?)
        };
        Ok(Self {
            spec: spec.clone(),
            attributes,
            file,
            size,
            torn,
            partial_lines: [Vec::new(), Vec::new()],
        })
    }

    /// The bytes after the last newline of stdout and of stderr, which are not written yet.
    pub(super) fn partial_lines(&self) -> [Vec<u8>; 2] {
        self.partial_lines.clone()
    }

    /// Restores `partial_lines` after the keeper has executed a new binary.
    pub(super) fn set_partial_lines(&mut self, lines: [Vec<u8>; 2]) {
        self.partial_lines = lines;
    }

    /// Appends a stream's output.
    ///
    /// # Errors
    /// Fails if the write fails, in which case the output is lost.
    pub(super) fn append(&mut self, stream: Stream, bytes: &[u8], at: Timestamp) -> io::Result<()> {
        let mut pending = std::mem::take(&mut self.partial_lines[stream as usize]);
        pending.extend_from_slice(bytes);
        let mut rest = pending.as_slice();
        let mut entries = Vec::new();
        while let Some((length, line_continues)) = next_entry(rest) {
            entries.push((&rest[..length], line_continues));
            rest = &rest[length..];
        }
        self.partial_lines[stream as usize] = rest.to_vec();
        self.write(stream, &entries, at)
    }

    /// Writes any final partial lines after the streams have closed.
    pub(super) fn finish(&mut self, at: Timestamp) -> io::Result<()> {
        for stream in [Stream::Stdout, Stream::Stderr] {
            let rest = std::mem::take(&mut self.partial_lines[stream as usize]);
            if !rest.is_empty() {
                let line_continues = false;
                self.write(stream, &[(rest.as_slice(), line_continues)], at)?;
            }
        }
        Ok(())
    }

    /// Writes entries, each given by its text and whether its line continues in the next.
    fn write(&mut self, stream: Stream, entries: &[(&[u8], bool)], at: Timestamp) -> io::Result<()> {
        let stream_field: &[u8] = match stream {
            Stream::Stdout => b",\"stream\":\"stdout\"",
            Stream::Stderr => b",\"stream\":\"stderr\"",
        };
        let end = format!("{},\"time\":\"{at}\"}}\n", self.attributes);
        let mut text = Vec::new();
        for (bytes, line_continues) in entries {
            let size = self.size + text.len() as u64;
            let is_full = self.spec.max_size.is_some_and(|max| max > 0 && size >= max);
            if is_full {
                self.flush(&mut text)?;
                self.rotate()?;
            }
            text.extend_from_slice(b"{\"log\":");
            serde_json::to_writer(&mut text, &String::from_utf8_lossy(bytes))?;
            text.extend_from_slice(stream_field);
            if *line_continues {
                text.extend_from_slice(b",\"partial\":true");
            }
            text.extend_from_slice(end.as_bytes());
        }
        self.flush(&mut text)
    }

    fn flush(&mut self, text: &mut Vec<u8>) -> io::Result<()> {
        if text.is_empty() {
            return Ok(());
        }
        if self.torn {
            text.insert(0, b'\n');
        }
        let outcome = self.file.write_all(text);
        if outcome.is_ok() {
            self.size += text.len() as u64;
            self.torn = false;
        } else {
            // A part of the text may have been written.
            (self.size, self.torn) = inspect_end(&self.file).unwrap_or((self.size, true));
        }
        text.clear();
        outcome
    }

    /// Rotates the files: the current one becomes `.1` and the oldest is dropped.
    fn rotate(&mut self) -> io::Result<()> {
        let path = &self.spec.path;
        // Shift the numbered files only if the current file exists. It is missing if an earlier rotation could not
        // create it, and shifting again would then drop the older files.
        if path.exists() {
            for n in (1..self.spec.max_files.saturating_sub(1)).rev() {
                rename_if_exists(&numbered(path, n), &numbered(path, n + 1))?;
            }
        }
        // Rename even if only one file is kept. Followers read the old file to its end and detect the new one by its
        // inode.
        rename_if_exists(path, &numbered(path, 1))?;
        let next = open(path)?;
        let rotation_id = Timestamp::now().as_nanos().to_le_bytes();
        // On a file system without extended attributes, readers cannot check for gaps.
        let _unsupported = fsetxattr(&next, LogSpec::START_ATTRIBUTE, &rotation_id, XattrFlags::empty())
            .and_then(|()| fsetxattr(&self.file, LogSpec::END_ATTRIBUTE, &rotation_id, XattrFlags::empty()));
        self.file = next;
        self.size = 0;
        self.torn = false;
        if self.spec.max_files <= 1 {
            fs::remove_file(numbered(path, 1))
        } else {
            Ok(())
        }
    }
}

/// Returns the length of the first entry in `bytes` and whether its line continues, or `None` if it needs more input.
/// A line is split only once its next byte is known, so a piece that continues is always followed by another.
fn next_entry(bytes: &[u8]) -> Option<(usize, bool)> {
    if let Some(newline) = bytes.iter().take(LOG_LINE_BYTES_MAX).position(|byte| *byte == b'\n') {
        return Some((newline + 1, false));
    }
    if bytes.len() <= LOG_LINE_BYTES_MAX {
        return None;
    }
    // Split before the start of a UTF-8 character. It has at most three continuation bytes, of the form 10xxxxxx.
    let boundary = (LOG_LINE_BYTES_MAX - 3..=LOG_LINE_BYTES_MAX).rfind(|at| bytes[*at] & 0xc0 != 0x80);
    Some((boundary.unwrap_or(LOG_LINE_BYTES_MAX), true))
}

/// Returns a file's size and whether it ends inside an entry.
fn inspect_end(file: &File) -> io::Result<(u64, bool)> {
    let size = file.metadata()?.len();
    let mut last = *b"\n";
    if size > 0 {
        file.read_exact_at(&mut last, size - 1)?;
    }
    Ok((size, last[0] != b'\n'))
}

fn open(path: &Path) -> io::Result<File> {
    OpenOptions::new()
        .read(true)
        .append(true)
        .create(true)
        .mode(0o640)
        .open(path)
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
    use std::collections::BTreeMap;

    use super::*;
    use proptest::prelude::*;

    fn spec(directory: &Path, max_size: Option<u64>, max_files: u32) -> LogSpec {
        LogSpec {
            path: directory.join("log"),
            max_size,
            max_files,
            attributes: BTreeMap::new(),
        }
    }

    fn lines(path: &Path) -> Vec<(String, String)> {
        let text = fs::read_to_string(path).unwrap_or_default();
        text.lines()
            .map(|line| {
                let value: serde_json::Value = serde_json::from_str(line).unwrap();
                (
                    value["stream"].as_str().unwrap().to_owned(),
                    value["log"].as_str().unwrap().to_owned(),
                )
            })
            .collect()
    }

    #[test]
    fn lines_match_docker_format() {
        let directory = tempfile::tempdir().unwrap();
        let mut log_spec = spec(directory.path(), None, 1);
        log_spec.attributes = BTreeMap::from([("a".to_owned(), "b".to_owned())]);
        let mut log = Log::open(&log_spec).unwrap();
        log.append(Stream::Stdout, b"say \"hi\"\nand", Timestamp(1_700_000_000_000_000_001))
            .unwrap();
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
        let sizes: Vec<usize> = lines(&directory.path().join("log"))
            .iter()
            .map(|(_, text)| text.len())
            .collect();
        assert_eq!(sizes, [LOG_LINE_BYTES_MAX, 11]);
    }

    #[test]
    fn rotation_drops_the_oldest_file() {
        let directory = tempfile::tempdir().unwrap();
        let mut log = Log::open(&spec(directory.path(), Some(100), 3)).unwrap();
        for n in 0..20 {
            log.append(Stream::Stdout, format!("line {n}\n").as_bytes(), Timestamp(0))
                .unwrap();
        }
        let names = ["log.2", "log.1", "log"];
        let kept: Vec<String> = names
            .iter()
            .flat_map(|name| lines(&directory.path().join(name)))
            .map(|(_, text)| text)
            .collect();
        let last = kept.len();
        let expected: Vec<String> = (20 - last..20).map(|n| format!("line {n}\n")).collect();
        assert_eq!(kept, expected);
        assert!(!directory.path().join("log.3").exists());
        assert!(names.iter().all(|name| directory.path().join(name).exists()));
    }

    #[test]
    fn long_lines_are_split_between_characters_and_marked() {
        for (padding, read_bytes) in [(0, 1000), (1, 4096), (2, LOG_LINE_BYTES_MAX), (3, usize::MAX)] {
            let directory = tempfile::tempdir().unwrap();
            let mut log = Log::open(&spec(directory.path(), None, 1)).unwrap();
            let line = format!("{}{}\n", "x".repeat(padding), "🐟".repeat(10_000));
            for piece in line.as_bytes().chunks(read_bytes) {
                log.append(Stream::Stdout, piece, Timestamp(0)).unwrap();
            }
            let path = directory.path().join("log");
            assert_eq!(lines(&path).into_iter().map(|(_, text)| text).collect::<String>(), line);
            let text = fs::read_to_string(path).unwrap();
            let marks: Vec<bool> = text
                .lines()
                .map(|entry| entry.contains(r#","partial":true,"#))
                .collect();
            assert_eq!(marks, [true, true, false]);
        }
    }

    #[test]
    fn an_entry_that_an_earlier_writer_left_torn_does_not_swallow_the_next() {
        let directory = tempfile::tempdir().unwrap();
        let log_spec = spec(directory.path(), None, 1);
        fs::write(&log_spec.path, r#"{"log":"to"#).unwrap();
        Log::open(&log_spec)
            .unwrap()
            .append(Stream::Stdout, b"next\n", Timestamp(0))
            .unwrap();
        let text = fs::read_to_string(&log_spec.path).unwrap();
        assert!(text.starts_with("{\"log\":\"to\n{\"log\":\"next\\n\","), "{text}");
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
