//! Reads and edits the files in a stack's plain local volume, for a client that keeps a project's files there.
//!
//! Services control the volume's content, and may change it at any time. [`tree`] therefore has the kernel resolve every
//! path without symlinks, and opens only regular files and directories. [`plan`] checks a request's edits without changing
//! anything, [`staging`] receives the new files, and [`edit`] puts them in place.
//!
//! A *plain* volume has neither a plugin nor driver options. Owners are given as the IDs on disk. A container sees the
//! same IDs even under `--userns-remap`, because its mount of a plain volume is ID-mapped.

mod edit;
mod error;
mod plan;
mod record;
mod staging;
mod state;
mod tree;

use std::collections::BTreeMap;
use std::os::fd::OwnedFd;

use shoal_proto::model::{RecordedVolume, STACK_LABEL, Timestamp};

use super::{Volume, VolumeError, Volumes};
pub(super) use edit::EditTurns;
pub use error::FilesError;
pub use state::{Depth, FileEdit, FileKind, FileState};
use tree::Tree;

/// The files of one volume. All methods block.
#[derive(Debug)]
pub struct VolumeFiles {
    volumes: Volumes,
    volume: Volume,
    tree: Tree,
}

impl Volumes {
    /// Opens the files of one of a stack's volumes. `recorded` is what the managers know of it.
    ///
    /// # Errors
    /// Fails if the volume is missing, is not the stack's, is not a plain local one, or does not have the recorded data.
    pub fn open_files(&self, name: &str, stack: &str, recorded: RecordedVolume) -> Result<VolumeFiles, FilesError> {
        let volume = match self.inspect(name) {
            Err(VolumeError::NotFound(_)) => return Err(self.explain_absence(name, recorded)),
            found => found?,
        };
        if volume.labels.get(STACK_LABEL).is_none_or(|owner| owner != stack) {
            return Err(FilesError::OtherStack {
                name: name.to_owned(),
                stack: stack.to_owned(),
            });
        }
        if !volume.options.is_empty() {
            return Err(FilesError::NotPlain(name.to_owned()));
        }
        let tree = Tree::open(&volume.mountpoint)?;
        if let Some(fault) = recorded.fault(self.identify(name)?)
            && !self.was_removed(recorded)
        {
            return Err(FilesError::Fault {
                name: name.to_owned(),
                fault,
            });
        }
        Ok(VolumeFiles {
            volumes: self.clone(),
            volume,
            tree,
        })
    }

    /// Returns the error for a volume that does not exist locally.
    ///
    /// A client takes a missing volume for one that has yet to be filled, so lost data must not look the same.
    fn explain_absence(&self, name: &str, recorded: RecordedVolume) -> FilesError {
        // A plugin has a volume of this name.
        if matches!(self.shared.records.get(name), Ok(Some(_))) {
            return FilesError::NotPlain(name.to_owned());
        }
        match recorded.fault(None) {
            Some(fault) if !self.was_removed(recorded) => FilesError::Fault {
                name: name.to_owned(),
                fault,
            },
            Some(_) | None => VolumeError::NotFound(name.to_owned()).into(),
        }
    }

    /// Returns whether the recorded data was removed on purpose, which the managers have yet to learn.
    fn was_removed(&self, recorded: RecordedVolume) -> bool {
        recorded
            .identity
            .is_some_and(|identity| self.shared.report.borrow().removed.contains(&identity))
    }
}

impl VolumeFiles {
    /// Returns when the volume was created.
    #[must_use]
    pub fn created_at(&self) -> Timestamp {
        self.volume.created_at
    }

    /// Returns when a restore or a failover last replaced the volume's data, if one has.
    #[must_use]
    pub fn recovered_at(&self) -> Option<Timestamp> {
        self.volume.recovered_at
    }

    /// Describes those of the paths that exist.
    ///
    /// # Errors
    /// Fails if a path is invalid, or if there are too many files or they take too long to read.
    pub fn describe(&self, paths: &[String], depth: Depth) -> Result<BTreeMap<String, FileState>, FilesError> {
        for path in paths {
            state::check_path(path)?;
        }
        self.tree.describe_all(paths, depth)
    }

    /// Returns an `O_PATH` descriptor of the directory that contains a path, and the path's name there. For the
    /// volume's root, the result is the root itself and the name `.`.
    ///
    /// # Errors
    /// Fails if the path is invalid or does not exist.
    pub fn locate<'a>(&self, path: &'a str) -> Result<(OwnedFd, &'a str), FilesError> {
        state::check_path(path)?;
        if self.tree.find(path)?.is_none() {
            return Err(FilesError::NoSuchPath(path.to_owned()));
        }
        self.tree
            .parent(path)
            .map_err(|error| FilesError::file("open", path, error))
    }
}

#[cfg(test)]
mod tests;
