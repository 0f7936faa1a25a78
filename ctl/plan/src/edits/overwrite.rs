//! Plans `shoal compose replace` and `fetch`, which let one side's files overwrite the other's.

use std::path::{Path, PathBuf};

use shoal_api::types::{FileEdit, FileKind, FileState};

use super::{Change, Comparison, LocalFile, LocalFiles, Outcome, RemoteFiles};
use crate::copies::CopyVolume;
use crate::directory::overlap;
use crate::facts::Input;
use crate::sent_record::{FileRecord, MountedPath, SentRecord, Version};
use crate::transfers::CopyUpdate;

/// What a fetch does to the checkout. The paths are those in the volume, and a directory comes before its entries.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Fetch {
    /// The checkout gets the copy's version of these.
    pub taken: Vec<String>,
    /// A service has deleted these, and the checkout loses them too.
    pub deleted: Vec<String>,
    /// These have edits that the next `up` can send, so they stay as they are.
    pub unsent: Vec<String>,
    /// These have changes from before a restore or a failover, which may exist nowhere else. They are moved to a directory
    /// of their own first.
    pub set_aside: Vec<String>,
}

/// Returns the parts of `volumes` that are at or below a local path.
#[must_use]
pub fn parts_of(input: Input<'_>, volumes: &[CopyVolume], path: &Path) -> Vec<CopyUpdate> {
    let mut updates = Vec::new();
    for volume in volumes {
        let mounted: Vec<PathBuf> = match volume.record(input.swarm) {
            Some(record) => record.paths.keys().map(|inner| volume.local_path(inner)).collect(),
            None => vec![volume.root.clone()],
        };
        let inner_roots = volumes
            .iter()
            .map(|it| &it.root)
            .filter(|it| **it != volume.root && it.starts_with(&volume.root));
        let left_out: Vec<PathBuf> = inner_roots.cloned().collect();
        let mut parts: Vec<PathBuf> = if mounted.iter().any(|it| path.starts_with(it)) {
            vec![path.to_owned()]
        } else {
            mounted.into_iter().filter(|it| it.starts_with(path)).collect()
        };
        parts.retain(|part| left_out.iter().all(|root| !part.starts_with(root)));
        if !parts.is_empty() {
            let writable = || volume.deployed_mounts(input.swarm).filter(|mount| !mount.read_only);
            let describe = |part: PathBuf| {
                let is_written = writable().any(|mount| overlap(&part, &volume.mounted_path(mount)));
                (
                    part,
                    MountedPath {
                        is_written,
                        ..MountedPath::default()
                    },
                )
            };
            let paths = parts.into_iter().map(describe).collect();
            updates.push(CopyUpdate {
                left_out,
                ..CopyUpdate::new(input, volume, paths)
            });
        }
    }
    updates
}

