//! Notices that the user may have put a backup into the checkout, and expects a release to restore it.
//!
//! That works in Compose. Here, a release sends only single edits, and would mix the backup with what services have
//! written since. Only `shoal compose replace` restores a directory.
//!
//! The *checkout* is the project's local directory, and the *copy* is the volume that stands in for it. A file has an
//! *own* version in the copy's record if this checkout has fetched it.
//!
//! Files that were fetched together with their directory form one snapshot of its data. If the user has written to any
//! of them, their mounted path counts as *restored*. A release is then refused if the copy would still differ from the
//! checkout there afterwards.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use shoal_api::types::{FileEdit, FileKind};
use shoal_syntax::label;
use shoal_syntax::project_files::SENT_RECORD_PATH;
use shoal_values::refusal::Refusal;

use super::changes::Change;
use super::conflicts::is_same_content;
use super::{Comparison, RemoteFiles};
use crate::{SwarmFacts, spec};

fn parent_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(parent, _)| parent)
}

impl<'a> Comparison<'a> {
    /// Returns the mounted paths in which the checkout has files that it has fetched.
    #[must_use]
    pub fn fetched_mounts(&self) -> Vec<String> {
        let mounts: BTreeSet<String> = self.fetched_files().map(|path| self.mount_of(path)).collect();
        mounts.into_iter().collect()
    }

    /// Returns the directories in which the edits write files, for each mounted directory that services could write to.
    #[must_use]
    pub fn edited_data_directories(&self, edits: &[FileEdit]) -> BTreeMap<String, BTreeSet<String>> {
        let mut by_mount: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for edit in edits {
            let is_file = edit.new.as_ref().is_some_and(|new| new.kind == FileKind::File);
            let directory = parent_of(&edit.path);
            if is_file && let Some(mount) = self.written_mount(directory) {
                by_mount
                    .entry(mount.to_owned())
                    .or_default()
                    .insert(directory.to_owned());
            }
        }
        by_mount
    }

    /// Returns the mounted directories that services could write to, and in which the user has written a file. A file
    /// with unchanged content counts too, because it may come from a backup of what was sent.
    #[must_use]
    pub fn touched_data_mounts(&self, edits: &[FileEdit]) -> BTreeSet<String> {
        let mut mounts: BTreeSet<String> = self.edited_data_directories(edits).into_keys().collect();
        for (path, file) in self.local {
            if file.state.kind == FileKind::File && self.covers(path) && self.is_rewritten(path) {
                mounts.extend(self.written_mount(parent_of(path)).map(str::to_owned));
            }
        }
        mounts
    }

    /// Returns whether `remote` has a file that a service has created, and that the edits leave as it is.
    #[must_use]
    pub fn leaves_service_files(&self, remote: &RemoteFiles, edits: &[FileEdit]) -> bool {
        let edited: BTreeSet<&String> = edits.iter().map(|edit| &edit.path).collect();
        remote.iter().any(|(path, found)| {
            let is_data = found.kind == FileKind::File && path != SENT_RECORD_PATH;
            is_data && self.sent(path).is_none() && !edited.contains(path)
        })
    }

    /// Returns whether the user has stopped a service that can write to the path. A finished job does not count.
    #[must_use]
    pub fn has_stopped_writer(&self, swarm: &SwarmFacts, path: &str) -> bool {
        let volume = &self.update.volume;
        let local = volume.local_path(path);
        swarm
            .services
            .iter()
            .filter(|service| label::boolean(&service.spec.labels, label::STOPPED) == Ok(Some(true)))
            .flat_map(|service| spec::mounts(&service.spec))
            .filter(|mount| mount.source == volume.name && !mount.read_only)
            .map(|mount| volume.mounted_path(mount))
            .any(|mounted| local.starts_with(&mounted) || mounted.starts_with(&local))
    }

    /// Fails if the checkout seems to have a backup, and sending its edits would not make the copy equal to it.
    pub(super) fn check_is_no_restore(&self, remote: &RemoteFiles) -> Result<(), Refusal> {
        let differing = self.differences_from_backup(remote);
        let Some(first) = differing.first() else {
            return Ok(());
        };
        // The advice names the whole mounted path, so that two states of a database are not mixed.
        let mount = self.argument(&self.mount_of(first));
        let mut fix = format!(
            "to restore the directory, stop its services and run `shoal compose replace {mount}`; to keep the swarm's \
             data and set your changes aside, run `shoal compose fetch {mount}`"
        );
        let edited: Vec<&String> = self
            .possible_backup_files()
            .filter(|path| !self.is_unedited(path))
            .collect();
        if !edited.is_empty() {
            let edited = self.list(&edited);
            fix = format!("if you have only edited {edited}, name each in `shoal compose replace`; {fix}");
        }
        let problem = format!(
            "{mount} may have been restored here, and the swarm's copy differs in {}, so nothing was sent",
            self.list(&differing)
        );
        Err(Refusal::new(problem, fix))
    }

