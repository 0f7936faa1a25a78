//! Plans `shoal compose fetch`, which brings what services have written from the swarm's copy into the checkout, and
//! keeps the checkout's edits that have yet to be sent.
//!
//! The *checkout* is the project's directory on this machine, and the *copy* is the volume that stands in for it. The
//! copy's *record* has each file's last *sent* version, and an *own* version for each checkout that has fetched the
//! file. A checkout's *base* is its own version, or else the sent one. A local file that differs from its base is an
//! edit.

use std::collections::BTreeSet;
use std::path::Path;

use shoal_api::types::{FileKind, FileState};

use super::changes::Change;
use super::conflicts::is_same_content;
use super::{Comparison, LocalFile, LocalFiles, RemoteFiles};
use crate::sent_record::{FileRecord, SentRecord, Version};

/// What a fetch does to the checkout. The paths are those in the volume, and a directory comes before its entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Fetch {
    /// The checkout gets the copy's version of these.
    pub taken: Vec<String>,
    /// A service has deleted these, and the checkout loses them too.
    pub deleted: Vec<String>,
    /// These have edits that the next `up` can send, so they stay as they are.
    pub unsent: Vec<String>,
    /// These have content that may exist nowhere else: an edit that was not sent, a local backup, or a change from
    /// before a restore or a failover. They are moved to a directory of their own first.
    pub set_aside: Vec<String>,
}

