//! Handles the requests of a recovery: to restore the lost data on the new nodes, and to resume what is paused.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::path::Path;

use shoal_proto::model::{
    BackupAction, BackupRecord, ControlError, ControlErrorKind, ControlReply, LostData, LostDataState, NodeId,
    RecoveryAction, RecoveryMode, RejectedBackups, SwarmRecovery, TaskState,
};
use shoal_syntax::label::FLOATING_PAUSED;

use super::sources::{awaits_older_backup, has_succeeded, is_restoring, problem, restore_order, source};
use super::successors;
use super::view::view;
use crate::backups;
use crate::names::{node_name, truncate_middle};
use crate::random::Random;
use crate::store::mounts::overlap;
use crate::store::{PendingState, Tables};
use crate::volumes::backed_up::BackedUpSlot;
use crate::volumes::lost::{holders, is_in_backup, share_files};
use crate::volumes::lost_origins;

pub(crate) fn apply(
    pending: &mut PendingState,
    random: &mut Random,
    action: &RecoveryAction,
) -> Result<ControlReply, ControlError> {
    let refusal = |text: &str| ControlError::new(ControlErrorKind::FailedPrecondition, text);
    let Some(mut recovery) = pending.tables().recovery().cloned() else {
        return Err(refusal(
            "this swarm was not recovered with `shoal swarm create --restore`",
        ));
    };
    match (action, recovery.mode) {
        (RecoveryAction::Restore { start_empty }, _) => {
            give_up(pending.tables(), &mut recovery, start_empty)?;
            keep_restored_files(pending, &mut recovery, start_empty)?;
            successors::assign(pending, &mut recovery);
            begin_restores(pending, random, &mut recovery);
        }
        (RecoveryAction::Resume, RecoveryMode::Drill) => {
            return Err(refusal(
                "a drill cannot take the old swarm's place: recover on empty hosts, without --drill",
            ));
        }
        // A backup of this state would lack the old nodes' labels and constraints.
        (RecoveryAction::Resume, RecoveryMode::Paused) if !recovery.has_new_nodes => {
            return Err(refusal(
                "the recovery has not restored any data yet: run the same `shoal swarm create --restore` command again",
            ));
        }
        (RecoveryAction::Resume, RecoveryMode::Paused) => {
            reject_later_backups(pending, &recovery);
            recovery.mode = RecoveryMode::Resumed;
            pending.change_cluster(|cluster| {
                cluster.spec.labels.remove(FLOATING_PAUSED);
            });
        }
        (RecoveryAction::Resume, RecoveryMode::Resumed) => {}
    }
    pending.change_cluster(|cluster| cluster.recovery = Some(Box::new(recovery)));
    Ok(ControlReply::Recovery(
        view(pending.tables(), pending.now()).map(Box::new),
    ))
}

/// Keeps the backups after the recovery's time out of the next recovery, for the data that is not back. A finished
/// restore has done that for the rest.
fn reject_later_backups(pending: &mut PendingState, recovery: &SwarmRecovery) {
    if recovery.until == recovery.began_at {
        return;
    }
    let tables = pending.tables();
    let missing = recovery.data.iter().filter(|data| data.state == LostDataState::Missing);
    let records: Vec<_> = missing.flat_map(|data| holders(tables, data)).cloned().collect();
    for record in records {
        let mut rejected = RejectedBackups {
            after: recovery.until,
            until: pending.now(),
        };
        // An earlier restore still counts if no backup has followed it.
        if let Some(earlier) = record.rejected
            && record.backup.as_ref().is_none_or(|last| last.at <= earlier.until)
        {
            rejected.after = earlier.after;
        }
        pending.change(record.id, |record| record.rejected = Some(rejected));
    }
}