    /// Returns the local changes that belong to a backup which [`Self::check_is_no_restore`] refuses. A fetch must undo
    /// them. Otherwise the next release would send them as ordinary edits.
    pub(super) fn changes_of_refused_backup(&self, remote: &RemoteFiles) -> Vec<&'a String> {
        let differing = self.differences_from_backup(remote);
        let mut refused_mounts = self.restored_mounts();
        refused_mounts.retain(|mount| differing.iter().any(|path| self.recorded_mount_of(path) == *mount));
        let possible_backup_files: BTreeSet<&String> = self.possible_backup_files().collect();
        let mut changes = Vec::new();
        for path in self.edited_paths() {
            // Source code and settings may share the directory with the data.
            let is_edited_source =
                self.local.contains_key(path) && self.sent(path).is_some() && !possible_backup_files.contains(path);
            let mount = self.recorded_mount_of(path);
            // In the project's own directory, a new file is more likely the user's work than a part of a backup.
            let is_project_file =
                self.update.volume.local_path(mount) == self.directory.path && !self.has_own_version(path);
            if !is_edited_source && !is_project_file && refused_mounts.contains(mount) {
                changes.push(path);
            }
        }
        changes
    }

    /// Returns the files in which the copy would still differ from a local backup after a release.
    fn differences_from_backup(&self, remote: &RemoteFiles) -> Vec<String> {
        let mut differing = Vec::new();
        let restored_mounts = self.restored_mounts();
        // The files that a service has changed or deleted since the backup.
        for (path, file) in self.local {
            let is_rewritten_data = self.has_own_version(path) && self.is_rewritten(path);
            let may_be_of_backup = is_rewritten_data || restored_mounts.contains(self.recorded_mount_of(path));
            let is_put_back = may_be_of_backup && self.is_unedited(path) && !self.is_overridden(path);
            if is_put_back && self.covers(path) && !is_same_content(Some(&file.state), remote.get(path)) {
                differing.push(path.clone());
            }
        }
        // The files that a service has added since.
        for (path, found) in remote {
            let is_compared_file = found.kind == FileKind::File && self.covers(path);
            let is_only_in_copy = is_compared_file && matches!(self.change(path), Change::Missing);
            if is_only_in_copy && restored_mounts.contains(self.recorded_mount_of(path)) {
                differing.push(path.clone());
            }
        }
        differing
    }

    /// Like [`Self::mount_of`], but the record's mounted paths count too. `fetch` knows nested mounts only from the
    /// record, and must group the files as a release does.
    fn recorded_mount_of<'p>(&self, path: &'p str) -> &'p str {
        let mut ancestors = Path::new(path).ancestors().filter_map(Path::to_str);
        let innermost = ancestors.find(|ancestor| self.record.paths.contains_key(*ancestor) || self.is_named(ancestor));
        innermost.unwrap_or(path)
    }

    /// Returns the mounted paths that have [files that may come from a backup](Self::possible_backup_files).
    pub(super) fn restored_mounts(&self) -> BTreeSet<&'a str> {
        self.possible_backup_files()
            .map(|path| self.recorded_mount_of(path))
            .collect()
    }

    /// Returns the local files that may come from a backup:
    ///
    /// - those that were fetched with their directory and written since, even with the same content;
    /// - new or edited files in a directory from which a fetched file has disappeared.
    fn possible_backup_files(&self) -> impl Iterator<Item = &'a String> {
        let incomplete = self.directories_lacking_fetched_files();
        let files = self.local.iter().filter(|(_, file)| file.state.kind == FileKind::File);
        files.map(|(path, _)| path).filter(move |path| {
            let is_fetched_with_directory =
                self.has_own_version(path) && self.base(path).is_some_and(|base| !base.is_independent);
            if is_fetched_with_directory {
                return self.is_rewritten(path) || !self.is_unedited(path);
            }
            let is_beside_missing_file = Path::new(path)
                .parent()
                .is_some_and(|parent| incomplete.contains(parent));
            is_beside_missing_file && !self.is_unedited(path)
        })
    }

    fn directories_lacking_fetched_files(&self) -> BTreeSet<&'a Path> {
        let mut directories = BTreeSet::new();
        for path in self.record.files.keys() {
            let fetched = self.record.fetched_state(path, &self.update.checkout);
            let is_fetched_file = fetched.is_some_and(|state| state.kind == FileKind::File);
            if is_fetched_file && !self.local.contains_key(path) && self.covers(path) {
                directories.extend(Path::new(path).parent());
            }
        }
        directories
    }

    fn fetched_files(&self) -> impl Iterator<Item = &'a String> {
        self.local
            .iter()
            .filter(|(path, file)| file.state.kind == FileKind::File && self.has_own_version(path))
            .map(|(path, _)| path)
    }

    fn is_unedited(&self, path: &str) -> bool {
        matches!(self.change(path), Change::None)
    }
}
