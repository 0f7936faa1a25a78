//! Compares a checkout with the swarm's copy of its paths, and with the record of what was sent last.
//!
//! A file is *edited* if it differs from the record, and *changed by a service* if the copy's does. An edit is applied
//! only to a file that no service has changed. Invariant: apart from [`Comparison::replace`], nothing here overwrites or
//! deletes what a service has created or changed, unless this checkout has fetched it and then edited it.

mod inference;
mod overwrite;
mod recovery;

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use shoal_api::types::{FileEdit, FileKind, FileState};
use shoal_values::refusal::Refusal;

use crate::directory::Directory;
use crate::limits::{FILES_NAMED_MAX, ORIGINS_MAX};
use crate::sent_record::{FileRecord, RECORD_PATH, SentRecord, Version};
use crate::transfers::CopyUpdate;

pub use self::inference::infer_record;
pub use self::overwrite::{Fetch, parts_of};

const OWNER_EXECUTES: u32 = 0o100;
const ALL_EXECUTE: u32 = 0o111;

/// A file, directory or symlink of the checkout.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LocalFile {
    pub state: FileState,
    /// See [`Version::stamp`]. Empty if a further edit might not change it.
    pub stamp: String,
    /// When it last changed in any way, in nanoseconds since 1970. No program can set this time.
    pub changed_at: i128,
}

/// By their paths in the volume, so a directory comes before its entries.
pub type LocalFiles = BTreeMap<String, LocalFile>;
pub type RemoteFiles = BTreeMap<String, FileState>;

/// What to do to the copy on one node.
#[derive(Debug, Default)]
pub struct Outcome {
    /// In the order in which they must be applied.
    pub edits: Vec<FileEdit>,
    /// The record after the edits.
    pub record: SentRecord,
    /// The files that this checkout lacks, and that are not deleted because it may never have had them, or because they
    /// have a service's data.
    pub kept: Vec<String>,
    /// The files that this checkout has in an earlier version, which another has replaced since.
    pub overridden: Vec<String>,
}

/// One checkout, and the record of one node's copy.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    pub directory: &'a Directory,
    pub update: &'a CopyUpdate,
    pub record: &'a SentRecord,
    /// All that is at and below the update's paths.
    pub local: &'a LocalFiles,
}

