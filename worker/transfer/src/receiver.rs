//! Receives a directory tree: applies a sender's messages to a directory that nothing else uses. The tree arrives in
//! *passes*, each with the changes since the previous one. The *final* pass ends with a fingerprint to verify the copy.

use std::ffi::{OsStr, OsString};
use std::fs::{DirBuilder, File};
use std::io::{self, BufReader, BufWriter, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, FallocateFlags, FileType, Mode, OFlags, Timespec, Timestamps};

use shoal_fs::descriptor_path;

use crate::error::AtPath;
use crate::limits::{BUFFER_BYTES, FILE_SYNCS_MAX};
use crate::listing::Entry;
use crate::root::Root;
use crate::space::Margin;
use crate::wire::{self, Attributes, Kind, Message};
use crate::{Pass, Progress, Summary, TransferError, blocks, listing};

/// Receives one tree from one [`Sender`](crate::Sender).
#[derive(Debug)]
pub struct Receiver {
    root: Root,
    /// The file that the last `Open` selected.
    open: Option<(PathBuf, File)>,
    /// The entries that have changed since the last sync. The list stops at one more than `FILE_SYNCS_MAX`, because the
    /// whole file system is synced then.
    unsynced: Vec<PathBuf>,
    /// The number of entries that the sender announced for the current pass.
    entries: usize,
    /// Keeps some disk space free, if set.
    margin: Option<Margin>,
}