/// Gives up the data with these names, as far as it cannot be restored.
fn give_up(tables: &Tables, recovery: &mut SwarmRecovery, names: &[String]) -> Result<(), ControlError> {
    for name in names {
        if !recovery.data.iter().any(|data| data.name == *name) {
            let text = format!("the old swarm had no volume or host path {name:?}: take its name from the plan");
            return Err(ControlError::new(ControlErrorKind::Invalid, truncate_middle(text)));
        }
    }
    for data in &mut recovery.data {
        if data.state == LostDataState::Missing && names.contains(&data.name) && problem(tables, data).is_some() {
            data.state = LostDataState::GivenUp;
        }
    }
    Ok(())
}

/// Gives up the backups of the named paths that lie in a restored one. Their services start on that one's node.
fn keep_restored_files(
    pending: &mut PendingState,
    recovery: &mut SwarmRecovery,
    names: &[String],
) -> Result<(), ControlError> {
    let tables = pending.tables();
    let mut restored = recovery.data.clone();
    restored.retain(|data| data.state == LostDataState::Restored);
    let mut homes = Vec::new();
    for data in &mut recovery.data {
        if data.state != LostDataState::Missing || !names.contains(&data.name) || is_restoring(tables, data) {
            continue;
        }
        let outer = restored
            .iter()
            .find(|outer| outer.node == data.node && Path::new(&data.name).starts_with(&outer.name));
        let Some(outer) = outer else { continue };
        let has_group = data
            .services()
            .filter_map(|name| tables.service_named(name))
            .any(|user| user.spec.has_home());
        if has_group && tables.nodes().count() > 1 {
            let text = format!(
                "the services of {:?} could start on a node without those files: remove --start-empty, and restore their own backup",
                data.name
            );
            return Err(ControlError::new(
                ControlErrorKind::FailedPrecondition,
                truncate_middle(text),
            ));
        }
        data.state = LostDataState::GivenUp;
        data.target = outer.target;
        homes.extend(source(tables, data).map(|record| (record.id, outer.target)));
    }
    for (id, home) in homes {
        pending.change(id, |record| {
            record.home = home;
            record.lost_at = None;
            // The directory has a new identity, as after a restore.
            if let Some(backup) = &mut record.backup {
                backup.identities.clear();
            }
        });
    }
    Ok(())
}

/// Begins a restore for all missing data that has a backup. Of the backups that share some data, one begins at a time.
fn begin_restores(pending: &mut PendingState, random: &mut Random, recovery: &mut SwarmRecovery) {
    let mut tried = BTreeSet::new();
    let mut missing = recovery.data.clone();
    missing.retain(|data| data.state == LostDataState::Missing);
    let latest: BTreeSet<NodeId> = lost_origins::latest(recovery).iter().map(|old| old.id).collect();
    missing.sort_by_cached_key(|data| {
        // Data that was in use comes first, so that no other data of its name takes its place.
        let was_left_out = !latest.contains(&data.node);
        let tables = pending.tables();
        let order = restore_order(tables, &recovery.data, data);
        // Of the replicas of a stopped service, the one that ran last comes first. An older state does not record
        // that, and only the times of the backups suggest it.
        let mut retired_rank = None;
        if was_scaled_away(tables, data) {
            let idle_since = source(tables, data).and_then(|record| record.idle_since);
            retired_rank = Some(order.map(|(depth, backed_up_at, _)| (depth, Reverse((idle_since, backed_up_at)))));
        }
        (was_left_out, retired_rank, order)
    });
    for wanted in &missing {
        let tables = pending.tables();
        let Some(record) = source(tables, wanted).cloned() else {
            continue;
        };
        let trees = BackedUpSlot::new(tables, &record).trees();
        let is_part = |data: &LostData| is_in_backup(data, &record, &trees);
        let parts: Vec<&LostData> = recovery.data.iter().filter(|data| is_part(data)).collect();
        let follows_older = parts
            .iter()
            .any(|part| awaits_older_backup(tables, &missing, &record, part));
        let is_shared = |data: &&LostData| parts.iter().any(|part| share_files(part, data));
        let must_wait = recovery
            .data
            .iter()
            .filter(is_shared)
            .any(|data| is_restoring(tables, data));
        if has_succeeded(&record) || follows_older || must_wait || !tried.insert(record.id) {
            continue;
        }
        let outcome = begin_restore(pending, random, recovery, &record, &parts);
        for data in &mut recovery.data {
            if data.state == LostDataState::Missing && is_part(data) {
                data.target = outcome.as_ref().ok().copied();
                data.error = outcome.clone().err().unwrap_or_default();
            }
        }
    }
}

