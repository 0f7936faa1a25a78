//! Copies a tree as it is at one instant, with as little work as possible while its writer is frozen.
//!
//! First, *live passes* send the tree while the writer still runs. During the freeze, the files that have changed since
//! are cloned (reflinked). If the file system cannot clone, their changed blocks are written to a spool file. Either is
//! sent after the thaw, so a freeze never waits for the network.

use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use rustix::fs::{OFlags, ioctl_ficlone};

use crate::blocks::clone_file;
use crate::error::AtPath;
use crate::limits::BUFFER_BYTES;
use crate::root::Root;
use crate::sender::{Reading, Scan, open_entry};
use crate::space::SpoolFile;
use crate::{Pass, Progress, Receiver, Sender, Sink, Size, TransferError, check_space, measure, wire};

const SPOOL: &str = "spool";

/// Sends successive snapshots of one tree to one destination. Each consists of one or more calls of `live_pass`, then
/// `flush`, `capture` and `finish`.
#[derive(Debug)]
pub struct Snapshotter {
    root: PathBuf,
    sender: Sender,
    /// For the clones or the spool file. It must be closed to other users.
    scratch: PathBuf,
    can_clone: bool,
    /// The listing to which the clones belong.
    cloned: Option<Scan>,
}

impl Snapshotter {
    pub fn new(root: PathBuf, scratch: PathBuf) -> io::Result<Self> {
        fs::create_dir_all(&scratch)?;
        let can_clone = can_clone(&root, &scratch)?;
        Ok(Self {
            sender: Sender::new(root.clone()),
            root,
            scratch,
            can_clone,
            cloned: None,
        })
    }

    /// Returns the space that a copy of the tree would take on the scratch directory's file system. Clones take none
    /// for their data.
    pub fn local_size(&self) -> io::Result<Size> {
        let size = measure(&self.root)?;
        Ok(if self.can_clone {
            Size { bytes: 0, ..size }
        } else {
            size
        })
    }

    /// See [`Sender::read_index`].
    pub fn read_index(&mut self, stream: &mut impl Read) -> Result<(), TransferError> {
        self.sender.read_index(stream)
    }

    /// Sends the changes so far, while the writer is still running.
    pub fn live_pass(&mut self, sink: &mut Sink<'_>, progress: &Progress) -> Result<(), TransferError> {
        let reading = if self.can_clone {
            Reading::Settled
        } else {
            Reading::Live
        };
        self.sender
            .write_pass(self.sender.scan(Pass::Live)?, reading, sink, progress)?;
        progress.end();
        Ok(())
    }

    /// Writes out the dirty pages of the files to clone, which the kernel would otherwise do during the freeze.
    pub fn flush(&self) -> Result<(), TransferError> {
        fs::create_dir_all(&self.scratch)?;
        if self.can_clone {
            let Scan { root, listing, .. } = self.sender.scan(Pass::Live)?;
            // The second round writes what was dirtied during the first.
            for _ in 0..2 {
                root.sync_entries(self.sender.outdated(&listing).map(|(_, entry)| &*entry.path))?;
            }
        }
        Ok(())
    }

    /// Saves what has changed since the last live pass. The writer must be frozen.
    pub fn capture(&mut self, progress: &Progress) -> Result<(), TransferError> {
        let scan = self.sender.scan(Pass::Final)?;
        let saved_files: Vec<_> = self
            .sender
            .outdated(&scan.listing)
            .map(|(_, entry)| (entry.path.clone(), entry.changed, entry.size))
            .collect();

        // If cloning fails, this snapshot and all later ones use the spool file.
        if self.can_clone {
            self.can_clone = self.clone_files(&scan).is_ok();
        }
        if self.can_clone {
            self.cloned = Some(scan);
        } else {
            let mut spool = SpoolFile::create(self.scratch.join(SPOOL))?;
            self.sender
                .write_pass(scan, Reading::Stopped, &mut Sink::Spool(&mut spool), progress)?;
            spool.flush()?;
        }
        // A process of the host is not frozen, so check that the files have not changed while they were saved.
        let root = Root::open(&self.root).at(&self.root)?;
        for (path, changed, size) in saved_files {
            let status = root
                .resolve(&path, OFlags::PATH)
                .and_then(|file| File::from(file).metadata())
                .at(&path)?;
            if (status.ctime(), status.ctime_nsec()) != changed || status.size() != size {
                return Err(io::Error::other(
                    "it changed during the freeze: check that only containers write to it",
                ))
                .at(&path);
            }
        }
        Ok(())
    }

    /// Clones each outdated file into the scratch directory, under its index in the listing.
    fn clone_files(&self, scan: &Scan) -> io::Result<()> {
        for (index, entry) in self.sender.outdated(&scan.listing) {
            clone_file(
                &File::create(self.scratch.join(index.to_string()))?,
                &open_entry(&scan.root, entry)?,
            )?;
        }
        Ok(())
    }

    /// Sends what was captured as the final pass.
    pub fn finish(&mut self, sink: &mut Sink<'_>, progress: &Progress) -> Result<(), TransferError> {
        if let Some(scan) = self.cloned.take() {
            self.sender
                .write_pass(scan, Reading::Clones(&self.scratch), sink, progress)?;
        } else {
            let mut spool = BufReader::with_capacity(BUFFER_BYTES, File::open(self.scratch.join(SPOOL))?);
            wire::read_pass(&mut spool, &Progress::default(), |message, data| {
                sink.write(message, data)
            })?;
        }
        progress.end();
        Ok(shoal_fs::remove_tree(&self.scratch)?)
    }
}

/// Replaces `to` with a synced copy of a tree that nothing writes to.
pub fn copy_tree(from: &Path, to: &Path, progress: &Progress) -> Result<(), TransferError> {
    shoal_fs::remove_tree(to)?;
    let mut receiver = Receiver::with_margin(to.to_owned())?;
    if !can_clone(from, to)? {
        check_space(to, measure(from)?)?;
    }
    let mut sender = Sender::new(from.to_owned());
    sender.write_pass(
        sender.scan(Pass::Final)?,
        Reading::Stopped,
        &mut Sink::Local(&mut receiver),
        progress,
    )?;
    receiver.sync_all()
}

/// Returns whether the files in one directory can be cloned into another.
fn can_clone(from: &Path, into: &Path) -> io::Result<bool> {
    let original = into.join("original");
    let clone = into.join("clone");
    fs::write(&original, "probe")?;
    let is_cloned = ioctl_ficlone(File::create(&clone)?, File::open(&original)?).is_ok();
    fs::remove_file(&original)?;
    fs::remove_file(&clone)?;
    Ok(is_cloned && from.metadata()?.dev() == into.metadata()?.dev())
}
