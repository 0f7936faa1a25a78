//! Opens the current and the rotated files of a log, and watches them for changes.

use std::io::{self, SeekFrom};
use std::os::fd::OwnedFd;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::inotify;
use shoal_proto::model::LOG_FILES_MAX;
use shoal_runtime::spec::LogSpec;
use tokio::fs::File;
use tokio::io::unix::AsyncFd;
use tokio::io::{AsyncReadExt, AsyncSeekExt};

use super::join::TailSearch;
use super::line::{Entry, LogRecord};
use crate::limits::{LOG_CHUNK_BYTES, LOG_LINE_BYTES_MAX, LOG_POLL};

/// An open log file. The inode identifies it, because rotation changes its name.
#[derive(Debug)]
pub(super) struct LogFile {
    pub(super) file: File,
    pub(super) inode: u64,
}

impl LogFile {
    pub(super) async fn open(path: &Path) -> io::Result<Option<Self>> {
        match File::open(path).await {
            Ok(file) => {
                let inode = file.metadata().await?.ino();
                Ok(Some(Self { file, inode }))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns whether lines are missing between this file and `next`. At a rotation, the keeper gives the old file an
    /// end attribute that equals the start attribute of the new one. If `next` lacks that value, the real successor has
    /// been deleted.
    pub(super) fn has_gap_before(&self, next: Option<&Self>) -> bool {
        let end = self.attribute(LogSpec::END_ATTRIBUTE);
        end.is_some() && end != next.and_then(|next| next.attribute(LogSpec::START_ATTRIBUTE))
    }

    fn attribute(&self, name: &str) -> Option<[u8; 8]> {
        let mut value = [0; 8];
        rustix::fs::fgetxattr(&self.file, name, &mut value).ok()?;
        Some(value)
    }
}

/// Returns the bytes in the current and the rotated files of a log. It blocks.
#[must_use]
pub fn log_size(path: &Path) -> u64 {
    (0..LOG_FILES_MAX)
        .map_while(|number| numbered(path, number).metadata().ok())
        .map(|file| file.len())
        .sum()
}

/// Opens all files of a log, oldest first. A file that a concurrent rotation shows twice is opened once.
pub(super) async fn open_all(path: &Path) -> io::Result<Vec<LogFile>> {
    let mut files: Vec<LogFile> = Vec::new();
    // Start with the current file, so that a concurrent rotation can repeat a file but never hide one.
    let mut was_missing = false;
    for number in 0..LOG_FILES_MAX {
        let file = LogFile::open(&numbered(path, number)).await?;
        let is_missing = file.is_none();
        match file {
            Some(file) if files.iter().any(|known| known.inode == file.inode) => {}
            Some(file) => files.push(file),
            None if was_missing => break,
            // One name may be missing during a rotation, so only two missing names in a row end the search.
            None => {}
        }
        was_missing = is_missing;
    }
    files.reverse();
    Ok(files)
}

/// Opens the files that are newer than the one with this inode, oldest first.
pub(super) async fn opened_after(path: &Path, inode: u64) -> io::Result<Vec<LogFile>> {
    match tokio::fs::metadata(path).await {
        Ok(current) if current.ino() == inode => return Ok(Vec::new()),
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut files = open_all(path).await?;
    // If rotation has deleted that file, all remaining files are newer.
    let later = files
        .iter()
        .position(|file| file.inode == inode)
        .map_or(0, |index| index + 1);
    Ok(files.split_off(later))
}

/// Drops and seeks files, so that reading begins at the first entry of the last `lines` lines.
///
/// The entries of stdout and stderr are interleaved, so some earlier lines may also end after that entry. Returns their
/// number: the reader must discard that many lines.
pub(super) async fn seek_to_tail(files: &mut Vec<LogFile>, lines: u64) -> io::Result<u64> {
    let mut search = TailSearch::new(lines);
    // Where reading must begin: the index of a file, and an offset in it.
    let mut start = None;
    for (index, LogFile { file, .. }) in files.iter_mut().enumerate().rev() {
        let mut entries = Backwards {
            position: file.seek(SeekFrom::End(0)).await?,
            buffer: Vec::new(),
        };
        start.get_or_insert((index, entries.position));
        while !search.is_done()
            && let Some((offset, entry)) = entries.previous(file).await?
        {
            let is_in_tail = search.visit(&entry);
            if is_in_tail {
                start = Some((index, offset));
            }
        }
        file.rewind().await?;
        if search.is_done() {
            break;
        }
    }
    if let Some((index, offset)) = start {
        files.drain(..index);
        files[0].file.seek(SeekFrom::Start(offset)).await?;
    }
    Ok(search.skip)
}

/// Passes a log's entries to `visit`, last first, until it returns false. It does not join the parts of a long line.
pub async fn read_log_backwards(path: &Path, visit: &mut (dyn FnMut(LogRecord) -> bool + Send)) -> io::Result<()> {
    for LogFile { mut file, .. } in open_all(path).await?.into_iter().rev() {
        let mut entries = Backwards {
            position: file.seek(SeekFrom::End(0)).await?,
            buffer: Vec::new(),
        };
        while let Some((_, entry)) = entries.previous(&mut file).await? {
            let Some(entry) = Entry::parse(&entry) else { continue };
            let wants_more = visit(entry.record);
            if !wants_more {
                return Ok(());
            }
        }
    }
    Ok(())
}

/// Reads a file's entries, last first.
struct Backwards {
    /// The offset of `buffer` in the file.
    position: u64,
    buffer: Vec<u8>,
}

impl Backwards {
    /// Returns an entry with its offset, or `None` at the start of the file.
    async fn previous(&mut self, file: &mut File) -> io::Result<Option<(u64, Vec<u8>)>> {
        loop {
            // The final newline ends the last entry. Every other newline precedes one.
            let newline = self
                .buffer
                .split_last()
                .and_then(|(_, rest)| rest.iter().rposition(|byte| *byte == b'\n'));
            if newline.is_some() || self.position == 0 {
                let start = newline.map_or(0, |at| at + 1);
                let entry = self.buffer.split_off(start);
                return Ok((!entry.is_empty()).then_some((self.position + start as u64, entry)));
            }
            // The keeper writes no entry this long, so it need not be kept whole.
            self.buffer.truncate(LOG_LINE_BYTES_MAX);
            let length = usize::try_from(self.position)
                .unwrap_or(LOG_CHUNK_BYTES)
                .min(LOG_CHUNK_BYTES);
            self.position -= length as u64;
            let mut chunk = vec![0; length];
            file.seek(SeekFrom::Start(self.position)).await?;
            file.read_exact(&mut chunk).await?;
            chunk.append(&mut self.buffer);
            self.buffer = chunk;
        }
    }
}

/// Returns the path of a log's file after `number` rotations. Number 0 is the current file.
#[must_use]
pub fn numbered(path: &Path, number: u32) -> PathBuf {
    if number == 0 {
        return path.to_owned();
    }
    let mut name = path.as_os_str().to_owned();
    name.push(format!(".{number}"));
    PathBuf::from(name)
}

/// Watches the log's directory for changes.
#[derive(Debug)]
pub(super) struct Changes {
    /// `None` if no inotify instance was available; the directory is then polled.
    watch: Option<AsyncFd<OwnedFd>>,
}

impl Changes {
    pub(super) fn of(path: &Path) -> io::Result<Self> {
        let watch = match inotify::init(inotify::CreateFlags::CLOEXEC | inotify::CreateFlags::NONBLOCK) {
            Err(rustix::io::Errno::MFILE) => return Ok(Self { watch: None }),
            watch => watch?,
        };
        let dir = path.parent().unwrap_or(Path::new("/"));
        let kinds = inotify::WatchFlags::MODIFY | inotify::WatchFlags::CREATE | inotify::WatchFlags::MOVED_TO;
        inotify::add_watch(&watch, dir, kinds)?;
        #[expect(
            deprecated,
            reason = "the replacement is unsafe because of borrowed descriptors, which an `OwnedFd` is not"
        )]
        let watch = AsyncFd::new(watch)?;
        Ok(Self { watch: Some(watch) })
    }

    /// Waits until something has changed since the previous call.
    pub(super) async fn next(&mut self) -> io::Result<()> {
        let Some(watch) = &self.watch else {
            tokio::time::sleep(LOG_POLL).await;
            return Ok(());
        };
        let mut ready = watch.readable().await?;
        let mut buffer = [0; 4096];
        // The events are only drained, because the reader checks the files itself.
        loop {
            match ready.try_io(|watch| Ok(rustix::io::read(watch.get_ref(), &mut buffer)?)) {
                Ok(outcome) => {
                    outcome?;
                }
                Err(_would_block) => return Ok(()),
            }
        }
    }
}
