//! Relates the data that a recovered swarm had on its old nodes to services and backups.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    Activity, BackupRecord, LostData, LostDataState, NodeId, Service, SwarmRecovery, Switch, Timestamp, Tree,
};

use super::backed_up::{BackedUpSlot, has_path, has_tree, is_linked};
use super::lost_origins;
use crate::plan::Step;
use crate::store::Tables;
use crate::store::mounts::{file_paths, overlap};

/// Returns whether the two are the same data, or one is a directory inside the other.
pub(crate) fn share_files(one: &LostData, other: &LostData) -> bool {
    one.node == other.node && overlap(&one.name, &other.name)
}

/// Returns the lost data, whether or not it is back, except for that of services which have since been removed.
pub(crate) fn in_use(tables: &Tables) -> impl Iterator<Item = &LostData> {
    let all = tables.recovery().into_iter().flat_map(|recovery| &recovery.data);
    all.filter(|data| data.services().any(|name| tables.service_named(name).is_some()))
}

pub(crate) fn missing(tables: &Tables) -> impl Iterator<Item = &LostData> {
    in_use(tables).filter(|data| data.state == LostDataState::Missing)
}

/// Returns the service's slots for which data was restored.
pub(crate) fn restored_slots(tables: &Tables, service: &str) -> BTreeSet<u64> {
    let all = tables.recovery().into_iter().flat_map(|recovery| &recovery.data);
    let restored = all.filter(|data| data.state == LostDataState::Restored);
    let users = restored.flat_map(|data| &data.users);
    users
        .filter(|(name, slot)| name == service && *slot > 0)
        .map(|(_, slot)| *slot)
        .collect()
}

/// Returns missing data for which the service must wait. That includes all data of the services with which it shares
/// some, because their restore replaces the shared part too.
pub(crate) fn awaited_by<'a>(tables: &'a Tables, service: &str) -> Option<&'a LostData> {
    let all = &tables.recovery()?.data;
    let own: Vec<&LostData> = all.iter().filter(|data| data.is_used_by(service)).collect();
    let shared = all.iter().filter(|data| own.iter().any(|own| share_files(own, data)));
    let sharers: BTreeSet<&str> = shared.flat_map(|data| data.services()).collect();
    missing(tables).find(|data| data.services().any(|name| sharers.contains(name)))
}

/// Returns whether a backup of the record with these trees holds the data.
pub(crate) fn is_in_backup(data: &LostData, record: &BackupRecord, trees: &[Tree]) -> bool {
    let is_user = data
        .users
        .iter()
        .any(|(service, slot)| *service == record.service && *slot == record.slot);
    let is_in_directory = has_path(trees.iter(), &data.name) && !is_linked(record, &data.name);
    is_user && (has_tree(trees, &data.name) || is_in_directory)
}

/// Returns the records whose backups should hold the data.
pub(crate) fn holders<'a>(tables: &'a Tables, data: &LostData) -> Vec<&'a Arc<BackupRecord>> {
    data.users
        .iter()
        .filter_map(|(service, slot)| tables.backup_record_of(service, *slot))
        .filter(|record| record.repository.is_some() && holds(tables, record, data))
        .collect()
}

fn holds(tables: &Tables, record: &BackupRecord, data: &LostData) -> bool {
    is_in_backup(data, record, &BackedUpSlot::new(tables, record).trees())
}

/// Returns the time of the record's last known backup. The repository may have later ones.
///
/// A backup that was restored before the recovery counts from that restore. It then wins over the backups that other
/// services had made of the replaced data, and those still bring back the rest of their data.
pub(crate) fn last_backup_at(tables: &Tables, record: &BackupRecord) -> Option<Timestamp> {
    let made_at = record.backup.as_ref()?.at;
    if let Some(rejected) = record.rejected
        && rejected.after == made_at
        && tables
            .recovery()
            .is_some_and(|recovery| rejected.until < recovery.began_at)
    {
        return Some(rejected.until);
    }
    Some(made_at)
}

/// Like [`last_backup_at`], if that backup has the data and no restore has passed over it.
pub(crate) fn backed_up_at(tables: &Tables, record: &BackupRecord, data: &LostData) -> Option<Timestamp> {
    let point = record.backup.as_ref()?;
    if is_rejected(record) || !is_in_backup(data, record, &point.trees) {
        return None;
    }
    last_backup_at(tables, record)
}

