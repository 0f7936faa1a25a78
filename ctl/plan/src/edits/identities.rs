//! Records which local directories stand for the copy's paths after `replace` and `fetch`, so that later commands
//! recognize a rename. Neither command changes which checkout was the last to send a path.

use super::Comparison;
use crate::disk::Disk;
use crate::limits::ORIGINS_MAX;
use crate::origins::{origin_of, own_origin};
use crate::sent_record::SentRecord;

/// A mounted directory of the checkout, with its [origins](crate::origins).
struct LocalDirectory {
    inner: String,
    own: String,
    in_checkout: String,
}

impl Comparison<'_> {
    /// Records the directories that have replaced the copy's, even if they stood for other paths before.
    pub fn record_replaced_directories(&self, disk: &dyn Disk, record: &mut SentRecord) {
        for directory in self.local_directories(disk) {
            for known in record.paths.values_mut() {
                known.origins.retain(|origin| *origin != directory.own);
            }
            directory.enter(record);
        }
    }

    /// Records the identities of the fetched directories that the record lacks, such as newly created ones.
    pub fn record_fetched_directories(&self, disk: &dyn Disk, record: &mut SentRecord) {
        for directory in self.local_directories(disk) {
            let is_known = record
                .paths
                .values()
                .any(|known| known.origins.contains(&directory.own));
            if !is_known {
                directory.enter(record);
            }
        }
    }

    /// Returns the directories at or below the update's paths that some checkout has sent.
    fn local_directories(&self, disk: &dyn Disk) -> Vec<LocalDirectory> {
        let mut directories = Vec::new();
        for (inner, mounted) in &self.record.paths {
            let path = self.update.volume.local_path(inner);
            if (self.is_named(inner) || self.covers(inner))
                && !mounted.origins.is_empty()
                && let Some(own) = own_origin(disk, &path)
                && let Some(in_checkout) = origin_of(disk, self.directory, &path)
                && own != in_checkout
            {
                directories.push(LocalDirectory {
                    inner: inner.clone(),
                    own,
                    in_checkout,
                });
            }
        }
        directories
    }
}

impl LocalDirectory {
    fn enter(self, record: &mut SentRecord) {
        let origins = &mut record.paths.entry(self.inner).or_default().origins;
        // Make room for both origins.
        let excess = origins.len().saturating_sub(ORIGINS_MAX - 2);
        origins.drain(..excess);
        let position = origins.iter().position(|origin| *origin == self.in_checkout);
        if position.is_none() {
            origins.insert(0, self.in_checkout);
        }
        origins.insert(position.unwrap_or(0), self.own);
    }
}
