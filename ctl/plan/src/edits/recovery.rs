//! Keeps a checkout's earlier changes out of a copy that a restore or a failover has replaced.
//!
//! The record of sent files is stored in the copy, so it is restored too. Later fetches, edits and deletions then look like
//! new edits, and sending them would mix two states of a service's data. Such a change is a conflict until the checkout has
//! been reconciled with the path: by a `fetch`, a `replace`, or a command that finds no conflict.

use std::path::Path;

use super::{Change, Comparison};
use crate::limits::RECONCILED_MAX;
use crate::sent_record::{Reconciled, SentRecord};

impl Comparison<'_> {
    /// Returns whether a restore or a failover may have undone the checkout's change of the path.
    pub(super) fn predates_recovery(&self, path: &str) -> bool {
        let Some(recovered_at) = self.update.recovered_at else { return false };
        let checkout = &self.update.checkout;
        let is_older = match self.change(path) {
            Change::Edited(file) => file.state.modified <= recovered_at.0.unix_timestamp(),
            Change::Deleted => true,
            Change::None | Change::Missing => return false,
        };
        let mut parents = Path::new(path).ancestors().filter_map(Path::to_str);
        let Some(written) = parents.find(|parent| self.record.paths.get(*parent).is_some_and(|it| it.is_written))
        else {
            return false;
        };
        let is_reconciled = self.record.reconciled.iter().any(|it| {
            it.recovered_at == recovered_at && it.checkout == *checkout && Path::new(path).starts_with(&it.path)
        });
        // Many tools reset a file's modification time, so only a checkout that the record does not know is judged by it.
        let was_in_use = self.record.fetchers.contains(checkout)
            || self.sent(written).is_some_and(|sent| sent.checkout == *checkout);
        !is_reconciled && (was_in_use || is_older)
    }

    /// Records that the checkout's further changes of the update's paths are edits.
    pub(super) fn reconcile(&self, record: &mut SentRecord) {
        let Some(recovered_at) = self.update.recovered_at else { return };
        record.reconciled.retain(|it| it.recovered_at == recovered_at);
        for path in self.update.outermost_paths() {
            let checkout = self.update.checkout.clone();
            let entry = Reconciled { recovered_at, checkout, path: self.update.volume.key(path) };
            if !record.reconciled.contains(&entry) {
                record.reconciled.push(entry);
            }
        }
        record.reconciled.drain(..record.reconciled.len().saturating_sub(RECONCILED_MAX));
    }
}