impl Receiver {
    /// Creates the directory `root`, replacing any that exists. The tree can contain devices and set-user-ID files, so
    /// the parent directory must be closed to other users.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn create(root: PathBuf) -> io::Result<Self> {
        shoal_fs::remove_tree(&root)?;
        Self::resume(&root)
    }

    /// Like [`Self::create`], but keeps an existing tree. A new sender then needs [`Self::send_index`].
    pub fn resume(root: &Path) -> io::Result<Self> {
        DirBuilder::new().recursive(true).mode(0o700).create(root)?;
        Ok(Self {
            root: Root::open(root)?,
            open: None,
            unsynced: Vec::new(),
            entries: 0,
            margin: None,
        })
    }

    /// Like [`Self::resume`], but fails before it fills the disk.
    pub fn with_margin(root: PathBuf) -> io::Result<Self> {
        let receiver = Self::resume(&root)?;
        Ok(Self {
            margin: Some(Margin::new(root)),
            ..receiver
        })
    }

    /// Reads the whole tree, and describes it for [`Sender::read_index`](crate::Sender::read_index).
    pub fn send_index(&self, stream: &mut impl Write) -> Result<(), TransferError> {
        let mut output = BufWriter::with_capacity(BUFFER_BYTES, stream);
        let listing = listing::list(&self.root, Pass::Final, 0)?;
        let block_size = blocks::block_size(listing::size(&listing).bytes);
        Message::Index { block_size }.write(&mut output)?;
        let mut data = Vec::new();
        for Entry { path, kind, size, .. } in listing {
            Message::Create {
                path: wire::path_bytes(&path),
                kind,
            }
            .write(&mut output)?;
            if size == 0 {
                continue;
            }
            let file = self.root.file(&path, OFlags::RDONLY | OFlags::NOATIME).at(&path)?;
            for block in blocks::split(&file, size, block_size).at(&path)? {
                block.read(&file, &mut data).at(&path)?;
                Message::Data {
                    offset: block.offset,
                    length: block.length.into(),
                    hash: wire::hash(&data),
                }
                .write(&mut output)?;
            }
        }
        Message::End { fingerprint: None }.write(&mut output)?;
        output.flush().map_err(TransferError::Connection)
    }

    /// Receives one pass, and returns once it is on disk.
    ///
    /// # Errors
    /// Fails if the tree cannot be written, the stream fails, or a final pass leaves the trees different.
    pub fn receive(&mut self, stream: &mut (impl Read + Write), progress: &Progress) -> Result<Summary, TransferError> {
        // The sender waits for the reply after a pass, so this buffer cannot read bytes of the next pass and lose them.
        let mut input = BufReader::with_capacity(BUFFER_BYTES, &mut *stream);
        // A mismatch is not returned at once, because the sender must be told of it. It leaves `received` as `None`.
        let received = match wire::read_pass(&mut input, progress, |message, data| self.apply(message, data)) {
            Err(TransferError::Mismatch) => None,
            result => Some(result?),
        };
        self.sync_all()?;
        let mut reply = Vec::new();
        let is_identical = received.is_some();
        Message::Synced { is_identical }.write(&mut reply)?;
        stream
            .write_all(&reply)
            .and_then(|()| stream.flush())
            .map_err(TransferError::Connection)?;
        progress.end();
        received.ok_or(TransferError::Mismatch)
    }

    /// Applies one message of a pass. `data` is the payload of a `Data` message.
    pub(crate) fn apply(&mut self, message: Message, data: &[u8]) -> Result<(), TransferError> {
        if let Some(margin) = &mut self.margin {
            margin.before_write(data)?;
        }
        match (message, &self.open) {
            (Message::Begin { entries, .. }, _) => self.entries = entries as usize,
            (Message::Remove { path }, _) => with_path(path, |path| self.remove(path))?,
            (Message::Create { path, kind }, _) => with_path(path, |path| self.replace_entry(path, kind))?,
            // A pass sets the attributes of everything that it has changed, so these messages name all entries to sync.
            (Message::SetAttributes { path, attributes }, _) => with_path(path, |path| {
                if self.unsynced.len() <= FILE_SYNCS_MAX {
                    self.unsynced.push(path.to_owned());
                }
                self.set_attributes(path, &attributes)
            })?,
            (Message::Open { path, size }, _) => self.open = Some(with_path(path, |path| self.open(path, size))?),
            (Message::Hole { offset, length }, Some((path, file))) => {
                fs::fallocate(
                    file,
                    FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE,
                    offset,
                    length,
                )
                .at(path)?;
            }
            (Message::Data { offset, .. }, Some((path, file))) => file.write_all_at(data, offset).at(path)?,
            (Message::End { fingerprint }, _) => {
                self.open = None;
                if let Some(expected) = fingerprint {
                    let received = listing::list(&self.root, Pass::Final, self.entries)?;
                    if listing::fingerprint(&received) != expected {
                        return Err(TransferError::Mismatch);
                    }
                }
            }
            (Message::Hole { .. } | Message::Data { .. } | Message::Index { .. } | Message::Synced { .. }, _) => {
                return Err(TransferError::Protocol("unexpected message"));
            }
        }
        Ok(())
    }

    /// Makes the open file share the data of `original`. Returns false if the file system cannot do that.
    pub(crate) fn share_data(&self, original: &File) -> bool {
        self.open
            .as_ref()
            .is_some_and(|(_, file)| blocks::clone_file(file, original).is_ok())
    }

    /// Writes the changes since the last call to disk.
    pub(crate) fn sync_changes(&mut self) -> io::Result<()> {
        self.root
            .sync_entries(std::mem::take(&mut self.unsynced).iter().map(PathBuf::as_path))
    }

    pub(crate) fn sync_all(&self) -> Result<(), TransferError> {
        self.root.sync().at(Path::new(""))
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.root.parent(path)?;
        shoal_fs::remove_tree(&descriptor_path(&parent).join(name))
    }

    /// Creates an entry, and first removes whatever is in its way.
    fn replace_entry(&self, path: &Path, kind: Kind) -> io::Result<()> {
        match self.create_entry(path, kind.clone()) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                self.remove(path)?;
                self.create_entry(path, kind)
            }
            created => created,
        }
    }

    fn create_entry(&self, path: &Path, kind: Kind) -> io::Result<()> {
        let (parent, name) = self.root.parent(path)?;
        let private = Mode::RUSR | Mode::WUSR;
        match kind {
            Kind::Directory => fs::mkdirat(parent, name, Mode::RWXU)?,
            Kind::File => fs::mknodat(parent, name, FileType::RegularFile, private, 0)?,
            Kind::Symlink { target } => fs::symlinkat(target, parent, name)?,
            Kind::HardLink { target } => {
                let (target_parent, target_name) = self.root.parent(Path::new(OsStr::from_bytes(&target)))?;
                fs::linkat(target_parent, target_name, parent, name, AtFlags::empty())?;
            }
            Kind::Special { file_type, device } => {
                fs::mknodat(parent, name, FileType::from_raw_mode(file_type), private, device)?;
            }
        }
        Ok(())
    }

    fn open(&self, path: &Path, size: u64) -> io::Result<(PathBuf, File)> {
        let file = self.root.file(path, OFlags::WRONLY)?;
        file.set_len(size)?;
        Ok((path.to_owned(), file))
    }

    /// Sets an entry's owner, mode, extended attributes and times. The owner comes first, because changing it clears
    /// the set-user-ID bit and file capabilities.
    fn set_attributes(&self, path: &Path, attributes: &Attributes) -> io::Result<()> {
        let handle = self.root.resolve(path, OFlags::PATH)?;
        // This link leads to the entry itself, even if that is a symlink.
        let entry = descriptor_path(&handle);
        std::os::unix::fs::chown(&entry, Some(attributes.uid), Some(attributes.gid))?;
        // Remove all existing extended attributes, because even a new file may have inherited an ACL from its
        // directory.
        for name in listing::extended_names(xattr::list_deref(&entry))? {
            xattr::remove_deref(&entry, name)?;
        }
        if FileType::from_raw_mode(fs::fstat(&handle)?.st_mode) != FileType::Symlink {
            fs::chmod(&entry, Mode::from_raw_mode(attributes.mode))?;
        }
        for (name, value) in &attributes.extended {
            xattr::set_deref(&entry, OsStr::from_bytes(name), value)?;
        }
        let time = |(tv_sec, tv_nsec)| Timespec { tv_sec, tv_nsec };
        let times = Timestamps {
            last_access: time(attributes.accessed),
            last_modification: time(attributes.modified),
        };
        Ok(fs::utimensat(fs::CWD, &entry, &times, AtFlags::empty())?)
    }
}

/// Runs `work` on a path from a message, and adds the path to its error.
fn with_path<T>(path: Vec<u8>, work: impl FnOnce(&Path) -> io::Result<T>) -> Result<T, TransferError> {
    let path = PathBuf::from(OsString::from_vec(path));
    work(&path).at(&path)
}