/// How one path of the checkout differs from the record.
#[derive(Clone, Copy, Debug)]
enum Change<'a> {
    None,
    /// It is new, or has other content or another mode.
    Edited(&'a LocalFile),
    Deleted,
    /// It is missing, but that does not show that the user wants it deleted.
    Missing,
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

    /// Returns the paths whose state in the copy [`Self::send`] needs.
    #[must_use]
    pub fn paths_to_examine(&self) -> Vec<String> {
        let mut paths: BTreeSet<String> = self.edited_paths().into_iter().cloned().collect();
        paths.extend(self.update.paths.keys().map(|path| self.update.volume.key(path)));
        paths.into_iter().collect()
    }

    /// Applies the checkout's edits.
    ///
    /// # Errors
    /// Fails, naming the files, if a service has changed one that the checkout has edited too.
    pub fn send(&self, remote: &RemoteFiles) -> Result<Outcome, Refusal> {
        if self.record.has_forgotten(&self.update.checkout) {
            return Err(Refusal::new(
                "the swarm no longer knows which files this checkout has fetched, so it cannot tell them from edits",
                "run the command in a fresh checkout, or run `shoal compose fetch .` and delete the files that it keeps",
            ));
        }
        let mut outcome = Outcome {
            record: self.record.clone(),
            ..Outcome::default()
        };
        let undone = self.changes_before_recovery(remote);
        let mut conflicts = Vec::new();
        for path in self.known_paths() {
            let found = remote.get(path);
            match self.change(path) {
                Change::None if self.is_overridden(path) => outcome.overridden.push(path.clone()),
                Change::None => self.note_presence(path, &mut outcome.record),
                Change::Missing if self.may_expect_deletion(path) => outcome.kept.push(path.clone()),
                Change::Missing => {}
                change if self.is_conflict(path, change, found, &undone) => conflicts.push(path.clone()),
                Change::Edited(file) => self.apply_edit(path, file, found, &mut outcome),
                Change::Deleted => apply_deletion(path, found, &mut outcome),
            }
        }
        if conflicts.iter().any(|path| undone.contains(path)) {
            return Err(self.conflict_after_recovery(&conflicts));
        }
        if !conflicts.is_empty() {
            return Err(self.conflict(&conflicts));
        }
        self.restore_mounted_paths(remote, &mut outcome);
        self.record_paths(&mut outcome.record);
        self.reconcile(&mut outcome.record);
        outcome.record.drop_empty_files();
        Ok(outcome.in_order())
    }

    /// Returns a path of the volume as a Compose file would write it.
    #[must_use]
    pub fn display(&self, path: &str) -> PathBuf {
        self.directory.relative(&self.update.volume.local_path(path))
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

    /// Returns whether the path is at or below one of the update's.
    fn covers(&self, path: &str) -> bool {
        let local = self.update.volume.local_path(path);
        let is_mounted = local.ancestors().any(|parent| self.update.paths.contains_key(parent));
        let lives_elsewhere = self.update.left_out.iter().any(|other| local.starts_with(other));
        // The root of a volume cannot be edited.
        is_mounted && !lives_elsewhere && !path.is_empty() && path != RECORD_PATH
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

    /// Returns the version that this checkout's file is derived from.
    fn base(&self, path: &str) -> Option<&'a Version> {
        match self.record.files.get(path)?.own.get(&self.update.checkout) {
            Some(own) => own.as_ref(),
            None => self.sent(path),
        }
    }

    fn change(&self, path: &str) -> Change<'a> {
        let has_own_version = self.has_own_version(path);
        let was_sent_from_here = self
            .sent(path)
            .is_some_and(|sent| sent.checkout == self.update.checkout);
        let Some(file) = self.local.get(path) else {
            // A fetched file has a service's data. One of another checkout may be ignored by version control.
            let is_deleted = was_sent_from_here && !has_own_version && self.has_mounted_path_above(path);
            return if is_deleted { Change::Deleted } else { Change::Missing };
        };
        let is_as_base = self.base(path).is_some_and(|base| self.is_same(file, base));
        // A checkout that the record does not know may be a copy of one that has fetched the file.
        let is_known = has_own_version || was_sent_from_here;
        let mut others = self
            .record
            .files
            .get(path)
            .into_iter()
            .flat_map(FileRecord::own_versions);
        let is_copied = !is_known && others.any(|version| self.is_same(file, version));
        if is_as_base || is_copied {
            Change::None
        } else {
            Change::Edited(file)
        }
    }

    /// Someone who removes a whole mounted directory is more likely tidying up than asking to empty the swarm's.
    fn has_mounted_path_above(&self, path: &str) -> bool {
        let local = self.update.volume.local_path(path);
        let mut mounted = local
            .ancestors()
            .filter(|parent| self.update.paths.contains_key(*parent));
        mounted
            .next()
            .is_some_and(|innermost| self.local.contains_key(&self.update.volume.key(innermost)))
    }

    fn is_same(&self, file: &LocalFile, version: &Version) -> bool {
        // Checkouts differ in their umasks, and version control knows only whether a file is executable.
        let compared = if version.checkout == self.update.checkout {
            0o7777
        } else {
            OWNER_EXECUTES
        };
        let has_same_mode = file.state.mode & compared == version.state.mode & compared;
        file.state.has_same_content(&version.state) && (has_same_mode || file.state.kind == FileKind::Symlink)
    }

    /// Records that this checkout has the file as it was sent or fetched, so that its deletion here counts.
    fn note_presence(&self, path: &str, record: &mut SentRecord) {
        let Some((known, file)) = record.files.get_mut(path).zip(self.local.get(path)) else {
            return;
        };
        if let Some(sent) = known.sent.as_mut().filter(|sent| self.is_same(file, sent)) {
            *sent = self.version(file);
            return;
        }
        let is_of_other_checkout = file.state.kind != FileKind::Directory && !self.has_own_version(path);
        if is_of_other_checkout && !known.was_also_in(&self.update.checkout) {
            known.also_in.push(self.update.checkout.clone());
        }
    }

    /// Returns whether the user may expect a missing file to be gone from the copy too.
    fn may_expect_deletion(&self, path: &str) -> bool {
        let Some(known @ FileRecord { sent, own, .. }) = self.record.files.get(path) else {
            return false;
        };
        let checkout = &self.update.checkout;
        let is_file = |version: &Version| *version != Version::unknown() && version.state.kind != FileKind::Directory;
        match own.get(checkout) {
            Some(fetched) => fetched.as_ref().is_some_and(is_file) && self.has_mounted_path_above(path),
            None if known.was_also_in(checkout) => self.has_mounted_path_above(path),
            None => own.is_empty() && sent.as_ref().is_some_and(is_file),
        }
    }

    /// Returns whether a service has changed the path too, and in another way. `undone` has the
    /// [changes before a recovery](Self::changes_before_recovery).
    fn is_conflict(
        &self,
        path: &String,
        change: Change<'_>,
        found: Option<&FileState>,
        undone: &BTreeSet<&String>,
    ) -> bool {
        let is_found = |state: Option<&FileState>| match (found, state) {
            (Some(found), Some(state)) => found.has_same_content(state),
            (None, None) => true,
            (Some(_), None) | (None, Some(_)) => false,
        };
        let wanted = if let Change::Edited(file) = change {
            Some(&file.state)
        } else {
            None
        };
        // Version control has put the earlier file back over a fetched one. That is no request to discard the data.
        let is_reverted = self.has_own_version(path)
            && self
                .sent(path)
                .zip(wanted)
                .is_some_and(|(sent, wanted)| sent.state.has_same_content(wanted))
            && self
                .base(path)
                .zip(wanted)
                .is_none_or(|(base, wanted)| !base.state.has_same_content(wanted));
        let is_changed_there = !is_found(self.base(path).map(|base| &base.state));
        let is_in_doubt = is_reverted || undone.contains(path) || self.is_owned_by_other_checkout(path);
        (is_changed_there || is_in_doubt) && !is_found(wanted)
    }

    /// Returns whether another checkout has sent the file, and the command releases no service that mounts it.
    fn is_owned_by_other_checkout(&self, path: &str) -> bool {
        let local = self.update.volume.local_path(path);
        let mut mounted = local
            .ancestors()
            .filter(|parent| self.update.paths.contains_key(*parent));
        let is_released = mounted.any(|parent| !self.update.unreleased.contains(parent));
        let is_of_other = |sent: &Version| !sent.checkout.is_empty() && sent.checkout != self.update.checkout;
        !is_released && !self.has_own_version(path) && self.sent(path).is_some_and(is_of_other)
    }

    /// Returns whether the file counts as unedited only because it equals a version that has since been replaced.
    fn is_overridden(&self, path: &str) -> bool {
        let Some((file, record)) = self.local.get(path).zip(self.record.files.get(path)) else {
            return false;
        };
        let versions = record.sent.iter().chain(record.own_versions());
        let mut equal = versions
            .filter(|version| version.state.has_same_content(&file.state))
            .peekable();
        equal.peek().is_some() && equal.all(|version| version.is_superseded)
    }

    fn apply_edit(&self, path: &str, file: &LocalFile, found: Option<&FileState>, outcome: &mut Outcome) {
        let mut new = self.with_owner(path, &file.state, found);
        if let Some(found) = found.filter(|found| found.kind == new.kind) {
            new.mode = self.merge_modes(path, file.state.mode, found.mode);
        }
        if found.is_none_or(|found| !found.has_same_content(&new) || found.mode != new.mode) {
            outcome.edits.push(self.edit(path, found, new.clone()));
        }
        let known = outcome.record.files.entry(path.to_owned()).or_default();
        match known.own.get_mut(&self.update.checkout) {
            Some(own) => *own = Some(self.own_version(file, &new)),
            None => known.sent = Some(self.version(file)),
        }
        known.supersede(&new);
    }

    /// Applies the bits that the user has changed to the copy's mode. The others stay as a service has set them, as
    /// PostgreSQL needs for its directory.
    fn merge_modes(&self, path: &str, local: u32, in_copy: u32) -> u32 {
        let Some(base) = self.base(path).filter(|base| **base != Version::unknown()) else {
            return in_copy;
        };
        if base.state.mode == in_copy {
            return local;
        }
        let mut changed = base.state.mode ^ local;
        if base.checkout != self.update.checkout {
            // The rest may only be another umask.
            changed &= if changed & OWNER_EXECUTES == 0 { 0 } else { ALL_EXECUTE };
        }
        (in_copy & !changed) | (local & changed)
    }

    /// A service often takes over its files when it starts, and must still be able to write to them after an edit. A fetch
    /// leaves the owner only in the record.
    fn with_owner(&self, path: &str, state: &FileState, found: Option<&FileState>) -> FileState {
        let fetched = self
            .record
            .files
            .get(path)
            .and_then(|record| record.own_versions().next());
        let owned = found.or(fetched.map(|version| &version.state)).unwrap_or(state);
        FileState {
            uid: owned.uid,
            gid: owned.gid,
            ..state.clone()
        }
    }

    /// Creates a directory at each mounted path that the copy would lack, as Docker does when it starts a container.
    fn restore_mounted_paths(&self, remote: &RemoteFiles, outcome: &mut Outcome) {
        for path in self.update.paths.keys().map(|path| self.update.volume.key(path)) {
            let is_sent = outcome.edits.iter().any(|edit| edit.path == path);
            if remote.contains_key(&path) || is_sent || path.is_empty() {
                continue;
            }
            let state = FileState {
                kind: FileKind::Directory,
                mode: 0o755,
                ..FileState::default()
            };
            outcome.edits.push(self.edit(&path, None, state.clone()));
            // The user may yet put a file there.
            let sent = Version {
                state,
                ..Version::default()
            };
            outcome.record.files.entry(path).or_default().sent.get_or_insert(sent);
        }
    }

    fn record_paths(&self, record: &mut SentRecord) {
        for (path, mounted) in &self.update.paths {
            let known = record.paths.entry(self.update.volume.key(path)).or_default();
            known.is_written |= mounted.is_written;
            for origin in &mounted.origins {
                known.origins.retain(|other| other != origin);
                known.origins.push(origin.clone());
            }
            known.origins.drain(..known.origins.len().saturating_sub(ORIGINS_MAX));
        }
    }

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

    fn version(&self, file: &LocalFile) -> Version {
        Version {
            state: file.state.clone(),
            checkout: self.update.checkout.clone(),
            stamp: file.stamp.clone(),
            is_superseded: false,
        }
    }

    /// `in_copy` has the file's owner in the swarm.
    fn own_version(&self, file: &LocalFile, in_copy: &FileState) -> Version {
        Version {
            state: FileState {
                uid: in_copy.uid,
                gid: in_copy.gid,
                ..file.state.clone()
            },
            ..self.version(file)
        }
    }

    fn conflict_after_recovery(&self, paths: &[String]) -> Refusal {
        let first = self.display(&paths[0]);
        let first = first.display();
        Refusal::new(
            format!(
                "a restore or a failover has replaced the swarm's data, which now differs in {}",
                self.list(paths)
            ),
            format!(
                "to keep the swarm's version, run `shoal compose fetch {first}`; to overwrite it, run `shoal compose \
                 replace {first}`; both also take a directory"
            ),
        )
    }

    fn conflict(&self, paths: &[String]) -> Refusal {
        let first = self.display(&paths[0]);
        let first = first.display();
        let is_unknown = self.update.volume.is_old() && paths.iter().any(|path| self.base(path).is_none());
        let problem = if is_unknown {
            "changed here, and may have changed in the swarm"
        } else {
            "changed both here and in the swarm"
        };
        Refusal::new(
            format!("{} {problem}, so nothing was sent", self.list(paths)),
            format!(
                "to overwrite the file here with the swarm's, run `shoal compose fetch {first}`; to overwrite the swarm's, \
                 run `shoal compose replace {first}`; both also take a directory"
            ),
        )
    }
}

impl Outcome {
    /// Puts the deletions first, and those of a directory's entries before its own.
    fn in_order(mut self) -> Self {
        let (mut deletions, mut others): (Vec<_>, Vec<_>) = self.edits.into_iter().partition(|edit| edit.new.is_none());
        deletions.reverse();
        others.sort_by(|left, right| left.path.cmp(&right.path));
        deletions.append(&mut others);
        self.edits = deletions;
        self
    }
}

fn apply_deletion(path: &str, found: Option<&FileState>, outcome: &mut Outcome) {
    if found.is_some() {
        outcome.edits.push(FileEdit {
            path: path.to_owned(),
            old: found.cloned(),
            ..FileEdit::default()
        });
    }
    if let Some(known) = outcome.record.files.get_mut(path) {
        known.sent = None;
    }
}