/// Returns whether only replicas that no longer exist have used the data.
fn was_scaled_away(tables: &Tables, data: &LostData) -> bool {
    !data.users.iter().any(|(name, slot)| {
        let Some(service) = tables.service_named(name) else {
            return false;
        };
        let mut tasks = tables.service_tasks(service.id);
        service.spec.has_home() || tasks.any(|task| task.slot == *slot && task.desired != TaskState::Remove)
    })
}

/// Begins to restore the record's backup, which holds `parts`, on the first node that can take it. Returns that node.
fn begin_restore(
    pending: &mut PendingState,
    random: &mut Random,
    recovery: &SwarmRecovery,
    record: &BackupRecord,
    parts: &[&LostData],
) -> Result<NodeId, String> {
    let restored = parts.iter().find(|data| data.state == LostDataState::Restored);
    // A part that an older backup has brought back still counts as missing.
    let home_of_older = parts
        .iter()
        .flat_map(|part| holders(pending.tables(), part))
        .find(|other| has_succeeded(other))
        .and_then(|other| other.home);
    let nodes = match restored.and_then(|data| data.target).or(home_of_older) {
        Some(node) => {
            follow_shared_data(pending, record, node);
            vec![node]
        }
        None => free_nodes(pending.tables(), recovery, parts),
    };
    let mut first_error = None;
    for node in nodes {
        let action = BackupAction::Restore {
            at: Some(recovery.until),
            node: Some(node.to_string()),
        };
        match backups::requests::apply(pending, random, &record.subject(), &action) {
            Ok(_) => return Ok(node),
            Err(error) => first_error = first_error.or(Some(error.message)),
        }
    }
    let fix = if recovery.mode == RecoveryMode::Drill {
        "begin a new drill with more hosts"
    } else {
        "add one with `shoal node add`"
    };
    Err(first_error.unwrap_or_else(|| format!("every node has other data of that name: {fix}")))
}

/// Returns the nodes on which `parts` would replace no data of another old node, with their old node's successor first.
fn free_nodes(tables: &Tables, recovery: &SwarmRecovery, parts: &[&LostData]) -> Vec<NodeId> {
    let collides = |other: &LostData| {
        parts
            .iter()
            .any(|part| part.node != other.node && overlap(&part.name, &other.name))
    };
    let colliding = recovery.data.iter().filter(|other| collides(other));
    let taken: BTreeSet<NodeId> = colliding.filter_map(|other| other.target).collect();
    let old = recovery
        .old_nodes
        .iter()
        .find(|old| parts.iter().any(|part| part.node == old.id));
    let successor = old.and_then(|old| old.successor);
    let mut nodes: Vec<NodeId> = tables
        .nodes()
        .map(|node| node.id)
        .filter(|id| !taken.contains(id))
        .collect();
    nodes.sort_by_key(|id| Some(*id) != successor);
    nodes
}

/// Makes `node`, on which another service's backup has restored a shared volume, the slot's home. A restore replaces a
/// volume that others use only there.
fn follow_shared_data(pending: &mut PendingState, record: &BackupRecord, node: NodeId) {
    let hostname = node_name(pending.tables(), node);
    let volumes = BackedUpSlot::new(pending.tables(), record).needed_volumes();
    for volume in volumes {
        pending.change(volume.id, |volume| {
            volume.node = node;
            volume.hostname.clone_from(&hostname);
        });
    }
}
