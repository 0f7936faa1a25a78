//! Plans `shoal compose replace`, which makes the swarm's copy of some paths equal to the checkout. What services
//! have written there is lost, so the user must have fetched it, named its file, or asked to discard it.
//!
//! The *checkout* is the project's directory on this machine, and the *copy* is the volume that stands in for it. The
//! copy's *record* has each file's last *sent* version, and an *own* version for each checkout that has fetched the
//! file. A checkout's *base* is its own version, or else the sent one.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use shoal_api::types::{FileEdit, FileKind, FileState};
use shoal_values::refusal::Refusal;

use super::attributes::has_same_owner;
use super::{Comparison, LocalFile, Outcome, RemoteFiles};
use crate::sent_record::SentRecord;

/// Who owns the files that services have created in the copy.
#[derive(Default)]
struct ServiceOwners<'a> {
    /// Maps a directory to the entry whose owner its restored files get. That is the directory itself if a service has
    /// created it, and otherwise the first entry that a service has created in it.
    by_directory: BTreeMap<&'a Path, &'a FileState>,
    /// The users other than root who own such files.
    uids: BTreeSet<u32>,
}

impl ServiceOwners<'_> {
    /// Gives a restored file the owner of the service's files around it, unless it already belongs to one of `uids`.
    fn adopt(&self, path: &str, mut state: FileState) -> FileState {
        let nearest = Path::new(path)
            .ancestors()
            .find_map(|directory| self.by_directory.get(directory));
        if let Some(neighbour) = nearest
            && !self.uids.contains(&state.uid)
        {
            state.uid = neighbour.uid;
            state.gid = neighbour.gid;
        }
        state
    }
}

