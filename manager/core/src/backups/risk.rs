//! Finds the backup or standby copy that would remain of a volume after the loss of nodes, and which writes it lacks.

use std::collections::BTreeSet;

use shoal_proto::model::{Activity, BackupRecord, NodeId, RecoveryPoint, Timestamp, VolumeRecord};

use super::slot::users_of;
use crate::names::{node_name, utc};
use crate::store::Tables;
use crate::volumes::backed_up::{backup_records_of, has_tree, is_up};

/// Returns the time of the newest copy that would remain without the `lost` nodes, and a description of the writes that
/// it lacks.
pub(crate) fn recovery(tables: &Tables, volume: &VolumeRecord, lost: &BTreeSet<NodeId>) -> Option<(Timestamp, String)> {
    let covers = |point: &RecoveryPoint| has_tree(&point.trees, &volume.name);
    let survives = |node: NodeId| !lost.contains(&node) && is_up(tables, node);
    // Several slots may share the volume, and a copy of any of them may hold it.
    let sharing = tables
        .copy_records(volume.node, &volume.name)
        .filter(|other| other.is_current);
    let mut copies = Vec::new();
    let users = sharing.filter_map(|other| other.user.as_ref());
    for record in users.flat_map(|user| backup_records_of(tables, &user.service_name, user.slot)) {
        if let Some(standby) = &record.standby
            && covers(&standby.point)
            && survives(standby.copy.node)
        {
            copies.push((
                standby.point.at,
                format!("standby on {}", node_name(tables, standby.copy.node)),
            ));
        }
        if let (Some(point), Some((location, _))) = (&record.backup, &record.repository)
            && covers(point)
            && !has_failed_verification(tables, record)
        {
            let place = if location.starts_with('/') {
                format!("backup, if {location} outlives the host")
            } else {
                "backup".to_owned()
            };
            copies.push((point.at, place));
        }
    }
    copies
        .into_iter()
        .max()
        .map(|(at, place)| (at, format!("writes since {} ({place})", utc(at))))
}

/// Returns whether the slot's repository may be damaged. Any slot that shares it may have verified it.
pub(super) fn has_failed_verification(tables: &Tables, record: &BackupRecord) -> bool {
    let Some((location, _)) = &record.repository else {
        return false;
    };
    let outcomes = users_of(tables, location).filter_map(|user| user.outcomes.get(&Activity::Verify));
    outcomes
        .max_by_key(|outcome| outcome.at)
        .is_some_and(|outcome| outcome.failures > 0)
}

/// The warning of a backup that follows a failed verification.
pub(super) const DAMAGE_WARNING: &str = "the repository failed its last verification, and this backup may reuse damaged \
    data: repair or replace the repository, and run shoal backup verify";

/// Begins a node's warning that it could not apply the retention rules.
pub(super) const RETENTION_WARNING: &str = "old backups were not removed";

/// The words, in lower case, with which storages refuse to delete a file.
const DELETION_REFUSALS: [&str; 6] = [
    "forbidden",
    "denied",
    "unauthorized",
    "not authorized",
    "not permitted",
    "not allowed",
];

/// Returns why the last backup could not apply the retention rules. The text begins with a colon.
pub(crate) fn retention_error(record: &BackupRecord) -> Option<&str> {
    let warnings = &record.outcomes.get(&Activity::Backup)?.details.warning;
    // It is the last of the node's warnings.
    let (_, error) = warnings.split_once(RETENTION_WARNING)?;
    Some(error.trim_end_matches(DAMAGE_WARNING).trim_end_matches("; "))
}

/// Returns the [`retention_error`] if the storage has refused the deletion, as an append-only one does. Other errors,
/// such as a stale lock or a lost connection, usually end by themselves.
pub(crate) fn retention_refusal(record: &BackupRecord) -> Option<&str> {
    let error = retention_error(record)?;
    let lower_case = error.to_lowercase();
    let is_refusal = DELETION_REFUSALS.iter().any(|words| lower_case.contains(words));
    is_refusal.then_some(error)
}

/// Returns whether the record's last verification or drill has failed.
pub(super) fn has_failed_proof(record: &BackupRecord) -> bool {
    let mut outcomes = PROOFS.iter().filter_map(|activity| record.outcomes.get(activity));
    outcomes.any(|outcome| outcome.failures > 0)
}

/// The activities that show whether backups can be restored.
pub(super) const PROOFS: [Activity; 2] = [Activity::Verify, Activity::Drill];

/// Formats the time between two instants, rounded up to a second.
pub(super) fn age(now: Timestamp, earlier: Timestamp) -> String {
    format!(
        "{:#}",
        jiff::SignedDuration::from_secs(now.since(earlier).as_secs_f64().ceil() as i64)
    )
}
