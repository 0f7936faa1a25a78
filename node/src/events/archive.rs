//! Events in a file and the one before it, one event a line, so that the past is there after a restart and has an end.
//!
//! They lie below the exec-root, and go with a boot: the disk of a locked manager must not tell them.

use std::fs::{self, File, OpenOptions};
use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use shoal_api::types::EventMessage;

/// An event and the entry of the managers' log that it is of.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Record {
    pub(super) index: u64,
    pub(super) event: EventMessage,
}

/// The files, the last of which grows.
#[derive(Debug)]
pub(super) struct Archive {
    path: PathBuf,
    file: File,
    bytes: u64,
    /// Bytes of one file, about.
    most: u64,
}

/// What the files held at a moment.
#[derive(Debug, Default)]
pub(super) struct Past(Vec<(PathBuf, io::Take<File>)>);

impl Archive {
    /// Goes on with the files of this name.
    pub(super) fn open(path: &Path, most: u64) -> io::Result<Self> {
        let mut file = OpenOptions::new().create(true).append(true).mode(0o600).open(path)?;
        // Ends a line that was cut off.
        file.write_all(b"\n")?;
        let bytes = file.metadata()?.len();
        Ok(Self { path: path.to_owned(), file, bytes, most })
    }

    /// Adds events, all of them or, where the disk fails, none that anybody reads.
    pub(super) fn append(&mut self, records: &[Record]) -> io::Result<()> {
        let mut lines = Vec::new();
        for record in records {
            serde_json::to_writer(&mut lines, record)?;
            lines.push(b'\n');
        }
        if self.bytes >= self.most {
            fs::rename(&self.path, before(&self.path))?;
            *self = Self::open(&self.path, self.most)?;
        }
        self.bytes += lines.len() as u64;
        self.file.write_all(&lines)
    }

    /// All that is there now.
    pub(super) fn past(&self) -> io::Result<Past> {
        let mut files = Vec::new();
        for path in [before(&self.path), self.path.clone()] {
            match File::open(&path) {
                Ok(file) => {
                    let length = file.metadata()?.len();
                    files.push((path, file.take(length)));
                }
                Err(error) if error.kind() == ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        Ok(Past(files))
    }
}

impl Past {
    /// The events, oldest first. Lines that cannot be parsed stay in the file and cause one warning per file.
    pub(super) fn records(self) -> impl Iterator<Item = Record> {
        self.0.into_iter().flat_map(|(path, file)| {
            let lines = BufReader::new(file).split(b'\n').map_while(Result::ok).filter(|line| !line.is_empty());
            let mut warned = false;
            lines.filter_map(move |line| {
                let record = serde_json::from_slice(&line);
                if let Err(error) = &record
                    && !std::mem::replace(&mut warned, true)
                {
                    tracing::warn!(path = %path.display(), %error, "the event history has lines that cannot be parsed");
                }
                record.ok()
            })
        })
    }
}

fn before(path: &Path) -> PathBuf {
    path.with_added_extension("before")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(index: u64) -> Record {
        Record { index, event: EventMessage { kind: "node".to_owned(), ..EventMessage::default() } }
    }

    fn indices(archive: &Archive) -> Vec<u64> {
        archive.past().unwrap().records().map(|record| record.index).collect()
    }

    #[test]
    fn the_latest_are_kept_and_found_again() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("node");
        let mut archive = Archive::open(&path, 1000).unwrap();
        for index in 0..100 {
            archive.append(&[record(index)]).unwrap();
        }
        let kept = indices(&archive);
        assert!(kept.len() > 5 && kept.len() < 40 && kept.is_sorted() && kept.last() == Some(&99), "{kept:?}");

        archive.file.write_all(b"{\"index\":100,\"ev").unwrap();
        drop(archive);
        let mut archive = Archive::open(&path, 1000).unwrap();
        archive.append(&[record(101)]).unwrap();
        assert_eq!(indices(&archive).iter().rev().take(2).collect::<Vec<_>>(), [&101, &99]);
    }
}
