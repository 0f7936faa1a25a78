//! Keeps a checkout's earlier changes out of a copy that a restore or a failover has replaced.
//!
//! The *checkout* is the project's directory on this machine, and the *copy* is the volume that stands in for it. A
//! *recovery* is a restore or a failover.
//!
//! The record of sent files is stored in the copy, so a recovery takes it back in time too. Whatever the checkout has
//! fetched, edited or deleted since that time then looks like a new edit, and sending it would mix two states of a
//! service's data. Such a change is a conflict until the checkout has been *reconciled* with the path: by a `fetch`, a
//! `replace`, or a command that finds no conflict.

use std::collections::BTreeSet;
use std::path::Path;

use shoal_api::types::{FileKind, Timestamp};

use super::changes::Change;
use super::{Comparison, LocalFile, RemoteFiles};
use crate::limits::RECONCILED_MAX;
use crate::sent_record::{Reconciled, SentRecord};

impl<'a> Comparison<'a> {
    /// Returns the paths whose change in this checkout a restore or a failover may have undone.
    pub(super) fn changes_before_recovery(&self, remote: &RemoteFiles) -> BTreeSet<&'a String> {
        let Some(recovered_at) = self.update.recovered_at else {
            return BTreeSet::new();
        };
        let checkout = &self.update.checkout;
        let fetched_mounts = self.mounts_with_fetched_files(remote);
        let mut undone = BTreeSet::new();
        for path in self.known_paths() {
            let may_predate_recovery = match self.change(path) {
                Change::Edited(file) => file.state.modified <= recovered_at.0.unix_timestamp(),
                // A deletion leaves no modification time.
                Change::Deleted => true,
                Change::None | Change::Missing => continue,
            };
            let Some(mount) = self.written_mount(path) else {
                continue;
            };
            let has_fetched = self.record.fetchers.contains(checkout) || fetched_mounts.contains(mount);
            let has_sent = self.sent(mount).is_some_and(|sent| sent.checkout == *checkout);
            // If this checkout used the mounted path before the recovery, any of its changes may have been undone. A
            // recent modification time does not rule that out, because many tools reset it.
            let may_be_undone = has_fetched || has_sent || may_predate_recovery;
            if may_be_undone && !self.is_reconciled(path, recovered_at) {
                undone.insert(path);
            }
        }
        undone
    }

    /// Returns the writable mounted paths from which this checkout has fetched files.
    fn mounts_with_fetched_files(&self, remote: &RemoteFiles) -> BTreeSet<&str> {
        self.local
            .iter()
            .filter(|(path, file)| self.is_created_by_service(path, file, remote))
            .filter_map(|(path, _)| self.written_mount(path))
            .collect()
    }

    /// Returns the innermost mounted path at or above `path` that a service could write to.
    pub(super) fn written_mount<'p>(&self, path: &'p str) -> Option<&'p str> {
        let mut parents = Path::new(path).ancestors().filter_map(Path::to_str);
        parents.find(|parent| self.record.paths.get(*parent).is_some_and(|mounted| mounted.is_written))
    }

    /// Returns whether a service has created this local file: no checkout has sent it, yet the copy has or had it. Such
    /// a file proves a fetch, even one that the restored record does not know of.
    fn is_created_by_service(&self, path: &str, file: &LocalFile, remote: &RemoteFiles) -> bool {
        if file.state.kind == FileKind::Directory || self.sent(path).is_some() {
            return false;
        }
        let was_fetched_earlier = self.record.files.get(path).is_some_and(|record| !record.own.is_empty());
        was_fetched_earlier || remote.contains_key(path)
    }

    /// Returns whether this checkout has been reconciled with the path since the recovery.
    fn is_reconciled(&self, path: &str, recovered_at: Timestamp) -> bool {
        self.record.reconciled.iter().any(|entry| {
            entry.recovered_at == recovered_at
                && entry.checkout == self.update.checkout
                && Path::new(path).starts_with(&entry.path)
        })
    }

    /// Records that the checkout has been reconciled with the update's paths since the last recovery, so that its
    /// further changes there are ordinary edits. Does nothing if the copy has had no recovery.
    pub(super) fn reconcile(&self, record: &mut SentRecord) {
        let Some(recovered_at) = self.update.recovered_at else {
            return;
        };
        record.reconciled.retain(|entry| entry.recovered_at == recovered_at);
        for path in self.update.outermost_paths() {
            let checkout = self.update.checkout.clone();
            let entry = Reconciled {
                recovered_at,
                checkout,
                path: self.update.volume.key(path),
            };
            if !record.reconciled.contains(&entry) {
                record.reconciled.push(entry);
            }
        }
        let excess = record.reconciled.len().saturating_sub(RECONCILED_MAX);
        record.reconciled.drain(..excess);
    }
}
