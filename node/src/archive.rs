//! Stores a history as one JSON record per line, in a current file and one rotated file, which bounds its size.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde::de::DeserializeOwned;

/// The binary search in a file stops when its range is this small.
const SEARCH_PRECISION_BYTES: u64 = 4096;

/// A pair of history files. Records are appended to the current one.
#[derive(Debug)]
pub(crate) struct Archive {
    path: PathBuf,
    file: File,
    bytes: u64,
    /// The size at which the current file is rotated.
    rotate_bytes: u64,
}

/// The files of an archive, oldest first. Each is limited to the length that it had when it was opened, so later
/// appends are not read.
#[derive(Debug, Default)]
pub(crate) struct History(Vec<(PathBuf, io::Take<File>)>);

impl Archive {
    /// Opens the archive at `path` for appending.
    pub(crate) fn open(path: &Path, rotate_bytes: u64) -> io::Result<Self> {
        let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        // Terminate a line that a crash may have truncated.
        file.write_all(b"\n")?;
        let bytes = file.metadata()?.len();
        Ok(Self {
            path: path.to_owned(),
            file,
            bytes,
            rotate_bytes,
        })
    }

    /// Appends records in one write. If the disk fails, readers skip the partial line.
    pub(crate) fn append(&mut self, records: &[impl Serialize]) -> io::Result<()> {
        let mut lines = Vec::new();
        for record in records {
            serde_json::to_writer(&mut lines, record)?;
            lines.push(b'\n');
        }
        if self.bytes >= self.rotate_bytes {
            fs::rename(&self.path, rotated_path(&self.path))?;
            *self = Self::open(&self.path, self.rotate_bytes)?;
        }
        self.bytes += lines.len() as u64;
        self.file.write_all(&lines)
    }
}

impl History {
    /// Opens the files of the archive at `path` for reading.
    pub(crate) fn of(path: &Path) -> io::Result<Self> {
        let mut files = Vec::new();
        for path in [rotated_path(path), path.to_owned()] {
            match File::open(&path) {
                Ok(file) => {
                    let length = file.metadata()?.len();
                    files.push((path, file.take(length)));
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Self(files))
    }

    /// Skips most records before the first wanted one, by binary search. `is_wanted` must be false for the older
    /// records and true for the newer ones. Some unwanted records remain, including at least one record of each file.
    pub(crate) fn skip_ahead<T: DeserializeOwned>(&mut self, is_wanted: impl Fn(&T) -> bool) -> io::Result<()> {
        for (_, file) in &mut self.0 {
            let length = file.limit();
            let mut range = 0..length;
            while range.end - range.start > SEARCH_PRECISION_BYTES {
                let middle = range.start.midpoint(range.end);
                file.get_mut().seek(SeekFrom::Start(middle))?;
                let mut reader = BufReader::new(file.get_ref().take(length - middle));
                // `middle` is usually inside a line, so the search tests the first whole record after it.
                let line_start = middle + reader.skip_until(b'\n')? as u64;
                let mut lines = reader.split(b'\n').map_while(Result::ok);
                let record = lines.find_map(|line| serde_json::from_slice(&line).ok());
                let is_too_early = record.is_some_and(|record| !is_wanted(&record));
                if line_start < range.end && is_too_early {
                    range.start = line_start;
                } else {
                    range.end = middle;
                }
            }
            file.get_mut().seek(SeekFrom::Start(range.start))?;
            file.set_limit(length - range.start);
        }
        Ok(())
    }

    /// Returns the records, oldest first. Lines that cannot be parsed stay in the file and cause one warning per file.
    pub(crate) fn records<T: DeserializeOwned>(self) -> impl Iterator<Item = T> {
        self.0.into_iter().flat_map(|(path, file)| {
            let lines = BufReader::new(file)
                .split(b'\n')
                .map_while(Result::ok)
                .filter(|line| !line.is_empty());
            let mut warned = false;
            lines.filter_map(move |line| {
                let record = serde_json::from_slice(&line);
                if let Err(error) = &record
                    && !warned
                {
                    warned = true;
                    tracing::warn!(path = %path.display(), %error, "a history has lines that cannot be parsed");
                }
                record.ok()
            })
        })
    }
}

fn rotated_path(path: &Path) -> PathBuf {
    path.with_added_extension("before")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(index: u64) -> (u64, String) {
        (index, "x".repeat(100))
    }

    fn indices(archive: &Archive) -> Vec<u64> {
        History::of(&archive.path)
            .unwrap()
            .records()
            .map(|(index, _): (u64, String)| index)
            .collect()
    }

    #[test]
    fn keeps_the_latest_events_and_recovers_from_a_truncated_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node");
        let mut archive = Archive::open(&path, 1000).unwrap();
        for index in 0..100 {
            archive.append(&[record(index)]).unwrap();
        }
        let kept = indices(&archive);
        assert!(
            kept.len() > 5 && kept.len() < 40 && kept.is_sorted() && kept.last() == Some(&99),
            "{kept:?}"
        );

        archive.file.write_all(b"{\"index\":100,\"ev").unwrap();
        drop(archive);
        let mut archive = Archive::open(&path, 1000).unwrap();
        archive.append(&[record(101)]).unwrap();
        assert_eq!(indices(&archive).iter().rev().take(2).collect::<Vec<_>>(), [&101, &99]);
    }

    #[test]
    fn a_search_skips_old_records_and_no_wanted_one() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("node");
        for index in 0..2000 {
            let mut archive = Archive::open(&path, 150_000).unwrap();
            archive
                .append(&[(index, "x".repeat(if index % 500 == 0 { 10_000 } else { 100 }))])
                .unwrap();
            if index % 7 == 0 {
                archive.file.write_all(b"[5,").unwrap();
            }
        }
        for first in (0..=2000).step_by(125) {
            let mut history = History::of(&path).unwrap();
            history
                .skip_ahead(|(index, _): &(u64, String)| *index >= first)
                .unwrap();
            let read: Vec<u64> = history.records().map(|(index, _): (u64, String)| index).collect();
            let (old, wanted) = read.split_at(read.partition_point(|index| *index < first));
            assert_eq!(wanted, (first..2000).collect::<Vec<_>>());
            assert!(old.len() < 100 && read.last() == Some(&1999), "{first}: {old:?}");
        }
    }
}
