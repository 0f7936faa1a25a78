//! The sending side: compares the tree with what earlier passes sent, and sends the difference.
//!
//! A file is read again if its change time (ctime) differs. A write through a memory mapping updates that time only
//! if the page was clean, so a live pass syncs the file system after it has listed the tree and before it reads files.

use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{SystemTime, UNIX_EPOCH};

use rustix::fs::OFlags;

use crate::blocks::{self, Block};
use crate::error::AtPath;
use crate::limits::{BUFFER_BYTES, TIMESTAMP_MARGIN};
use crate::listing::{self, Entry, Listing, position};
use crate::root::Root;
use crate::wire::{Kind, Message, hash};
use crate::{Pass, Progress, Summary, TransferError};

/// Sends one tree to one [`Receiver`](crate::Receiver).
#[derive(Debug)]
pub struct Sender {
    root: PathBuf,
    /// Chosen by the first pass.
    block_size: Option<u64>,
    /// The receiver's entries.
    sent: Listing,
    /// The receiver's data, for each entry of `sent`.
    contents: Vec<Content>,
}

#[derive(Debug, Default)]
struct Content {
    blocks: Box<[Block]>,
    /// If the file's change time is still the one in the listing, so is its data.
    is_settled: bool,
}

/// The state of one pass.
struct Output<'a, W: Write> {
    stream: BufWriter<W>,
    root: Root,
    progress: &'a Progress,
    summary: Summary,
    block_size: u64,
    /// Files that changed before this time, in seconds, get a different change time at their next write.
    settled_before: i64,
}

impl Sender {
    #[must_use]
    pub fn new(root: PathBuf) -> Self {
        Self { root, block_size: None, sent: Listing::new(), contents: Vec::new() }
    }

    /// Runs one pass, and returns once the receiver has it on disk.
    ///
    /// # Errors
    /// Fails if the tree cannot be read, the stream fails, or a final pass leaves the trees different.
    pub fn send(
        &mut self,
        stream: &mut (impl Read + Write),
        pass: Pass,
        progress: &Progress,
    ) -> Result<Summary, TransferError> {
        let top = Path::new("");
        let root = Root::open(&self.root).at(&self.root)?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        // On a tmpfs, writes through a memory mapping leave no trace in the file's times.
        let is_in_memory = root.is_in_memory().at(top)?;
        let settled_before =
            if is_in_memory { i64::MIN } else { now.saturating_sub(TIMESTAMP_MARGIN).as_secs() as i64 };
        let listing = listing::list(&root, pass, self.sent.len())?;
        if pass == Pass::Live {
            root.sync().at(top)?;
        }
        let size = listing::size(&listing);
        let mut output = Output {
            stream: BufWriter::with_capacity(BUFFER_BYTES, &mut *stream),
            root,
            progress,
            summary: Summary { pass, entries: size.entries, bytes_sent: 0 },
            block_size: *self.block_size.get_or_insert_with(|| blocks::block_size(size.bytes)),
            settled_before: if pass == Pass::Live { settled_before } else { i64::MIN },
        };
        let outdated = listing.iter().filter(|entry| self.needs_data(entry, self.find_sent(entry)));
        let bytes = outdated.map(|entry| entry.allocated.min(entry.size)).sum();
        progress.begin(bytes);
        output.write(&Message::Begin { pass, bytes, entries: size.entries })?;
        self.send_changes(&mut output, listing)?;
        let fingerprint = (pass == Pass::Final).then(|| listing::fingerprint(&self.sent));
        output.write(&Message::End { fingerprint })?;
        output.stream.flush().map_err(TransferError::Connection)?;
        let summary = output.summary;
        drop(output);
        match Message::read(stream)? {
            Message::Synced { is_identical: true } => progress.end(),
            Message::Synced { is_identical: false } => return Err(TransferError::Mismatch),
            _ => return Err(TransferError::Protocol("expected the confirmation of a pass")),
        }
        Ok(summary)
    }