/// Returns whether a restore of another user of the data has passed over the record's last backup.
pub(crate) fn is_rejected(record: &BackupRecord) -> bool {
    let last = record.backup.as_ref().zip(record.rejected);
    last.is_some_and(|(point, rejected)| rejected.contains(point.at))
}

/// Returns whether a restore has passed over the slot's last backup, and no other has been tried since.
pub(crate) fn has_rejected_last_backup(record: &BackupRecord) -> bool {
    let last = record.outcomes.get(&Activity::Backup);
    let backup = last.and_then(|last| last.details.backup.as_ref());
    backup
        .zip(record.rejected)
        .is_some_and(|((_, at), rejected)| rejected.contains(*at))
}

/// Returns whether a restore up to `at` is the recovery's own. Its hints print its time, of which a request keeps only
/// whole seconds.
pub(crate) fn is_time_of(recovery: &SwarmRecovery, at: Timestamp) -> bool {
    at <= recovery.until && recovery.until.since(at) < Duration::from_secs(1)
}

/// Returns whether the recovery has restored a directory of an old node that is or contains this path.
pub(crate) fn has_restored_path(tables: &Tables, old_node: NodeId, path: &str) -> bool {
    let mut all = tables.recovery().into_iter().flat_map(|recovery| &recovery.data);
    all.any(|data| {
        data.state == LostDataState::Restored && data.node == old_node && Path::new(path).starts_with(&data.name)
    })
}

/// Returns the node on which the recovery has put a host path that the slot mounts. For data that was given up, that is
/// the node which the plan names, where the user may have put the files. A later service is not tied to that node,
/// because the files may have moved on.
pub(crate) fn node_of_paths(tables: &Tables, service: &Service, slot: u64) -> Option<NodeId> {
    let recovery = tables.recovery()?;
    if service.meta.created_at > recovery.began_at {
        return None;
    }
    // With one old node, even a slot that had never run would have found the files.
    let had_one_node = lost_origins::latest(recovery).len() == 1;
    let is_used = |data: &LostData| {
        let is_listed = data.users.contains(&(service.spec.name.clone(), slot));
        is_listed || (had_one_node && file_paths(&service.spec.task).any(|path| overlap(path.source, &data.name)))
    };
    // A restored volume has a record, and a group finds the node with its volumes by itself.
    let needs_tie = |data: &LostData| match data.state {
        LostDataState::Missing => false,
        LostDataState::Restored => data.name.starts_with('/'),
        LostDataState::GivenUp => data.name.starts_with('/') || !service.spec.has_home(),
    };
    let data = recovery.data.iter().find(|data| needs_tie(data) && is_used(data))?;
    let old_node = recovery.old_nodes.iter().find(|old| old.id == data.node);
    data.target.or_else(|| old_node?.successor)
}

pub(crate) fn was_tried(record: &BackupRecord) -> bool {
    record.switch.is_some() || record.outcomes.contains_key(&Activity::Restore)
}

/// Returns whether the record is restored for its other data, and a later backup of this data has yet to follow.
///
/// If the later backup holds all of the record's data, only a user restores the record, and that choice stands.
pub(crate) fn awaits_later_backup(tables: &Tables, record: &BackupRecord, data: &LostData) -> bool {
    if data.state != LostDataState::Missing {
        return false;
    }
    holders(tables, data)
        .into_iter()
        .filter(|other| !was_tried(other) && backed_up_at(tables, other, data) > backed_up_at(tables, record, data))
        .any(|later| in_use(tables).any(|part| holds(tables, record, part) && !holds(tables, later, part)))
}

/// Returns the step that marks the lost data which a finished restore has brought back, if there is any.
pub(crate) fn mark_restored(tables: &Tables, record: &BackupRecord, switch: &Switch) -> Option<Step> {
    let stored = tables.recovery()?;
    let mut recovery = stored.clone();
    for data in &mut recovery.data {
        if data.state != LostDataState::Restored && is_in_backup(data, record, &switch.point.trees) {
            if !awaits_later_backup(tables, record, data) {
                data.state = LostDataState::Restored;
            }
            data.target = Some(switch.to.node);
        }
    }
    (recovery != *stored).then(|| Step::SetRecovery(Box::new(recovery)))
}
