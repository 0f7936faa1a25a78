//! Syncs a project's local files with the volume that replaces their bind mounts, by a three-way comparison of:
//!
//! - the *checkout*: the project's directory on this machine;
//! - the *copy*: the volume in the swarm, to which services may write;
//! - the *record*: a [`SentRecord`] in that volume. For each file, it has the version that was last *sent*, and an
//!   *own* version for each checkout that has fetched the file.
//!
//! A checkout's *base* for a file is its own version if it has one, and otherwise the sent one. A file is *edited* if
//! the checkout differs from the base, and *changed by a service* if the copy does. An edit is applied only to a file
//! that no service has changed.
//!
//! Invariant: apart from [`Comparison::replace`], nothing here overwrites or deletes what a service has created or
//! changed, unless this checkout has fetched it and then edited it.
//!
//! In these modules, `path` is a path in the volume, and `found` is its present state in the copy.

mod attributes;
mod changes;
mod conflicts;
mod fetch;
mod identities;
mod inference;
mod parts;
mod recovery;
mod replace;
mod restores;
mod send;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use shoal_api::types::{FileEdit, FileKind, FileState};
use shoal_syntax::project_files::SENT_RECORD_PATH;

use crate::directory::Directory;
use crate::limits::FILES_NAMED_MAX;
use crate::sent_record::{SentRecord, Version};
use crate::transfers::CopyUpdate;

use self::changes::Change;
pub use self::fetch::Fetch;
pub use self::inference::infer_record;
pub use self::parts::parts_of;

// Bits of a file's mode.
const PERMISSION_BITS: u32 = 0o7777;
const OWNER_EXECUTES: u32 = 0o100;
const ALL_EXECUTE: u32 = 0o111;

/// A file, directory or symlink of the checkout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalFile {
    pub state: FileState,
    /// See [`Version::stamp`]. It is empty if a further edit might leave the stamp unchanged, and the file must then be
    /// read.
    pub stamp: String,
    /// When it last changed in any way, in nanoseconds since 1970. No program can set this time.
    pub changed_at: i128,
}

/// The checkout's files by their paths in the volume, so a directory comes before its entries.
pub type LocalFiles = BTreeMap<String, LocalFile>;
/// The copy's files by their paths in the volume.
pub type RemoteFiles = BTreeMap<String, FileState>;

/// What to do to the copy on one node.
#[derive(Debug, Default)]
pub struct Outcome {
    /// The edits, in the order in which they must be applied.
    pub edits: Vec<FileEdit>,
    /// The record after the edits.
    pub record: SentRecord,
    /// The files that this checkout lacks, and that are not deleted because it may never have had them, or because they
    /// have a service's data.
    pub kept: Vec<String>,
    /// The files that this checkout has in an earlier version, which another checkout or a service has since
    /// replaced in the copy.
    pub overridden: Vec<String>,
}

/// One checkout, and the record of one node's copy.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    pub directory: &'a Directory,
    /// The volume, and those of its paths that are compared.
    pub update: &'a CopyUpdate,
    pub record: &'a SentRecord,
    /// All files of the checkout at and below the update's paths.
    pub local: &'a LocalFiles,
}