impl Comparison<'_> {
    /// Takes the copy's version wherever a service has made a change, and for a file that the command names.
    #[must_use]
    pub fn fetch(&self, remote: &RemoteFiles) -> Fetch {
        let mut fetch = Fetch::default();
        // These local changes belong to another state of the data than the copy has, so the copy's version wins.
        let mut outdated = self.changes_before_recovery(remote);
        outdated.extend(self.changes_of_refused_backup(remote));
        outdated.extend(self.removed_directories_with_data(remote));
        let mut paths = self.known_paths();
        paths.extend(remote.keys().filter(|path| self.covers(path)));
        for path in paths {
            let local = self.local.get(path).map(|file| &file.state);
            let found = remote.get(path);
            if is_same_content(local, found) {
                continue;
            }
            let is_outdated_version = local.is_some() && outdated.contains(path);
            if !is_outdated_version && self.must_keep_local(path, found, &outdated, &fetch.unsent) {
                fetch.unsent.push(path.clone());
                continue;
            }
            // The record of an old volume is only inferred, so a file that seems unedited may never have been sent.
            let is_unconfirmed = self.update.volume.is_old() && !self.has_own_version(path);
            let is_edited = matches!(self.change(path), Change::Edited(_));
            let has_content = local.is_some_and(|state| state.kind != FileKind::Directory);
            if has_content && (is_edited || is_unconfirmed || self.is_reset(path, found)) {
                fetch.set_aside.push(path.clone());
            }
            if found.is_some() {
                fetch.taken.push(path.clone());
            } else {
                fetch.deleted.push(path.clone());
            }
        }
        fetch
    }

    /// Returns the directories that the checkout has deleted or replaced, although a service has created or changed a
    /// file in them. The fetch must bring them back, to have a place for that file.
    fn removed_directories_with_data<'r>(&self, remote: &'r RemoteFiles) -> BTreeSet<&'r String> {
        let mut directories = BTreeSet::new();
        for (path, found) in remote {
            let is_as_sent = self.sent(path).is_some_and(|sent| sent.state.has_same_content(found));
            if is_as_sent {
                continue;
            }
            for parent in Path::new(path).ancestors().skip(1).filter_map(Path::to_str) {
                let is_here = self
                    .local
                    .get(parent)
                    .is_some_and(|file| file.state.kind == FileKind::Directory);
                if !is_here && let Some((parent, _)) = remote.get_key_value(parent) {
                    directories.insert(parent);
                }
            }
        }
        directories
    }

    /// Returns whether a path that differs from the copy's `found` stays as it is in the checkout. `kept` has the
    /// earlier paths that stay.
    fn must_keep_local(
        &self,
        path: &String,
        found: Option<&FileState>,
        outdated: &BTreeSet<&String>,
        kept: &[String],
    ) -> bool {
        let change = self.change(path);
        let is_named = self.is_named(path);
        let is_edited = matches!(change, Change::Edited(_) | Change::Deleted);
        let can_be_sent = is_edited && !is_named && !self.is_conflict(path, change, found, outdated);
        // A file that may never have been sent has no other copy, so it is not deleted.
        let may_be_new = match self.base(path) {
            Some(base) => *base == Version::unknown() && !is_named,
            None => true,
        };
        let may_exist_only_here = found.is_none() && may_be_new;
        can_be_sent || may_exist_only_here || self.lacks_parent_directory(path, kept)
    }

    /// Returns whether one of the `kept` edits has deleted a directory above the path, or has put a file or a symlink
    /// in its place.
    fn lacks_parent_directory(&self, path: &str, kept: &[String]) -> bool {
        let is_local_directory = |path: &String| {
            self.local
                .get(path)
                .is_some_and(|file| file.state.kind == FileKind::Directory)
        };
        kept.iter()
            .any(|edited| Path::new(path).starts_with(edited) && !is_local_directory(edited))
    }

    /// Returns the record to store before a fetch changes the checkout. If the fetch is interrupted, the files that it
    /// has added then do not look like the user's new files.
    #[must_use]
    pub fn before_fetch(&self, remote: &RemoteFiles, fetch: &Fetch) -> SentRecord {
        let mut record = self.record.clone();
        for path in &fetch.taken {
            let is_added = !self.local.contains_key(path) && self.base(path).is_none();
            if is_added && let Some(found) = remote.get(path) {
                let file = LocalFile {
                    state: found.clone(),
                    ..LocalFile::default()
                };
                let known = record.files.entry(path.clone()).or_default();
                known
                    .own
                    .insert(self.update.checkout.clone(), Some(self.own_version(path, &file, found)));
            }
        }
        record
    }

    /// Returns the record after a fetch, which has left the checkout with the files in `now`.
    #[must_use]
    pub fn after_fetch(&self, remote: &RemoteFiles, now: &LocalFiles) -> SentRecord {
        let mut record = self.record.clone();
        for (path, file) in now {
            if self.covers(path)
                && let Some(found) = remote.get(path)
                && found.has_same_content(&file.state)
            {
                let known = record.files.entry(path.clone()).or_default();
                self.record_fetched_file(path, file, found, known);
            }
        }
        for (path, known) in &mut record.files {
            let is_gone = self.covers(path) && !remote.contains_key(path) && !now.contains_key(path);
            if is_gone {
                self.record_fetched_deletion(known);
            }
        }
        self.reconcile(&mut record);
        record.add_fetcher(&self.update.checkout);
        record
    }

    /// Records that the checkout's `file` now has the content of the copy's, `found`.
    fn record_fetched_file(&self, path: &str, file: &LocalFile, found: &FileState, known: &mut FileRecord) {
        // Other checkouts of the same commit still have the file that the fetch has replaced here. It is recorded as
        // the sent version, so that it does not count as their edit.
        let is_unrecorded = *known == FileRecord::default();
        if is_unrecorded
            && let Some(replaced_file) = self.local.get(path)
            && !replaced_file.state.has_same_content(&file.state)
        {
            known.sent = Some(self.version(replaced_file));
        }
        let checkout = &self.update.checkout;
        // The checkout needs a version of its own only if the fetched file differs from the sent one.
        if let Some(sent) = &mut known.sent
            && self.is_same(file, sent)
        {
            sent.is_superseded = false;
            // A download belongs to whoever ran the fetch, which must not look like a `chown`.
            let is_downloaded = !is_same_content(self.local.get(path).map(|before| &before.state), Some(found));
            let has_unsent_owner = !is_downloaded && self.has_new_owner(path);
            if sent.checkout == *checkout && !has_unsent_owner {
                sent.stamp.clone_from(&file.stamp);
                sent.state.uid = file.state.uid;
                sent.state.gid = file.state.gid;
            }
            known.own.remove(checkout);
        } else {
            known
                .own
                .insert(checkout.clone(), Some(self.own_version(path, file, found)));
        }
    }

    /// Records that a file is in neither the copy nor the checkout.
    fn record_fetched_deletion(&self, known: &mut FileRecord) {
        let checkout = &self.update.checkout;
        known.also_in.clear();
        // The record keeps the sent version, so that other checkouts do not send it again. An own version of `None`
        // says that this checkout has fetched the deletion.
        if known.sent.is_some() {
            known.own.insert(checkout.clone(), None);
        } else {
            known.own.remove(checkout);
        }
    }
}
