//! Finds the backup record from which lost data is restored, and tells how far that has come.

use std::path::Path;
use std::sync::Arc;

use shoal_proto::model::{Activity, BackupRecord, LostData, LostDataState, Timestamp};

use crate::store::Tables;
use crate::volumes::backed_up::{BackedUpSlot, paths_in};
use crate::volumes::lost::{
    awaits_later_backup, backed_up_at, holders, is_in_backup, is_rejected, last_backup_at, was_tried,
};

/// Returns the record whose backups should hold the data. Of several, it prefers, in this order:
///
/// 1. For restored data, the record that was restored last, whose files are there.
/// 2. One whose last backup no restore has passed over.
/// 3. One that has been tried, so that the choice stays the same, unless that backup turned out to lack the data.
/// 4. The later backup of the data, the later backup at all, and then more trees.
pub(super) fn source<'a>(tables: &'a Tables, data: &LostData) -> Option<&'a Arc<BackupRecord>> {
    holders(tables, data).into_iter().max_by_key(|record| {
        let has_lacked_it = has_succeeded(record) && backed_up_at(tables, record, data).is_none();
        let is_chosen = was_tried(record) && !has_lacked_it && !awaits_later_backup(tables, record, data);
        let trees = BackedUpSlot::new(tables, record).trees();
        let mut restored_at = None;
        if data.state == LostDataState::Restored
            && has_succeeded(record)
            && backed_up_at(tables, record, data).is_some()
        {
            restored_at = record.outcomes.get(&Activity::Restore).map(|outcome| outcome.at);
        }
        (
            restored_at,
            !is_rejected(record),
            is_chosen,
            backed_up_at(tables, record, data),
            last_backup_at(tables, record),
            trees.len(),
        )
    })
}

pub(super) fn has_succeeded(record: &BackupRecord) -> bool {
    let outcome = record.outcomes.get(&Activity::Restore);
    outcome.is_some_and(|outcome| outcome.failures == 0)
}

/// Returns the ID of the record's last known backup, if that lacks the data.
pub(super) fn backup_without(record: &BackupRecord, data: &LostData) -> Option<String> {
    let point = record.backup.as_ref()?;
    if is_in_backup(data, record, &point.trees) {
        return None;
    }
    let (id, _) = record.outcomes.get(&Activity::Backup)?.details.backup.as_ref()?;
    Some(id.clone())
}

/// Returns whether `missing` still needs an older backup than the record's, whose restore would replace `part`.
pub(super) fn awaits_older_backup(
    tables: &Tables,
    missing: &[LostData],
    record: &BackupRecord,
    part: &LostData,
) -> bool {
    holders(tables, part)
        .into_iter()
        .filter(|other| !has_succeeded(other) && last_backup_at(tables, other) < last_backup_at(tables, record))
        .any(|older| {
            let mut needed = missing.iter().filter_map(|data| source(tables, data));
            needed.any(|other| other.id == older.id)
        })
}

/// Sorts the restores. Where backups share files, the last restore wins, and must be the one that the plan shows. So a
/// directory comes after those that contain it, and otherwise the backup that [`source`] prefers comes last.
pub(super) fn restore_order(
    tables: &Tables,
    all: &[LostData],
    data: &LostData,
) -> Option<(usize, Option<Timestamp>, usize)> {
    let record = source(tables, data)?;
    let trees = BackedUpSlot::new(tables, record).trees();
    let (parts, others): (Vec<&LostData>, Vec<&LostData>) =
        all.iter().partition(|data| is_in_backup(data, record, &trees));
    let containing = others.iter().filter(|other| {
        parts
            .iter()
            .any(|part| part.node == other.node && Path::new(&part.name).starts_with(&other.name))
    });
    Some((containing.count(), last_backup_at(tables, record), trees.len()))
}

/// Returns whether a restore is in progress for one of the data's users.
pub(super) fn is_restoring(tables: &Tables, data: &LostData) -> bool {
    let mut records = data
        .users
        .iter()
        .filter_map(|(service, slot)| tables.backup_record_of(service, *slot));
    records.any(|record| record.switch.is_some())
}

/// Returns why missing data has not come back, or `None` if its restore has yet to begin or end.
pub(super) fn problem(tables: &Tables, data: &LostData) -> Option<String> {
    let Some(record) = source(tables, data) else {
        return Some("it has no backup".to_owned());
    };
    if is_restoring(tables, data) {
        return None;
    }
    if !data.error.is_empty() {
        return Some(data.error.clone());
    }
    let outcome = record.outcomes.get(&Activity::Restore)?;
    if outcome.failures > 0 {
        return Some(outcome.message.clone());
    }
    let mut restored = record.backup.iter();
    if restored.any(|point| paths_in(&point.trees, &data.name).next().is_some()) {
        return Some(format!(
            "the backup of {} has only directories inside it, which are back and stay",
            record.subject()
        ));
    }
    if record.rejected.is_some() {
        return Some(format!(
            "the backup of {} lacks it, but the later ones that a restore has passed over may have it: \
             `shoal backup ls` lists them, and `shoal backup restore --at` restores one",
            record.subject()
        ));
    }
    Some(format!("the backup of {} lacks it", record.subject()))
}