impl Comparison<'_> {
    /// Makes the copy of the update's paths equal to the checkout. `remote` has all that is at and below them.
    #[must_use]
    pub fn replace(&self, remote: &RemoteFiles) -> Outcome {
        let mut outcome = Outcome {
            record: self.record.clone(),
            ..Outcome::default()
        };
        let checkout = &self.update.checkout;
        for (path, found) in remote
            .iter()
            .filter(|(path, _)| self.covers(path) && !self.local.contains_key(*path))
        {
            outcome.edits.push(FileEdit {
                path: path.clone(),
                old: Some(found.clone()),
                ..FileEdit::default()
            });
        }
        for (path, known) in outcome.record.files.iter_mut() {
            if self.covers(path) && !self.local.contains_key(path) {
                known.sent = None;
                known.also_in.clear();
                known.own.remove(checkout);
            }
        }
        for (path, file) in self.local.iter().filter(|(path, _)| self.covers(path)) {
            let found = remote.get(path);
            let new = self.with_owner(path, &file.state, found);
            // A directory keeps the mode that a service has set, such as that of a database, unless the user has changed it too.
            let has_user_changed_mode = self.base(path).is_some_and(|base| base.state.mode != new.mode);
            let has_new_mode = new.kind == FileKind::File || has_user_changed_mode;
            let differs = |found: &FileState| !found.has_same_content(&new) || (has_new_mode && found.mode != new.mode);
            if found.is_none_or(differs) {
                outcome.edits.push(self.edit(path, found, new.clone()));
            }
            let known = outcome.record.files.entry(path.clone()).or_default();
            if self.is_restored(path, file) {
                known.own.insert(checkout.clone(), Some(self.own_version(file, &new)));
            } else {
                known.own.remove(checkout);
                known.sent = Some(self.version(file));
            }
            known.supersede(&new);
        }
        if !self.update.paths.values().any(|part| part.is_written) {
            for (_, mounted) in outcome.record.paths.iter_mut().filter(|(path, _)| self.covers(path)) {
                mounted.is_written = false;
            }
        }
        self.reconcile(&mut outcome.record);
        outcome.record.add_fetcher(checkout);
        outcome.in_order()
    }

    /// Returns whether a replaced file may have a service's data, which another checkout's file must not overwrite. A file
    /// that the command names is taken for the user's own work, unless it was fetched.
    fn is_restored(&self, path: &str, file: &LocalFile) -> bool {
        let is_as_sent = self
            .sent(path)
            .is_some_and(|sent| sent.state.has_same_content(&file.state));
        !is_as_sent && (self.has_own_version(path) || !self.is_named(path))
    }

    /// Returns whether the path is one of the update's own, and not merely below one.
    #[must_use]
    pub fn is_named(&self, path: &str) -> bool {
        self.update.paths.contains_key(&self.update.volume.local_path(path))
    }

    /// Takes the copy's version wherever a service has made a change, and for a file that the command names.
    #[must_use]
    pub fn fetch(&self, remote: &RemoteFiles) -> Fetch {
        let mut fetch = Fetch::default();
        let undone = self.changes_before_recovery(remote);
        let mut paths = self.known_paths();
        paths.extend(remote.keys().filter(|path| self.covers(path)));
        for path in paths {
            let local = self.local.get(path).map(|file| &file.state);
            let found = remote.get(path);
            let change = self.change(path);
            let is_named = self.is_named(path);
            let may_be_new = self
                .base(path)
                .is_none_or(|base| *base == Version::unknown() && !is_named);
            let is_edited = matches!(change, Change::Edited(_) | Change::Deleted);
            let is_unsent = is_edited && !is_named && !self.is_conflict(path, change, found, &undone);
            // An edit has put a file or a symlink in place of the directory above it.
            let is_obstructed = fetch.unsent.iter().any(|edited| {
                Path::new(path).starts_with(edited)
                    && self
                        .local
                        .get(edited)
                        .is_none_or(|it| it.state.kind != FileKind::Directory)
            });
            let differs = |local: &FileState| found.is_none_or(|found| !found.has_same_content(local));
            if let Some(local) = local.filter(|local| differs(local))
                && undone.contains(path)
            {
                if local.kind != FileKind::Directory {
                    fetch.set_aside.push(path.clone());
                }
                let list = if found.is_some() {
                    &mut fetch.taken
                } else {
                    &mut fetch.deleted
                };
                list.push(path.clone());
                continue;
            }
            match (local, found) {
                (None, None) => {}
                (Some(local), Some(found)) if local.has_same_content(found) => {}
                _ if is_unsent || is_obstructed => fetch.unsent.push(path.clone()),
                (_, Some(_)) => fetch.taken.push(path.clone()),
                // The only copy of a file that was never sent is not deleted.
                (Some(_), None) if may_be_new => fetch.unsent.push(path.clone()),
                (Some(_), None) => fetch.deleted.push(path.clone()),
            }
        }
        fetch
    }

    /// Returns the record after a fetch, which has left the checkout with the files in `now`.
    #[must_use]
    pub fn after_fetch(&self, remote: &RemoteFiles, now: &LocalFiles) -> SentRecord {
        let mut record = self.record.clone();
        let checkout = &self.update.checkout;
        for (path, file) in now.iter().filter(|(path, _)| self.covers(path)) {
            let Some(found) = remote.get(path).filter(|found| found.has_same_content(&file.state)) else {
                continue;
            };
            let known = record.files.entry(path.clone()).or_default();
            // Other checkouts of the same commit have the file that was here, and it is not their edit.
            if *known == FileRecord::default() {
                let overwritten = self
                    .local
                    .get(path)
                    .filter(|before| !before.state.has_same_content(&file.state));
                known.sent = overwritten.map(|before| self.version(before));
            }
            if let Some(sent) = known.sent.as_mut().filter(|sent| self.is_same(file, sent)) {
                sent.is_superseded = false;
                known.own.remove(checkout);
            } else {
                known.own.insert(checkout.clone(), Some(self.own_version(file, found)));
            }
        }
        for (path, known) in record.files.iter_mut() {
            let is_gone = self.covers(path) && !remote.contains_key(path) && !now.contains_key(path);
            if is_gone {
                known.also_in.clear();
            }
            // The record keeps the sent version, so that other checkouts do not send it again.
            if is_gone && known.sent.is_some() {
                known.own.insert(checkout.clone(), None);
            } else if is_gone {
                known.own.remove(checkout);
            }
        }
        self.reconcile(&mut record);
        record.add_fetcher(checkout);
        record
    }
}
