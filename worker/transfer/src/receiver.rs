//! The receiving side: applies a sender's messages to a directory that nothing else uses.

use std::ffi::{OsStr, OsString};
use std::fs::{DirBuilder, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::{DirBuilderExt, FileExt};
use std::path::{Path, PathBuf};

use rustix::fs::{self, AtFlags, FallocateFlags, FileType, Mode, OFlags, Timespec, Timestamps};
use rustix::io::Errno;
use shoal_fs::descriptor_path;

use crate::error::AtPath;
use crate::limits::{BLOCK_BYTES_MAX, BUFFER_BYTES};
use crate::root::Root;
use crate::wire::{self, Attributes, Kind, Message};
use crate::{Progress, Summary, TransferError, listing};

/// Receives one tree from one [`Sender`](crate::Sender).
#[derive(Debug)]
pub struct Receiver {
    root: Root,
}

impl Receiver {
    /// Creates the directory `root`, replacing any that exists. The tree can contain devices and set-user-ID files, so
    /// the parent directory must be closed to other users.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn create(root: PathBuf) -> io::Result<Self> {
        shoal_fs::remove_tree(&root)?;
        DirBuilder::new().recursive(true).mode(0o700).create(&root)?;
        Ok(Self { root: Root::open(&root)? })
    }

    /// Receives one pass, and returns once it is on disk.
    ///
    /// # Errors
    /// Fails if the tree cannot be written, the stream fails, or a final pass leaves the trees different.
    pub fn receive(&mut self, stream: &mut (impl Read + Write), progress: &Progress) -> Result<Summary, TransferError> {
        // The sender waits after the end of a pass, so this buffer cannot swallow later bytes.
        let mut input = BufReader::with_capacity(BUFFER_BYTES, &mut *stream);
        let Message::Begin { pass, bytes, entries } = Message::read(&mut input)? else {
            return Err(TransferError::Protocol("expected the start of a pass"));
        };
        progress.begin(bytes);
        let mut summary = Summary { pass, entries, bytes_sent: 0 };
        let (mut open, mut data): (Option<(PathBuf, File)>, _) = (None, Vec::new());
        let fingerprint = loop {
            progress.check()?;
            match (Message::read(&mut input)?, &open) {
                (Message::Remove { path }, _) => with_path(path, |path| self.remove(path))?,
                (Message::Create { path, kind }, _) => with_path(path, |path| self.create_entry(path, kind))?,
                (Message::SetAttributes { path, attributes }, _) => {
                    with_path(path, |path| self.set_attributes(path, &attributes))?;
                }
                (Message::Open { path, size }, _) => open = Some(with_path(path, |path| self.open(path, size))?),
                (Message::Hole { offset, length }, Some((path, file))) => {
                    let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                    fs::fallocate(file, flags, offset, length).at(path)?;
                }
                (Message::Data { offset, length, hash }, Some((path, file))) if length <= BLOCK_BYTES_MAX => {
                    data.resize(length as usize, 0);
                    input.read_exact(&mut data).map_err(TransferError::Connection)?;
                    if wire::hash(&data) != hash {
                        return Err(TransferError::Protocol("a block does not match its hash"));
                    }
                    file.write_all_at(&data, offset).at(path)?;
                    summary.bytes_sent += length;
                    progress.add_sent(length);
                }
                (Message::End { fingerprint }, _) if fingerprint.is_some() == (pass == wire::Pass::Final) => {
                    break fingerprint;
                }
                _ => return Err(TransferError::Protocol("unexpected message")),
            }
        };
        self.root.sync().at(Path::new(""))?;
        let is_identical = match fingerprint {
            Some(expected) => listing::fingerprint(&listing::list(&self.root, pass, entries as usize)?) == expected,
            None => true,
        };
        let mut reply = Vec::new();
        Message::Synced { is_identical }.write(&mut reply)?;
        stream.write_all(&reply).and_then(|()| stream.flush()).map_err(TransferError::Connection)?;
        progress.end();
        if is_identical { Ok(summary) } else { Err(TransferError::Mismatch) }
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        let (parent, name) = self.root.parent(path)?;
        match fs::unlinkat(&parent, name, AtFlags::empty()) {
            Err(Errno::ISDIR) => Ok(fs::unlinkat(&parent, name, AtFlags::REMOVEDIR)?),
            result => Ok(result?),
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

    /// The order matters: changing the owner clears the set-user-ID bit and file capabilities.
    fn set_attributes(&self, path: &Path, attributes: &Attributes) -> io::Result<()> {
        let handle = self.root.resolve(path, OFlags::PATH)?;
        // This link leads to the entry itself, even if that is a symlink.
        let entry = descriptor_path(&handle);
        std::os::unix::fs::chown(&entry, Some(attributes.uid), Some(attributes.gid))?;
        // A new file may have inherited an ACL from its directory.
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
        let times = Timestamps { last_access: time(attributes.accessed), last_modification: time(attributes.modified) };
        Ok(fs::utimensat(fs::CWD, &entry, &times, AtFlags::empty())?)
    }
}

fn with_path<T>(path: Vec<u8>, work: impl FnOnce(&Path) -> io::Result<T>) -> Result<T, TransferError> {
    let path = PathBuf::from(OsString::from_vec(path));
    work(&path).at(&path)
}
