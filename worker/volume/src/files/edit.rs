//! Applies a request's edits to the files of a volume. Paths are relative to the volume, and `""` is its root.
//!
//! Everything that can fail for lack of space, or because of what the volume holds, comes before the first change. The
//! changes are made under the store's lock of names. A move takes that lock to block the volume's use, and a restore
//! to replace the volume, so each of those either sees all of the edits or makes the request fail.

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::MetadataExt;
use std::sync::{Condvar, Mutex, PoisonError};

use rustix::fs::{AtFlags, FallocateFlags, OFlags, RenameFlags};
use rustix::io::Errno;

use super::VolumeFiles;
use super::error::FilesError;
use super::plan::{Action, Plan, Step};
use super::staging::{Staging, set_modified, set_owner_and_mode};
use super::state::{FileEdit, FileState, split};
use super::tree::Tree;
use crate::limits::{EDIT_TURN_TIMEOUT, FILES_MAX, SEPARATE_SYNCS_MAX};

/// Lets one request at a time edit each volume.
#[derive(Debug, Default)]
pub(crate) struct EditTurns {
    /// The names of the volumes that are being edited.
    edited: Mutex<BTreeSet<String>>,
    finished: Condvar,
}

/// The right to edit one volume, until it is dropped.
pub(super) struct Turn<'a> {
    turns: &'a EditTurns,
    volume: &'a str,
}

impl EditTurns {
    pub(super) fn wait<'a>(&'a self, volume: &'a str) -> Result<Turn<'a>, FilesError> {
        let edited = self.edited.lock().unwrap_or_else(PoisonError::into_inner);
        let waited = self
            .finished
            .wait_timeout_while(edited, EDIT_TURN_TIMEOUT, |edited| edited.contains(volume));
        let (mut edited, _) = waited.unwrap_or_else(PoisonError::into_inner);
        // After a timeout, the volume is still in the set.
        let is_free = edited.insert(volume.to_owned());
        if !is_free {
            return Err(FilesError::Busy(volume.to_owned()));
        }
        Ok(Turn { turns: self, volume })
    }
}

impl Drop for Turn<'_> {
    fn drop(&mut self) {
        self.turns
            .edited
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .remove(self.volume);
        self.turns.finished.notify_all();
    }
}

impl VolumeFiles {
    /// Applies the edits in order, durably. `contents` holds the new files, in the same order and without separators.
    ///
    /// # Errors
    /// Fails if an edit is invalid or does not find what it expects, the disk is full, or the volume is being moved. Only
    /// [`FilesError::Partial`] means that anything has changed.
    pub fn edit(&self, edits: &[FileEdit], contents: &mut dyn Read) -> Result<(), FilesError> {
        if edits.len() > FILES_MAX {
            return Err(FilesError::TooManyFiles);
        }
        for edit in edits {
            edit.check()?;
        }
        let _turn = self.volumes.shared.edit_turns.wait(&self.volume.name)?;
        self.check_current()?;
        let staging = Staging::create(&self.tree, &self.volume.mountpoint, self.volumes.temporary_path())?;
        staging.receive(edits, contents)?;
        let plan = Plan::new(&self.tree, edits)?;
        for number in plan.parents.clone() {
            staging.add_parent(number)?;
        }

        let names_guard = self.volumes.lock_names();
        self.check_current()?;
        plan.check_unchanged(&self.tree)?;
        for step in &plan.steps {
            prepare(&self.tree, step)?;
        }
        let applied = plan
            .steps
            .iter()
            .try_for_each(|step| apply(&self.tree, &staging.tree, step));
        drop(names_guard);

        // Sync even after a failure, because the earlier steps have changed the volume.
        let synced = sync(&self.tree, &plan.steps);
        applied
            .and(synced)
            .and_then(|()| self.remember_record(edits))
            .map_err(|error| FilesError::Partial(Box::new(error)))
    }

    /// Fails if a move has locked the volume, or the open directory is no longer the volume's.
    pub(super) fn check_current(&self) -> Result<(), FilesError> {
        let name = &self.volume.name;
        // Checking as if the volume did not exist yet makes every lock of a move refuse the edit.
        let exists = false;
        self.volumes.shared.locks.check_use(name, exists)?;
        let open = rustix::fs::fstat(&self.tree).map_err(|error| FilesError::file("read", "", error))?;
        let at_mountpoint = self.volume.mountpoint.metadata();
        let is_same = at_mountpoint
            .is_ok_and(|at_mountpoint| at_mountpoint.dev() == open.st_dev && at_mountpoint.ino() == open.st_ino);
        if is_same {
            Ok(())
        } else {
            Err(FilesError::Replaced(name.clone()))
        }
    }
}

