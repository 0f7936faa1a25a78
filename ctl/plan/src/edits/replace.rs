//! Plans `shoal compose replace`, which makes the swarm's copy of some paths equal to the checkout, whatever services
//! have written there.
//!
//! The *checkout* is the project's directory on this machine, and the *copy* is the volume that stands in for it. The
//! copy's *record* has each file's last *sent* version, and an *own* version for each checkout that has fetched the
//! file. A checkout's *base* is its own version, or else the sent one.

use shoal_api::types::{FileEdit, FileKind, FileState};

use super::{Comparison, LocalFile, Outcome, RemoteFiles};
use crate::sent_record::SentRecord;

impl Comparison<'_> {
    /// Makes the copy of the update's paths equal to the checkout. `remote` has the copy's files at and below them.
    #[must_use]
    pub fn replace(&self, remote: &RemoteFiles) -> Outcome {
        let mut outcome = Outcome::starting_from(self.record);
        self.delete_extra_files(remote, &mut outcome);
        for (path, file) in self.local {
            if self.covers(path) {
                self.overwrite_file(path, file, remote.get(path), &mut outcome);
            }
        }
        let has_writer = self.update.paths.values().any(|mounted| mounted.is_written);
        if !has_writer {
            self.mark_unwritten(&mut outcome.record);
        }
        self.reconcile(&mut outcome.record);
        outcome.record.add_fetcher(&self.update.checkout);
        outcome.in_order()
    }

    /// Deletes the files that the checkout lacks from the copy and from the record.
    fn delete_extra_files(&self, remote: &RemoteFiles, outcome: &mut Outcome) {
        let is_extra = |path: &str| self.covers(path) && !self.local.contains_key(path);
        for (path, found) in remote {
            if is_extra(path) {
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

    /// Sends one local file unless the copy has it already, and records its version. `found` is the copy's state of it.
    fn overwrite_file(&self, path: &str, file: &LocalFile, found: Option<&FileState>, outcome: &mut Outcome) {
        let new = self.with_owner(path, &file.state, found);
        // A mode that a service has set in the copy normally stays. The local mode replaces it if the user has changed
        // the mode too. For a regular file, it also does if the command names the file, or if the local mode grants no
        // permission that the copy's lacks.
        let has_user_changed_mode = self.base(path).is_some_and(|base| base.state.mode != new.mode);
        let grants_no_more = found.is_some_and(|found| new.mode & !found.mode == 0);
        let is_chosen_file_mode = new.kind == FileKind::File && (self.is_named(path) || grants_no_more);
        let replaces_mode = has_user_changed_mode || is_chosen_file_mode;
        let needs_content = found.is_none_or(|found| !found.has_same_content(&new));
        let needs_mode = replaces_mode && found.is_some_and(|found| found.mode != new.mode);
        if needs_content || needs_mode {
            outcome.edits.push(self.edit(path, found, new.clone()));
        }

        let checkout = &self.update.checkout;
        let known = outcome.record.files.entry(path.to_owned()).or_default();
        if self.may_have_service_data(path, file) {
            known.own.insert(checkout.clone(), Some(self.own_version(file, &new)));
        } else {
            known.own.remove(checkout);
            known.sent = Some(self.version(file));
        }
        known.supersede(&new);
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