impl<'a> Comparison<'a> {
    /// Returns the paths that the checkout has edited, added or deleted.
    #[must_use]
    pub fn edited_paths(&self) -> Vec<&'a String> {
        self.known_paths()
            .into_iter()
            .filter(|path| matches!(self.change(path), Change::Edited(_) | Change::Deleted))
            .collect()
    }

    /// Returns a path of the volume as a Compose file would write it.
    #[must_use]
    pub fn display(&self, path: &str) -> PathBuf {
        self.directory.relative(&self.update.volume.local_path(path))
    }

    /// Like [`Self::display`], but quoted if a shell would not read it as one literal word.
    #[must_use]
    pub fn argument(&self, path: &str) -> String {
        let text = self.display(path).display().to_string();
        let is_plain = |character: char| character.is_alphanumeric() || "./_-".contains(character);
        if text.chars().all(is_plain) {
            return text;
        }
        format!("'{}'", text.replace('\'', r"'\''"))
    }

    /// Lists some of the paths for a message.
    #[must_use]
    pub fn list(&self, paths: &[impl AsRef<str>]) -> String {
        let named = paths
            .iter()
            .take(FILES_NAMED_MAX)
            .map(|path| self.display(path.as_ref()).display().to_string());
        let mut list = named.collect::<Vec<_>>().join(", ");
        if paths.len() > FILES_NAMED_MAX {
            list += &format!(" and {} more", paths.len() - FILES_NAMED_MAX);
        }
        list
    }

    /// Returns the paths that the checkout or the record has.
    fn known_paths(&self) -> BTreeSet<&'a String> {
        self.local
            .keys()
            .chain(self.record.files.keys())
            .filter(|path| self.covers(path))
            .collect()
    }

    /// Returns whether the comparison includes the path: it is at or below one of the update's, and can be edited.
    fn covers(&self, path: &str) -> bool {
        let local = self.update.volume.local_path(path);
        let is_mounted = self.mounted_ancestors(&local).next().is_some();
        let lives_elsewhere = self.update.left_out.iter().any(|left_out| local.starts_with(left_out));
        let is_volume_root = path.is_empty();
        is_mounted && !lives_elsewhere && !is_volume_root && path != SENT_RECORD_PATH
    }

    /// Returns the update's paths that are at or above a local path, the innermost first.
    fn mounted_ancestors<'p>(&self, local: &'p Path) -> impl Iterator<Item = &'p Path> {
        local
            .ancestors()
            .filter(|parent| self.update.paths.contains_key(*parent))
    }

    /// Returns the innermost of the update's paths that is at or above `path`, as a path in the volume.
    fn mount_of(&self, path: &str) -> String {
        let local = self.update.volume.local_path(path);
        let innermost = self.mounted_ancestors(&local).next().unwrap_or(&local);
        self.update.volume.key(innermost)
    }

    /// Returns whether the path is itself one of the update's paths, and not merely below one.
    #[must_use]
    pub fn is_named(&self, path: &str) -> bool {
        self.update.paths.contains_key(&self.update.volume.local_path(path))
    }

    /// Returns whether this checkout has fetched or restored the path.
    fn has_own_version(&self, path: &str) -> bool {
        self.record
            .files
            .get(path)
            .is_some_and(|record| record.own.contains_key(&self.update.checkout))
    }

    fn sent(&self, path: &str) -> Option<&'a Version> {
        self.record.files.get(path)?.sent.as_ref()
    }

    /// Returns the version that this checkout's file is derived from: its own if it has fetched the file, and otherwise
    /// the sent one. Returns `None` if there is no such version, or if the checkout has fetched the file's deletion.
    fn base(&self, path: &str) -> Option<&'a Version> {
        match self.record.files.get(path)?.own.get(&self.update.checkout) {
            Some(own) => own.as_ref(),
            None => self.sent(path),
        }
    }

    /// Returns the state with the owner that the file has in the copy, or had there when it was fetched.
    ///
    /// A service often takes over its files when it starts, and must still be able to write to them after an edit.
    fn with_owner(&self, path: &str, state: &FileState, found: Option<&FileState>) -> FileState {
        let fetched = self
            .record
            .files
            .get(path)
            .and_then(|record| record.own_versions().next());
        let fetched = fetched.map(|version| &version.state);
        let owner_source = found.or(fetched).unwrap_or(state);
        let FileState { uid, gid, .. } = *owner_source;
        FileState {
            uid,
            gid,
            ..state.clone()
        }
    }

    /// Returns the edit that turns `found` into `new`. A file that is itself mounted is written in place, because its
    /// mount would not show a new inode.
    fn edit(&self, path: &str, found: Option<&FileState>, new: FileState) -> FileEdit {
        let is_file = |state: &FileState| state.kind == FileKind::File;
        let local = self.update.volume.local_path(path);
        let is_mounted = self.update.paths.contains_key(&local) || self.record.paths.contains_key(path);
        let in_place = is_mounted && is_file(&new) && found.is_some_and(is_file);
        FileEdit {
            path: path.to_owned(),
            old: found.cloned(),
            new: Some(new),
            in_place,
        }
    }

    /// Returns the version that records a local file as this checkout's.
    fn version(&self, file: &LocalFile) -> Version {
        Version {
            state: file.state.clone(),
            checkout: self.update.checkout.clone(),
            stamp: file.stamp.clone(),
            is_superseded: false,
            is_independent: false,
        }
    }

    /// Returns this checkout's version of a file, with the owner that it has in the copy.
    fn own_version(&self, path: &str, file: &LocalFile, in_copy: &FileState) -> Version {
        // A fetch or a replacement of the whole directory makes a changed file a part of its data again.
        let stays_independent = self
            .base(path)
            .is_some_and(|base| base.is_independent && base.state.has_same_content(&file.state));
        Version {
            is_independent: self.is_named(path) || stays_independent,
            state: FileState {
                uid: in_copy.uid,
                gid: in_copy.gid,
                ..file.state.clone()
            },
            ..self.version(file)
        }
    }
}

impl Outcome {
    fn starting_from(record: &SentRecord) -> Self {
        Self {
            record: record.clone(),
            ..Self::default()
        }
    }

    /// Puts the deletions first, and those of a directory's entries before its own.
    fn in_order(mut self) -> Self {
        let (mut deletions, mut others): (Vec<_>, Vec<_>) = self.edits.into_iter().partition(|edit| edit.new.is_none());
        // The deletions were added in the order of their paths, which has a directory before its entries.
        deletions.reverse();
        others.sort_by(|left, right| left.path.cmp(&right.path));
        deletions.append(&mut others);
        self.edits = deletions;
        self
    }
}