/// For a step that overwrites a file, checks that the file can be opened for writing, which fails if it is a running
/// program. Also allocates the space by which the file grows.
fn prepare(volume: &Tree, step: &Step<'_>) -> Result<(), FilesError> {
    let Action::Overwrite { new, .. } = step.action else {
        return Ok(());
    };
    let file = open_file(volume, step.path, OFlags::WRONLY)?;
    if new.size == 0 {
        return Ok(());
    }
    match rustix::fs::fallocate(&file, FallocateFlags::KEEP_SIZE, 0, new.size) {
        Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
        Err(error) => Err(FilesError::file("write", step.path, error)),
    }
}

fn apply(volume: &Tree, staging: &Tree, step: &Step<'_>) -> Result<(), FilesError> {
    let path = step.path;
    let failed = |error: io::Error| FilesError::file("write", path, error);
    let (parent, name) = volume.parent(path).map_err(|error| failed(error.into()))?;
    let outcome = match step.action {
        Action::Create { staged } => rename_to_free_name(staging, &staged.to_string(), &parent, name),
        Action::Replace { staged } => rustix::fs::renameat(staging, staged.to_string(), &parent, name),
        Action::Unlink => rustix::fs::unlinkat(&parent, name, AtFlags::empty()),
        Action::RemoveDirectory => rustix::fs::unlinkat(&parent, name, AtFlags::REMOVEDIR),
        Action::Overwrite { staged, new } => {
            let source = open_file(staging, &staged.to_string(), OFlags::RDONLY)?;
            let target = open_file(volume, path, OFlags::WRONLY)?;
            return overwrite(&target, &source, new).map_err(failed);
        }
        Action::SetAttributes { new } => {
            let directory = volume.open_directory(path).map_err(|error| failed(error.into()))?;
            return set_owner_and_mode(&directory, new).map_err(failed);
        }
    };
    match outcome {
        Ok(()) => Ok(()),
        Err(Errno::EXIST | Errno::NOTEMPTY | Errno::ISDIR | Errno::NOENT) => Err(FilesError::Changed(path.to_owned())),
        Err(error) => Err(failed(error.into())),
    }
}

/// Renames a staged entry, and fails if a service has just created something at the destination. A file system without
/// `RENAME_NOREPLACE` gets a plain rename.
fn rename_to_free_name(from: impl AsFd, staged: &str, to: impl AsFd, name: &str) -> Result<(), Errno> {
    match rustix::fs::renameat_with(&from, staged, &to, name, RenameFlags::NOREPLACE) {
        Err(Errno::INVAL) => rustix::fs::renameat(&from, staged, &to, name),
        outcome => outcome,
    }
}

/// Copies `source` over `target`, and sets the attributes. It truncates last, so that the file is never empty and keeps
/// the space that was allocated for it.
fn overwrite(mut target: &File, source: &File, new: &FileState) -> io::Result<()> {
    io::copy(&mut source.take(new.size), &mut target)?;
    target.set_len(new.size)?;
    set_owner_and_mode(target, new)?;
    set_modified(target, new)
}

fn open_file(tree: &Tree, path: &str, access: OFlags) -> Result<File, FilesError> {
    let entry = tree.find(path)?.ok_or_else(|| FilesError::Changed(path.to_owned()))?;
    entry
        .open_file(access)
        .map_err(|error| FilesError::file("open", path, error))
}

/// Syncs what the steps have changed, apart from the staged entries, which are on disk already.
fn sync(volume: &Tree, steps: &[Step<'_>]) -> Result<(), FilesError> {
    let mut directories = BTreeSet::new();
    let mut files = Vec::new();
    for step in steps {
        match step.action {
            Action::Overwrite { .. } => files.push(step.path),
            Action::SetAttributes { .. } => {
                directories.insert(step.path);
            }
            Action::Create { .. } | Action::Replace { .. } | Action::Unlink | Action::RemoveDirectory => {
                let (parent, _) = split(step.path);
                directories.insert(parent);
            }
        }
    }
    if directories.len() + files.len() > SEPARATE_SYNCS_MAX {
        return rustix::fs::syncfs(volume).map_err(|error| FilesError::file("sync", "", error));
    }
    for path in files {
        // A later step, or a service, may have removed it.
        let Some(entry) = volume.find(path)?.filter(|entry| entry.metadata.is_file()) else {
            continue;
        };
        let synced = entry.open_file(OFlags::RDONLY).and_then(|file| file.sync_all());
        synced.map_err(|error| FilesError::file("sync", path, error))?;
    }
    for path in directories {
        match volume.open_directory(path).and_then(rustix::fs::fsync) {
            Ok(()) | Err(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => {}
            Err(error) => return Err(FilesError::file("sync", path, error)),
        }
    }
    Ok(())
}
