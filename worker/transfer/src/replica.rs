//! Maintains a copy of several directory trees that changes only from one complete snapshot to the next.
//!
//! A snapshot arrives in *rounds*. A round has one *pass* for every tree, with that tree's changes.
//!
//! `data/TREE` holds the trees, and `manifest.json` marks them as complete. The first snapshot is written there
//! directly, because there is no complete copy to protect yet. A later one is written to `journal.new/ROUND/TREE`, and
//! committed by renaming `journal.new` to `journal`. Each pass is then applied, synced and deleted in turn, so that
//! after a crash at most one is applied twice.

use std::ffi::OsStr;
use std::fs::{self, File};
use std::io::{self, BufReader, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use shoal_fs::state_file::{self, Durability};
use shoal_fs::{remove_tree, sync_directory, sync_parent};

use crate::error::AtPath;
use crate::limits::{BUFFER_BYTES, LIVE_PASSES_MAX};
use crate::listing::was_replaced;
use crate::space::SpoolFile;
use crate::{Pass, Progress, Receiver, Sink, Size, Summary, TransferError, check_space, measure, wire};

const DATA: &str = "data";
const MANIFEST: &str = "manifest.json";
const JOURNAL: &str = "journal";
const UNCOMMITTED: &str = "journal.new";

/// The directory of a copy. The caller keeps others from using it, and validates the trees' names.
#[derive(Debug)]
pub struct Replica {
    directory: PathBuf,
}

impl Replica {
    pub const MANIFEST: &str = MANIFEST;
    pub const DATA: &str = DATA;

    /// Creates the directory, or completes what a crash has interrupted in it.
    pub fn open(directory: PathBuf) -> Result<Self, TransferError> {
        fs::create_dir_all(directory.join(DATA))?;
        remove_tree(&directory.join(UNCOMMITTED))?;
        let replica = Self { directory };
        replica.apply_journal()?;
        Ok(replica)
    }

    #[must_use]
    pub fn tree(&self, name: &str) -> PathBuf {
        self.directory.join(DATA).join(name)
    }

    /// Returns the caller's description of the snapshot, or `None` if the first one is incomplete.
    pub fn manifest(&self) -> io::Result<Option<Vec<u8>>> {
        match fs::read(self.directory.join(MANIFEST)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => read.map(Some),
        }
    }

    /// Marks the trees as complete.
    pub fn set_manifest(&self, manifest: &[u8]) -> io::Result<()> {
        // `state_file::replace` would wait for the lock that the caller may hold on the directory.
        shoal_fs::write_atomic(
            &self.directory.join("manifest.new"),
            &self.directory.join(MANIFEST),
            manifest,
            0o600,
            Durability::Synced,
        )
    }

    /// Returns how much the copy must grow to reach this size.
    pub fn growth(&self, size: Size) -> io::Result<Size> {
        let current = measure(&self.directory.join(DATA))?;
        Ok(Size {
            bytes: size.bytes.saturating_sub(current.bytes),
            entries: size.entries.saturating_sub(current.entries),
        })
    }

    /// Receives a snapshot: rounds of one pass for each tree, of which the last is final. Returns once it is applied and
    /// on disk.
    pub fn receive(
        &self,
        stream: &mut impl Read,
        trees: &[String],
        manifest: &[u8],
        growth: Size,
    ) -> Result<(), TransferError> {
        let mut input = BufReader::with_capacity(BUFFER_BYTES, stream);
        if self.manifest()?.is_some() {
            // Check the space before the commit, because a committed journal must be applied to its end.
            let written = self
                .write_journal(&mut input, trees, manifest)
                .and_then(|()| Ok(check_space(&self.directory, growth)?));
            if written.is_err() {
                remove_tree(&self.directory.join(UNCOMMITTED))?;
                return written;
            }
            self.commit()?;
            self.apply_journal()?;
        } else {
            for_each_pass(trees, |_, tree| {
                apply(&mut input, &mut Receiver::with_margin(self.tree(tree))?)
            })?;
            Receiver::resume(&self.directory)?.sync_all()?;
            self.set_manifest(manifest)?;
        }
        // Remove the trees that the snapshot no longer has.
        for path in children(&self.directory.join(DATA))? {
            if !trees.iter().any(|tree| path.ends_with(tree)) {
                remove_tree(&path)?;
            }
        }
        Ok(())
    }

    /// Writes all passes of a snapshot to the uncommitted journal, durably. The manifest comes last.
    pub(crate) fn write_journal(
        &self,
        input: &mut impl Read,
        trees: &[String],
        manifest: &[u8],
    ) -> Result<(), TransferError> {
        let journal = self.directory.join(UNCOMMITTED);
        for_each_pass(trees, |round, tree| {
            let directory = journal.join(round.to_string());
            fs::create_dir_all(&directory)?;
            let mut spool = SpoolFile::create(directory.join(tree))?;
            let summary = wire::read_pass(input, &Progress::default(), |message, data| {
                if let wire::Message::SetAttributes { path, attributes } = &message {
                    try_attributes(&self.directory.join("probe"), attributes).at(Path::new(OsStr::from_bytes(path)))?;
                }
                Sink::Spool(&mut spool).write(message, data)
            })?;
            spool.flush()?;
            Ok(summary)
        })?;
        // The files are synced only now, because a connection that is not read for a long time is closed.
        for round in children(&journal)? {
            for pass in children(&round)? {
                File::open(pass)?.sync_all()?;
            }
            sync_directory(&round)?;
        }
        Ok(state_file::replace(
            &journal.join(MANIFEST),
            manifest,
            Durability::Synced,
        )?)
    }

    pub(crate) fn commit(&self) -> io::Result<()> {
        fs::rename(self.directory.join(UNCOMMITTED), self.directory.join(JOURNAL))?;
        sync_directory(&self.directory)
    }

    /// Applies the committed journal, if there is one, and deletes it. Moving its manifest into place is the last
    /// change, so a journal without a manifest has already been applied.
    fn apply_journal(&self) -> Result<(), TransferError> {
        let journal = self.directory.join(JOURNAL);
        if !journal.join(MANIFEST).try_exists()? {
            return Ok(remove_tree(&journal)?);
        }
        for round in children(&journal)?.iter().filter(|path| !path.ends_with(MANIFEST)) {
            for pass in children(round)? {
                let tree_name = pass.file_name().unwrap_or_default();
                let mut receiver = Receiver::resume(&self.directory.join(DATA).join(tree_name))?;
                let file = File::open(&pass)?;
                let applied = apply(&mut BufReader::with_capacity(BUFFER_BYTES, file), &mut receiver);
                if applied.as_ref().is_err_and(is_foreign_change) {
                    // Something else has changed the copy. It is incomplete until the next snapshot has repaired it.
                    remove_tree(&self.directory.join(MANIFEST))?;
                    shoal_fs::remove_directory(&journal)?;
                }
                applied?;
                receiver.sync_changes()?;
                sync_directory(&self.directory.join(DATA))?;
                fs::remove_file(&pass)?;
                sync_parent(&pass)?;
            }
        }
        fs::rename(journal.join(MANIFEST), self.directory.join(MANIFEST))?;
        sync_directory(&self.directory)?;
        Ok(remove_tree(&journal)?)
    }
}

/// Returns whether a pass failed because the tree was not what the previous pass had left.
fn is_foreign_change(error: &TransferError) -> bool {
    match error {
        TransferError::File { source, .. } => was_replaced(source),
        error => matches!(error, TransferError::Mismatch),
    }
}

/// Fails if this file system cannot store the extended attributes, by setting them on the temporary directory `probe`.
/// Such a failure must be found before the journal is committed, because the journal could then never be applied.
fn try_attributes(probe: &Path, attributes: &wire::Attributes) -> io::Result<()> {
    if attributes.extended.is_empty() {
        return Ok(());
    }
    fs::create_dir_all(probe)?;
    let tried = attributes
        .extended
        .iter()
        .try_for_each(|(name, value)| xattr::set(probe, OsStr::from_bytes(name), value));
    fs::remove_dir(probe).and(tried)
}

/// Applies one pass. That may be repeated after an interruption.
pub(crate) fn apply(input: &mut impl Read, receiver: &mut Receiver) -> Result<Summary, TransferError> {
    wire::read_pass(input, &Progress::default(), |message, data| {
        let is_removal = matches!(message, wire::Message::Remove { .. });
        match receiver.apply(message, data) {
            // The entry's directory is gone too, because this pass was interrupted before.
            Err(TransferError::File { source, .. }) if is_removal && was_replaced(&source) => Ok(()),
            applied => applied,
        }
    })
}

/// Calls `read` for each tree in each round, until all passes of a round are final.
fn for_each_pass(
    trees: &[String],
    mut read: impl FnMut(usize, &str) -> Result<Summary, TransferError>,
) -> Result<(), TransferError> {
    for round in 0..=LIVE_PASSES_MAX {
        let mut is_final = true;
        for tree in trees {
            is_final &= read(round, tree)?.pass == Pass::Final;
        }
        if is_final {
            return Ok(());
        }
    }
    Err(TransferError::Protocol("a snapshot has too many passes"))
}

/// Returns a directory's entries, sorted by name.
fn children(directory: &Path) -> io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(directory)?
        .map(|entry| Ok(entry?.path()))
        .collect::<io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}
