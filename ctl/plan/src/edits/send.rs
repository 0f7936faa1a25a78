//! Plans the edits that a release sends to the swarm's copy: what the checkout has changed since the record was written.
//! If a service has changed one of those files too, nothing is sent.
//!
//! The *checkout* is the project's directory on this machine, and the *copy* is the volume that stands in for it. The
//! copy's *record* has each file's last *sent* version, and an *own* version for each checkout that has fetched the
//! file. A checkout's *base* is its own version, or else the sent one. The [parent module](super) has the rules.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use shoal_api::types::{FileEdit, FileKind, FileState};
use shoal_values::refusal::Refusal;

use super::attributes::has_same_owner;
use super::changes::Change;
use super::{ALL_EXECUTE, Comparison, LocalFile, OWNER_EXECUTES, Outcome, RemoteFiles};
use crate::copies::TOP;
use crate::intent::Meaning;
use crate::limits::ORIGINS_MAX;
use crate::sent_record::{SentRecord, Version};

impl Comparison<'_> {
    /// Returns the paths whose state in the copy [`Self::send`] needs.
    #[must_use]
    pub fn paths_to_examine(&self) -> Vec<String> {
        let mut paths: BTreeSet<String> = self.edited_paths().into_iter().cloned().collect();
        paths.extend(self.update.paths.keys().map(|path| self.update.volume.key(path)));
        paths.extend(self.local.keys().filter(|path| self.is_rewritten(path)).cloned());
        paths.extend(self.local.keys().filter(|path| self.has_new_owner(path)).cloned());
        paths.into_iter().collect()
    }

    /// Returns whether [`Self::send`] needs all files of the copy, and not only [`Self::paths_to_examine`].
    #[must_use]
    pub fn needs_whole_copy(&self) -> bool {
        !self.restored_mounts().is_empty() || self.record.files.keys().any(|path| self.is_deleted_directory(path))
    }

    fn is_deleted_directory(&self, path: &str) -> bool {
        let was_directory = self
            .sent(path)
            .is_some_and(|sent| sent.state.kind == FileKind::Directory);
        was_directory && self.covers(path) && matches!(self.change(path), Change::Deleted)
    }

    /// Keeps each deleted directory in which a service has created files, and lists those files for a warning.
    fn keep_directories_with_data(&self, remote: &RemoteFiles, outcome: &mut Outcome) {
        let mut kept_directories = BTreeSet::new();
        for (path, found) in remote {
            if found.kind == FileKind::Directory || matches!(self.change(path), Change::Deleted) {
                continue;
            }
            let parents = Path::new(path).ancestors().filter_map(Path::to_str);
            let deleted: Vec<&str> = parents.filter(|parent| self.is_deleted_directory(parent)).collect();
            // `plan_files` has already listed a path whose deletion the user may expect.
            let is_already_listed = self.may_expect_deletion(path);
            if !deleted.is_empty() && !is_already_listed {
                outcome.kept.push(path.clone());
            }
            kept_directories.extend(deleted);
        }
        outcome
            .edits
            .retain(|edit| !kept_directories.contains(edit.path.as_str()));
    }

    /// Returns the checkout's edits for the copy, whose files at [`Self::paths_to_examine`] are in `remote`.
    ///
    /// # Errors
    /// Fails, naming the files, if a service has changed one that the checkout has edited too.
    pub fn send(&self, remote: &RemoteFiles) -> Result<Outcome, Refusal> {
        self.send_with_earlier(remote, &[])
    }

    /// Returns whether the copy gets a mounted path for the first time.
    #[must_use]
    pub fn has_new_path(&self) -> bool {
        let mut paths = self.update.paths.keys();
        paths.any(|path| !self.record.paths.contains_key(&self.update.volume.key(path)))
    }

    /// Like [`Self::send`], with the records of the stack's `earlier` volumes. A [new path](Self::has_new_path) may have
    /// files that were fetched from those.
    ///
    /// # Errors
    /// Fails as [`Self::send`] does.
    pub fn send_with_earlier(&self, remote: &RemoteFiles, earlier: &[SentRecord]) -> Result<Outcome, Refusal> {
        if self.record.has_forgotten(&self.update.checkout) {
            return Err(Refusal::new(
                "the swarm no longer knows which files this checkout has fetched, so it cannot tell them from edits",
                "run the command in a fresh checkout, or run `shoal compose fetch .` and delete the files that it keeps",
            ));
        }
        let mut outcome = Outcome::starting_from(self.record);
        // These are the checkout's changes that a restore or a failover may have undone in the copy.
        let undone = self.changes_before_recovery(remote);
        let conflicts = self.plan_files(remote, &undone, &mut outcome);
        self.check_conflicts(&conflicts, &undone, remote)?;

        self.keep_moved_files_fetched(earlier, &mut outcome);
        self.keep_directories_with_data(remote, &mut outcome);
        self.restore_mounted_paths(remote, &mut outcome);

        self.record_paths(&mut outcome.record);
        self.reconcile(&mut outcome.record);
        outcome.record.drop_empty_files();
        Ok(outcome.in_order())
    }

    /// Enters each path's edit or warning in the outcome, and returns the paths that are in conflict.
    fn plan_files(&self, remote: &RemoteFiles, undone: &BTreeSet<&String>, outcome: &mut Outcome) -> Vec<String> {
        let mut conflicts = Vec::new();
        for path in self.known_paths() {
            let found = remote.get(path);
            match self.change(path) {
                Change::None if self.is_overridden(path) => outcome.overridden.push(path.clone()),
                Change::None if self.is_reset(path, found) => match self.update.meaning {
                    Meaning::Compose if self.has_new_mtime(path) => conflicts.push(path.clone()),
                    // A script that generates the file before each `shoal up`, or only sets its owner, must keep working.
                    Meaning::Compose | Meaning::Swarm => outcome.overridden.push(path.clone()),
                },
                Change::None if self.has_new_attributes(path, found) => {
                    self.apply_edit(path, &self.local[path], found, outcome);
                }
                Change::None => self.note_presence(path, &mut outcome.record),
                Change::Missing if self.may_expect_deletion(path) => outcome.kept.push(path.clone()),
                Change::Missing => {}
                change if self.is_conflict(path, change, found, undone) => conflicts.push(path.clone()),
                Change::Edited(file) => self.apply_edit(path, file, found, outcome),
                Change::Deleted => apply_deletion(path, found, outcome),
            }
        }
        conflicts
    }

    /// Fails if there is a conflict, or if the checkout seems to have a backup. The special causes come first, because
    /// each has its own advice.
    fn check_conflicts(
        &self,
        conflicts: &[String],
        undone: &BTreeSet<&String>,
        remote: &RemoteFiles,
    ) -> Result<(), Refusal> {
        if conflicts.iter().any(|path| undone.contains(path)) {
            return Err(self.conflict_after_recovery(conflicts));
        }
        self.check_is_no_restore(remote)?;
        let emptied: Vec<&String> = conflicts.iter().filter(|path| self.is_in_emptied_mount(path)).collect();
        if !emptied.is_empty() {
            return Err(self.emptied_mount(&emptied));
        }
        if !conflicts.is_empty() {
            return Err(self.conflict(conflicts));
        }
        Ok(())
    }

    /// Records that this checkout has the file as it was sent or fetched, so that its deletion here counts.
    fn note_presence(&self, path: &str, record: &mut SentRecord) {
        let Some(file) = self.local.get(path) else {
            return;
        };
        let Some(known) = record.files.get_mut(path) else {
            return;
        };
        if let Some(Some(own)) = known.own.get_mut(&self.update.checkout) {
            own.stamp.clone_from(&file.stamp);
        }
        // If the file equals the sent version, this checkout becomes the last one that had it. A one-off task leaves
        // that role to the checkout of the services, which must still be able to edit and delete the file.
        if let Some(sent) = &mut known.sent
            && self.is_same(file, sent)
        {
            if !self.update.is_borrowed(path) {
                *sent = self.version(file);
            }
            return;
        }
        // Otherwise the file equals a fetched version. If another checkout has fetched that, note that it is here too.
        let is_of_other_checkout = file.state.kind != FileKind::Directory && !self.has_own_version(path);
        if is_of_other_checkout && !known.was_also_in(&self.update.checkout) {
            known.also_in.push(self.update.checkout.clone());
        }
        // If several checkouts have the fetched version, it has probably been committed. A checkout that still has the
        // sent version is then out of date or has reverted the file. This mark gives that checkout a warning.
        if is_of_other_checkout
            && known.is_under_version_control()
            && let Some(sent) = &mut known.sent
            && !sent.state.has_same_content(&file.state)
        {
            sent.is_superseded = true;
        }
    }

    /// Adds the edit of one file to the outcome, unless the copy already has that state, and records the new version.
    fn apply_edit(&self, path: &str, file: &LocalFile, found: Option<&FileState>, outcome: &mut Outcome) {
        let mut new = if self.sends_owner(path, found) {
            file.state.clone()
        } else {
            self.with_owner(path, &file.state, found)
        };
        if let Some(found) = found
            && found.kind == new.kind
        {
            new.mode = self.merge_modes(path, file.state.mode, found.mode);
        }
        let is_up_to_date = found
            .is_some_and(|found| found.has_same_content(&new) && found.mode == new.mode && has_same_owner(found, &new));
        if !is_up_to_date {
            outcome.edits.push(self.edit(path, found, new.clone()));
        }
        let known = outcome.record.files.entry(path.to_owned()).or_default();
        match known.own.get_mut(&self.update.checkout) {
            Some(own) => {
                let mut version = self.own_version(path, file, &new);
                version.is_independent = own.as_ref().is_none_or(|earlier| earlier.is_independent);
                *own = Some(version);
            }
            None => known.sent = Some(self.version(file)),
        }
        known.supersede(&new);
    }

    /// Records the fetched files that arrive in a newly mounted path as fetched there too, and gives them their earlier
    /// owners. That happens when the user renames a directory with data.
    fn keep_moved_files_fetched(&self, earlier: &[SentRecord], outcome: &mut Outcome) {
        let checkout = &self.update.checkout;
        let sources = self.sources_of_moved_files(earlier, &outcome.edits);
        if !sources.is_empty() && !outcome.record.fetchers.contains(checkout) {
            outcome.record.add_fetcher(checkout);
        }
        // Directories and empty files often match by chance, so only a file with content shows a rename.
        let mut renamed_mounts = BTreeSet::new();
        for (path, source) in &sources {
            if source.kind == FileKind::File && source.size > 0 {
                renamed_mounts.insert(self.mount_of(path));
            }
        }
        for edit in &mut outcome.edits {
            if let Some(source) = sources.get(&edit.path)
                && let Some(new) = &mut edit.new
                && let Some(known) = outcome.record.files.get_mut(&edit.path)
            {
                if renamed_mounts.contains(&self.mount_of(&edit.path)) {
                    new.uid = source.uid;
                    new.gid = source.gid;
                }
                known.mark_fetched(checkout, new);
            }
        }
    }

    /// Maps the files that the edits create in newly mounted paths to fetched files with the same name and content.
    fn sources_of_moved_files<'r>(
        &'r self,
        earlier: &'r [SentRecord],
        edits: &[FileEdit],
    ) -> BTreeMap<String, &'r FileState> {
        let mut fetched_by_name_and_content = BTreeMap::new();
        // A file that has a volume of its own is stored without its name.
        let mut fetched_by_content = BTreeMap::new();
        for record in earlier.iter().chain([self.record]) {
            for path in record.files.keys() {
                let Some(state) = record.fetched_state(path, &self.update.checkout) else {
                    continue;
                };
                fetched_by_name_and_content.insert((Path::new(path).file_name(), &state.content), state);
                if path == TOP && state.size > 0 {
                    fetched_by_content.insert(&state.content, state);
                }
            }
        }
        let mut sources = BTreeMap::new();
        for edit in edits {
            let Some(new) = &edit.new else { continue };
            let path = Path::new(&edit.path);
            let was_mounted = self.record.paths.keys().any(|mounted| path.starts_with(mounted));
            let namesake = fetched_by_name_and_content.get(&(path.file_name(), &new.content));
            if !was_mounted && let Some(source) = namesake.or(fetched_by_content.get(&new.content)) {
                sources.insert(edit.path.clone(), *source);
            }
        }
        sources
    }

    /// Returns the copy's mode with the bits that the user has changed in the checkout. The other bits stay as a
    /// service has set them: PostgreSQL, for example, restricts the mode of its directory and depends on that.
    fn merge_modes(&self, path: &str, local: u32, in_copy: u32) -> u32 {
        // Without a known base, it is unknown which bits the user has changed, so the copy's mode stays.
        let Some(base) = self.base(path).filter(|base| **base != Version::unknown()) else {
            return in_copy;
        };
        if base.state.mode == in_copy {
            return local;
        }
        let mut changed = base.state.mode ^ local;
        if base.checkout != self.update.checkout {
            // Only a change of the executable bit counts. The other bits may differ because of another umask.
            if changed & OWNER_EXECUTES == 0 {
                changed = 0;
            } else {
                changed &= ALL_EXECUTE;
            }
        }
        (in_copy & !changed) | (local & changed)
    }

    /// Creates a directory at each mounted path that the copy would lack, as Docker does when it starts a container.
    fn restore_mounted_paths(&self, remote: &RemoteFiles, outcome: &mut Outcome) {
        for path in self.update.paths.keys().map(|path| self.update.volume.key(path)) {
            let is_sent = outcome.edits.iter().any(|edit| edit.path == path);
            let is_volume_root = path.is_empty();
            if remote.contains_key(&path) || is_sent || is_volume_root {
                continue;
            }
            let sent = Version::placeholder();
            outcome.edits.push(self.edit(&path, None, sent.state.clone()));
            // With the directory on record, a file that the user puts there later is an edit, and no conflict.
            let known = outcome.record.files.entry(path).or_default();
            known.sent.get_or_insert(sent);
        }
    }

    /// Enters the update's mounted paths in the record, with this checkout as their latest origin.
    fn record_paths(&self, record: &mut SentRecord) {
        for (path, mounted) in &self.update.paths {
            // A renamed directory takes its origin along.
            for known in record.paths.values_mut() {
                known.origins.retain(|origin| !mounted.origins.contains(origin));
            }
            let known = record.paths.entry(self.update.volume.key(path)).or_default();
            known.is_written |= mounted.is_written;
            for origin in &mounted.origins {
                known.origins.retain(|other| other != origin);
                known.origins.push(origin.clone());
            }
            let excess = known.origins.len().saturating_sub(ORIGINS_MAX);
            known.origins.drain(..excess);
        }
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
