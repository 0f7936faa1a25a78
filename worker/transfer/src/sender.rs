//! The sending side: compares the tree with what earlier passes sent, and sends the difference.
//!
//! A file is read again if its change time (ctime) differs. A write through a memory mapping updates that time only
//! if the page was clean, so a live pass syncs the file system after it has listed the tree and before it reads files.

use std::collections::{BTreeSet, HashMap};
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
use crate::listing::{self, Entry, Listing};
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
    /// The receiver's data, for each regular file in `sent`.
    contents: HashMap<PathBuf, Content>,
}

#[derive(Debug, Default)]
struct Content {
    blocks: Vec<Block>,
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
        Self { root, block_size: None, sent: Listing::new(), contents: HashMap::new() }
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
        let listing = listing::list(&root, pass)?;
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
        let outdated = listing.iter().filter(|(path, entry)| self.needs_data(path, entry));
        let bytes = outdated.map(|(_, entry)| entry.allocated.min(entry.size)).sum();
        progress.begin(bytes);
        output.write(&Message::Begin { pass, bytes, entries: size.entries })?;
        self.send_changes(&mut output, &listing)?;
        output.write(&Message::End { fingerprint: (pass == Pass::Final).then(|| listing::fingerprint(&listing)) })?;
        output.stream.flush().map_err(TransferError::Connection)?;
        let summary = output.summary;
        drop(output);
        self.sent = listing;
        match Message::read(stream)? {
            Message::Synced { is_identical: true } => progress.end(),
            Message::Synced { is_identical: false } => return Err(TransferError::Mismatch),
            _ => return Err(TransferError::Protocol("expected the confirmation of a pass")),
        }
        Ok(summary)
    }

    fn send_changes(&mut self, output: &mut Output<'_, impl Write>, listing: &Listing) -> Result<(), TransferError> {
        // Adding or removing a name changes its directory's modification time, which must then be set again.
        let mut touched = BTreeSet::new();
        for (path, old) in self.sent.iter().rev() {
            if !listing.get(path).is_some_and(|new| is_same_object(old, new)) {
                output.write(&Message::Remove { path: bytes(path) })?;
                self.contents.remove(path);
                touched.extend(path.parent().map(Path::to_owned));
            }
        }
        for (path, entry) in listing {
            output.progress.check()?;
            let old = self.sent.get(path).filter(|old| is_same_object(old, entry));
            if old.is_none_or(|old| old.attributes != entry.attributes) {
                touched.insert(path.clone());
            }
            if let (None, Some(parent)) = (old, path.parent()) {
                output.write(&Message::Create { path: bytes(path), kind: entry.kind.clone() })?;
                touched.insert(parent.to_owned());
            }
            if self.needs_data(path, entry) {
                let before = self.contents.remove(path).unwrap_or_default();
                self.contents.insert(path.clone(), output.send_file(path, entry, &before.blocks)?);
                touched.insert(path.clone());
            }
        }
        for (path, entry) in touched.iter().filter_map(|path| listing.get_key_value(path)) {
            if !matches!(entry.kind, Kind::HardLink { .. }) {
                output.write(&Message::SetAttributes { path: bytes(path), attributes: entry.attributes.clone() })?;
            }
        }
        Ok(())
    }

    fn needs_data(&self, path: &Path, entry: &Entry) -> bool {
        let is_unchanged =
            |old: &Entry| is_same_object(old, entry) && (old.changed, old.size) == (entry.changed, entry.size);
        let is_settled = self.contents.get(path).is_some_and(|content| content.is_settled);
        entry.kind == Kind::File && !(is_settled && self.sent.get(path).is_some_and(is_unchanged))
    }
}

impl<W: Write> Output<'_, W> {
    fn write(&mut self, message: &Message) -> Result<(), TransferError> {
        message.write(&mut self.stream)
    }

    /// Sends the blocks of a file that differ from `before`, and returns what the receiver then has.
    fn send_file(&mut self, path: &Path, entry: &Entry, before: &[Block]) -> Result<Content, TransferError> {
        let file = match self.open(path, entry) {
            // The file was probably removed or replaced. A lasting error will fail the final pass.
            Err(_) if self.summary.pass == Pass::Live => {
                return Ok(Content { blocks: before.to_vec(), is_settled: false });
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
        Ok(Content { blocks, is_settled: entry.changed.0 < self.settled_before })
    }

    fn open(&self, path: &Path, entry: &Entry) -> io::Result<File> {
        let file = self.root.file(path, OFlags::RDONLY | OFlags::NOATIME)?;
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