impl Comparison<'_> {
    /// Checks the paths of a [`Self::replace`].
    ///
    /// # Errors
    /// Fails if a named path exists on neither side, or if a named directory or a mounted path would be deleted.
    pub fn check_replacement(&self, remote: &RemoteFiles) -> Result<(), Refusal> {
        let named = self.update.outermost_paths().map(|path| self.update.volume.key(path));
        let mounted = self.record.paths.keys().filter(|path| self.covers(path)).cloned();
        for path in named.chain(mounted).filter(|path| !self.local.contains_key(path)) {
            let name = self.display(&path);
            let name = name.display();
            let is_mounted = self.record.paths.contains_key(&path);
            match remote.get(&path) {
                Some(found) if found.kind == FileKind::Directory => {
                    return Err(Refusal::new(
                        format!("this checkout lacks {name}, so all of the swarm's files in it would be deleted"),
                        "fetch it first; or, to delete them, create the directory empty and run the command again",
                    ));
                }
                Some(_) if is_mounted => {
                    return Err(Refusal::new(
                        format!("this checkout lacks {name}, so the swarm's file would be deleted"),
                        "to empty it, create an empty file and run the command again",
                    ));
                }
                None if !is_mounted && !self.record.files.contains_key(&path) => {
                    return Err(Refusal::new(
                        format!("{name} is neither here nor in the swarm"),
                        "check its spelling",
                    ));
                }
                Some(_) | None => {}
            }
        }
        Ok(())
    }

    /// Checks that a [`Self::replace`] loses nothing that only the copy has. `named` has the command's own paths. The
    /// update's paths do not serve for that, because they include the mounted files below a named directory.
    ///
    /// # Errors
    /// Fails if a file that is not named would lose content that a service has written and this checkout has not fetched.
    pub fn check_unfetched(&self, remote: &RemoteFiles, named: &[PathBuf]) -> Result<(), Refusal> {
        let mut lost = Vec::new();
        let mut mounts = BTreeSet::new();
        for (path, found) in remote {
            if self.loses_unfetched(path, found) && !named.contains(&self.update.volume.local_path(path)) {
                lost.push(path);
                mounts.insert(self.argument(&self.mount_of(path)));
            }
        }
        if lost.is_empty() {
            return Ok(());
        }
        let files = self.list(&lost);
        let mounts = mounts.into_iter().collect::<Vec<_>>().join(" ");
        Err(Refusal::new(
            format!("this checkout has not fetched what services wrote to {files}, so it would be lost"),
            format!(
                "to save it first, move your version aside, run `shoal compose fetch {mounts}`, exchange the result \
                 for your version, and run `replace` again; to lose it, add --discard-unfetched"
            ),
        ))
    }

    /// Returns whether a replacement deletes or overwrites content that was neither sent nor fetched by this checkout.
    fn loses_unfetched(&self, path: &str, found: &FileState) -> bool {
        let has_content = matches!(found.kind, FileKind::File | FileKind::Symlink);
        let stays = match self.local.get(path) {
            Some(file) => file.state.has_same_content(found),
            None => self.leads_to_mount_point(path),
        };
        let mut versions = self.sent(path).into_iter().chain(self.base(path));
        let is_known = versions.any(|version| version.state.has_same_content(found));
        self.covers(path) && has_content && !stays && !is_known
    }

    /// Makes the copy of the update's paths equal to the checkout. `remote` has the copy's files at and below them.
    #[must_use]
    pub fn replace(&self, remote: &RemoteFiles) -> Outcome {
        let mut outcome = Outcome::starting_from(self.record);
        self.delete_extra_files(remote, &mut outcome);
        let owners = self.service_owners(remote);
        for (path, file) in self.local.iter().filter(|(path, _)| self.covers(path)) {
            let found = remote.get(path);
            let new = self.with_chosen_owner(path, file, found, &owners);
            self.overwrite_file(path, file, found, &new, &mut outcome);
        }
        let has_writer = self.update.paths.values().any(|mounted| mounted.is_written);
        if !has_writer {
            self.mark_unwritten(&mut outcome.record);
        }
        self.reconcile(&mut outcome.record);
        outcome.record.add_fetcher(&self.update.checkout);
        outcome.in_order()
    }

    /// Returns the state of a local file with the owner that it gets in the copy.
    fn with_chosen_owner(
        &self,
        path: &str,
        file: &LocalFile,
        found: Option<&FileState>,
        owners: &ServiceOwners<'_>,
    ) -> FileState {
        if self.may_have_service_data(path, file) {
            // The guess counts only if neither the copy nor an earlier fetch shows this file's owner.
            let with_guessed_owner = owners.adopt(path, file.state.clone());
            self.with_owner(path, &with_guessed_owner, found)
        } else if self.sends_owner(path, found) {
            file.state.clone()
        } else {
            self.with_owner(path, &file.state, found)
        }
    }

    /// Collects the owners of the copy's files that were never sent, and so must come from a service.
    fn service_owners<'r>(&self, remote: &'r RemoteFiles) -> ServiceOwners<'r> {
        let mut owners = ServiceOwners::default();
        for (path, state) in remote {
            if !self.covers(path) || self.sent(path).is_some() {
                continue;
            }
            let path = Path::new(path);
            // Root is left out. A local file may belong to root only because root ran the fetch.
            if state.uid != 0 {
                owners.uids.insert(state.uid);
            }
            if state.kind == FileKind::Directory {
                owners.by_directory.insert(path, state);
            }
            if let Some(parent) = path.parent() {
                owners.by_directory.entry(parent).or_insert(state);
            }
        }
        owners
    }

    /// Deletes the files that the checkout lacks from the copy and from the record.
    fn delete_extra_files(&self, remote: &RemoteFiles, outcome: &mut Outcome) {
        let is_extra = |path: &str| self.covers(path) && !self.local.contains_key(path);
        for (path, found) in remote {
            if is_extra(path) && !self.leads_to_mount_point(path) {
                outcome.edits.push(FileEdit {
                    path: path.clone(),
                    old: Some(found.clone()),
                    ..FileEdit::default()
                });
            }
        }
        for (path, known) in &mut outcome.record.files {
            if is_extra(path) {
                known.sent = None;
                known.also_in.clear();
                known.own.remove(&self.update.checkout);
            }
        }
    }

    /// Returns whether a service mounts something at or below the path. Deleting it would detach that mount.
    fn leads_to_mount_point(&self, path: &str) -> bool {
        let local = self.update.volume.local_path(path);
        self.update.mount_points.iter().any(|point| point.starts_with(&local))
    }

    /// Turns the copy's state of a local file from `found` into `new`, if they differ, and records its version.
    fn overwrite_file(
        &self,
        path: &str,
        file: &LocalFile,
        found: Option<&FileState>,
        new: &FileState,
        outcome: &mut Outcome,
    ) {
        // A mode that a service has set in the copy normally stays. The local mode replaces it if the user has changed
        // the mode too. For a regular file, it also does if the command names the file, or if the local mode grants no
        // permission that the copy's lacks.
        let has_user_changed_mode = self.base(path).is_some_and(|base| base.state.mode != new.mode);
        let grants_no_more = found.is_some_and(|found| new.mode & !found.mode == 0);
        let is_chosen_file_mode = new.kind == FileKind::File && (self.is_named(path) || grants_no_more);
        let replaces_mode = has_user_changed_mode || is_chosen_file_mode;
        let needs_content = found.is_none_or(|found| !found.has_same_content(new));
        let needs_mode = replaces_mode && found.is_some_and(|found| found.mode != new.mode);
        if needs_content || needs_mode {
            outcome.edits.push(self.edit(path, found, new.clone()));
        } else if let Some(in_copy) = found
            && !has_same_owner(in_copy, new)
        {
            let with_kept_mode = FileState {
                mode: in_copy.mode,
                ..new.clone()
            };
            outcome.edits.push(self.edit(path, found, with_kept_mode));
        }

        let checkout = &self.update.checkout;
        let known = outcome.record.files.entry(path.to_owned()).or_default();
        if self.may_have_service_data(path, file) {
            known
                .own
                .insert(checkout.clone(), Some(self.own_version(path, file, new)));
        } else {
            known.own.remove(checkout);
            known.sent = Some(self.version(file));
        }
        known.supersede(new);
    }

    /// Returns whether a local file may have a service's data, which another checkout's file must not overwrite later.
    /// A file that the command names is taken for the user's own work, unless it was fetched.
    fn may_have_service_data(&self, path: &str, file: &LocalFile) -> bool {
        let equals_sent = self
            .sent(path)
            .is_some_and(|sent| sent.state.has_same_content(&file.state));
        let is_own_work = self.is_named(path) && !self.has_own_version(path);
        !equals_sent && !is_own_work
    }

    /// Records that the replaced paths no longer hold anything that a service has written.
    fn mark_unwritten(&self, record: &mut SentRecord) {
        for (path, mounted) in &mut record.paths {
            if self.covers(path) {
                mounted.is_written = false;
            }
        }
    }
}
