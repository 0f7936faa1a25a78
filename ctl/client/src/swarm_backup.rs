//! Saves a backup of the swarm's state in a file, or writes it to a stream.

use std::fs::{self, File, OpenOptions};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use shoal_api::types::BackupRequest;
use shoal_console::error::Error;
use shoal_console::human::size;
use shoal_console::streams::{note, print_bytes, print_line};
use shoal_fs::{AtomicFile, Durability};

use crate::Client;
use crate::stream::next_chunk;

/// Writes a backup, which an empty passphrase leaves unencrypted.
pub async fn save_backup(client: &Client, path: PathBuf, passphrase: String) -> Result<(), Error> {
    let request = BackupRequest {
        unencrypted: passphrase.is_empty(),
        passphrase,
    };
    let response = client
        .post("/shoal/swarm/backup", BACKUP)
        .json(&request)
        .response()
        .await?;
    let mut body = response.into_body();
    let mut output = Output::open(path)?;
    let mut progress = Progress::new();
    while let Some(chunk) = next_chunk(&mut body, BACKUP).await? {
        output.write(&chunk)?;
        progress.add(chunk.len());
    }
    output.finish(&progress.size())?;
    if request.unencrypted {
        note("WARNING: the backup contains the swarm's keys, tokens and secrets unencrypted: protect it accordingly");
    }
    Ok(())
}

/// The destination of a backup.
enum Output {
    /// A regular file, which is written under a temporary name and renamed when complete.
    File {
        file: AtomicFile,
        path: PathBuf,
    },
    /// A pipe or a device, which is written in place.
    Stream {
        file: File,
        path: PathBuf,
    },
    Stdout,
}

impl Output {
    fn open(path: PathBuf) -> Result<Self, Error> {
        if path == Path::new("-") {
            return Ok(Self::Stdout);
        }
        let opened = if fs::metadata(&path).is_ok_and(|found| !found.is_file()) {
            OpenOptions::new().write(true).open(&path).map(|file| Self::Stream {
                file,
                path: path.clone(),
            })
        } else {
            // Preserve a symlink by replacing its target.
            let path = symlink_target(&path).unwrap_or_else(|| path.clone());
            AtomicFile::create(&partial_path(&path), &path, 0o600).map(|file| Self::File { file, path })
        };
        opened.map_err(|source| Error::WriteFile { path, source })
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), Error> {
        let (written, path) = match self {
            Self::File { file, path } => (file.write_all(bytes), path),
            Self::Stream { file, path } => (file.write_all(bytes), path),
            Self::Stdout => return print_bytes(bytes),
        };
        written.map_err(|source| Error::WriteFile {
            path: path.clone(),
            source,
        })
    }

    /// Finishes the output and reports its location and size. For a stream, the report goes to standard error.
    fn finish(self, size: &str) -> Result<(), Error> {
        let Self::File { file, path } = self else {
            note(size);
            return Ok(());
        };
        match file.commit(Durability::ContentSynced) {
            Ok(()) => print_line(&format!("{}: {size}", path.display())),
            Err(source) => Err(Error::WriteFile { path, source }),
        }
    }
}

/// Resolves symlinks, including one whose target does not exist yet.
fn symlink_target(path: &Path) -> Option<PathBuf> {
    if let Ok(resolved) = fs::canonicalize(path) {
        return Some(resolved);
    }
    let target = fs::read_link(path).ok()?;
    let directory = path.with_file_name("");
    Some(directory.join(target))
}

fn partial_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".part");
    name.into()
}

/// Reports progress once per second, starting after the first second.
struct Progress {
    bytes: u64,
    last_report: Instant,
}

impl Progress {
    fn new() -> Self {
        Self {
            bytes: 0,
            last_report: Instant::now(),
        }
    }

    fn add(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        if self.last_report.elapsed() >= Duration::from_secs(1) {
            self.last_report = Instant::now();
            note(&format!("{} ...", self.size()));
        }
    }

    fn size(&self) -> String {
        size(i64::try_from(self.bytes).unwrap_or(i64::MAX), 3)
    }
}

const BACKUP: &str = "back up the swarm";

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;

    #[test]
    fn symlinks_and_devices_are_preserved() {
        let directory = tempfile::tempdir().unwrap();
        let [file, to_file, to_device] = ["file", "link", "null"].map(|name| directory.path().join(name));
        fs::write(&file, "old").unwrap();
        for (target, link) in [(file.as_path(), &to_file), (Path::new("/dev/null"), &to_device)] {
            symlink(target, link).unwrap();
            let mut output = Output::open(link.clone()).unwrap();
            assert_eq!(matches!(output, Output::Stream { .. }), *link == to_device);
            output.write(b"new").unwrap();
            output.finish("3B").unwrap();
            assert!(link.is_symlink());
        }
        assert_eq!(fs::read(&file).unwrap(), b"new");
    }
}
