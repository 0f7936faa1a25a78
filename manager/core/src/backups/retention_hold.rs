//! Holds retention while a restore runs, and after it has failed. New backups have the data that the restore is to
//! replace, and must not displace the one that the user wants.
//!
//! Only the record whose restore has failed stores a hold. It applies to every backup of the same data, because
//! another service's backups may be the only ones that can be read, and the first service may have been removed.

use shoal_proto::model::{BackupRecord, RetentionHold, SwitchCause, Timestamp, Tree};

use super::slot::overlaps_a_directory;
use crate::limits::RETENTION_HOLD;
use crate::store::Tables;

/// A retention rule that keeps every backup. Without any rules, a node would not protect the last backup before a loss
/// of data either.
pub(super) const KEEP_ALL: &str = "within=100y";

/// Returns the record's new hold for a restore that fails now.
pub(super) fn after_failure(record: &BackupRecord, now: Timestamp) -> RetentionHold {
    let earlier = record.retention_hold.as_ref();
    let trees = match &record.switch {
        Some(switch) => switch.point.trees.clone(),
        None => earlier.map(|hold| hold.trees.clone()).unwrap_or_default(),
    };
    RetentionHold {
        since: earlier.map_or(now, |hold| hold.since),
        until: now + RETENTION_HOLD,
        trees,
    }
}

/// Returns the time of the first failed restore that holds the retention of the record's backups of these trees.
pub(super) fn held_since(tables: &Tables, record: &BackupRecord, trees: &[Tree]) -> Option<Timestamp> {
    let holds = tables.backup_records().filter_map(|other| {
        let hold = other.retention_hold.as_ref()?;
        let has_same_data = other.service == record.service || overlap(&hold.trees, trees);
        has_same_data.then_some(hold.since)
    });
    holds.min()
}

/// Returns whether retention must spare the record's backups of these trees.
pub(super) fn is_held(tables: &Tables, record: &BackupRecord, trees: &[Tree]) -> bool {
    let has_restore = tables.backup_records().any(|other| is_restoring(other, record, trees));
    has_restore || held_since(tables, record, trees).is_some()
}

/// Returns whether `restored` has a restore of one of these trees, or of any replica of the record's service. The
/// replicas share a repository, and the user may restore each in turn.
pub(super) fn is_restoring(restored: &BackupRecord, record: &BackupRecord, trees: &[Tree]) -> bool {
    let Some(switch) = &restored.switch else { return false };
    let has_same_data = restored.service == record.service || overlap(&switch.point.trees, trees);
    switch.cause == SwitchCause::Restore && has_same_data
}

fn overlap(trees: &[Tree], others: &[Tree]) -> bool {
    trees.iter().any(|tree| match tree {
        Tree::Volume(_) => others.contains(tree),
        Tree::Directory { path, .. } => overlaps_a_directory(others, path),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_the_same_data_as_one_inside_or_around_it() {
        let directory = |target: &str, path: &str| {
            [Tree::Directory {
                name: format!("bind:{target}"),
                path: path.to_owned(),
            }]
        };
        let restored = directory("data", "/srv/shop");
        for (path, is_same) in [
            ("/srv/shop", true),
            ("/srv/shop/uploads", true),
            ("/srv", true),
            ("/srv/shopping", false),
        ] {
            assert_eq!(overlap(&restored, &directory("files", path)), is_same, "{path}");
        }
    }
}