    /// Sends the difference between `sent` and `listing`, which then takes its place.
    fn send_changes(&mut self, output: &mut Output<'_, impl Write>, listing: Listing) -> Result<(), TransferError> {
        // The entries whose attributes must be set. Adding or removing a name changes its directory's modification time.
        let mut touched = vec![false; listing.len()];
        let parent_of = |entry: &Entry| position(&listing, entry.path.parent()?);
        for old in self.sent.iter().rev() {
            if !position(&listing, &old.path).is_some_and(|new| is_same_object(old, &listing[new])) {
                output.write(&Message::Remove { path: bytes(&old.path) })?;
                if let Some(parent) = parent_of(old) {
                    touched[parent] = true;
                }
            }
        }
        let mut contents = Vec::with_capacity(listing.len());
        for (index, entry) in listing.iter().enumerate() {
            output.progress.check()?;
            let old = self.find_sent(entry);
            let needs_data = self.needs_data(entry, old);
            touched[index] |= needs_data || old.is_none_or(|old| self.sent[old].attributes != entry.attributes);
            if old.is_none()
                && let Some(parent) = parent_of(entry)
            {
                output.write(&Message::Create { path: bytes(&entry.path), kind: entry.kind.clone() })?;
                touched[parent] = true;
            }
            let before = old.map(|old| std::mem::take(&mut self.contents[old])).unwrap_or_default();
            contents.push(if needs_data { output.send_file(entry, &before.blocks)? } else { before });
        }
        for (entry, is_touched) in listing.iter().zip(touched) {
            if is_touched && !matches!(entry.kind, Kind::HardLink { .. }) {
                let attributes = entry.attributes.clone();
                output.write(&Message::SetAttributes { path: bytes(&entry.path), attributes })?;
            }
        }
        self.sent = listing;
        self.contents = contents;
        Ok(())
    }

    /// Returns the index of the receiver's entry, if it has one that can be updated in place.
    fn find_sent(&self, entry: &Entry) -> Option<usize> {
        position(&self.sent, &entry.path).filter(|old| is_same_object(&self.sent[*old], entry))
    }

    /// `old` is the result of [`Self::find_sent`].
    fn needs_data(&self, entry: &Entry, old: Option<usize>) -> bool {
        let is_unchanged = |old: usize| {
            let sent = &self.sent[old];
            self.contents[old].is_settled && sent.changed == entry.changed && sent.size == entry.size
        };
        entry.kind == Kind::File && !old.is_some_and(is_unchanged)
    }
}

impl<W: Write> Output<'_, W> {
    fn write(&mut self, message: &Message) -> Result<(), TransferError> {
        message.write(&mut self.stream)
    }

    /// Sends the blocks of a file that differ from `before`, and returns what the receiver then has.
    fn send_file(&mut self, entry: &Entry, before: &[Block]) -> Result<Content, TransferError> {
        let path = &*entry.path;
        let file = match self.open(entry) {
            // The file was probably removed or replaced. A lasting error will fail the final pass.
            Err(_) if self.summary.pass == Pass::Live => {
                return Ok(Content { blocks: before.into(), is_settled: false });
            }
            result => result.at(path)?,
        };
        let mut blocks = blocks::split(&file, entry.size, self.block_size).at(path)?;
        blocks::mark_unchanged(&file, &mut blocks, before).at(path)?;
        self.write(&Message::Open { path: bytes(path), size: entry.size })?;
        for hole in blocks::new_holes(&blocks, entry.size, before) {
            self.write(&Message::Hole { offset: hole.start, length: hole.end - hole.start })?;
        }
        let mut data = Vec::new();
        for block in blocks.iter_mut().filter(|block| block.hash.is_none()) {
            self.progress.check()?;
            block.read(&file, &mut data).at(path)?;
            let (length, hash) = (u64::from(block.length), *block.hash.insert(hash(&data)));
            self.write(&Message::Data { offset: block.offset, length, hash })?;
            self.stream.write_all(&data).map_err(TransferError::Connection)?;
            self.summary.bytes_sent += length;
            self.progress.add_sent(length);
        }
        Ok(Content { blocks: blocks.into(), is_settled: entry.changed.0 < self.settled_before })
    }

    fn open(&self, entry: &Entry) -> io::Result<File> {
        let file = self.root.file(&entry.path, OFlags::RDONLY | OFlags::NOATIME)?;
        let status = file.metadata()?;
        if (status.dev(), status.ino()) != entry.inode {
            return Err(io::Error::other("the file was replaced during the copy"));
        }
        Ok(file)
    }
}

/// Returns whether the receiver's entry can be updated in place.
fn is_same_object(old: &Entry, new: &Entry) -> bool {
    old.kind == new.kind && (old.inode == new.inode || old.kind == Kind::Directory)
}

fn bytes(path: &Path) -> Vec<u8> {
    path.as_os_str().as_bytes().to_vec()
}
