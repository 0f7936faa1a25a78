//! Finds the users of a switch's data that are not in the slot's group: services without a home, and other replicas.
//!
//! A *switch* is a restore or a failover, a *tree* is a volume or a host directory that is copied, and the *home* is the
//! node with the current data.
//!
//! Invariant: a switch to another node takes a shared volume along for all of its users. It has then *departed* from
//! their home, and their own switches bring only the data that has stayed behind.

use std::sync::Arc;

use shoal_proto::model::{
    Activity, BackupRecord, DataJobSuccess, DataWork, NodeId, RejectedBackups, Standby, Switch, SwitchCause,
    SwitchStage, Tree,
};

use super::draft::Draft;
use super::slot::{overlaps_a_directory, unreachable_home};
use super::standby::check_fit;
use crate::names::node_name;
use crate::store::mounts::{file_paths, local_mounts};
use crate::volumes::advice;
use crate::volumes::backed_up::{BackedUpSlot, has_path, has_tree, is_bind, is_up};

/// Refuses a restore away from a lost home if another slot can fail over with a part of its data, and has more data in
/// that copy. The failover would then bring only the rest, which would not match the older shared part.
pub(super) fn check_no_failover_first(draft: &Draft<'_>, restore: &Switch) -> Result<(), String> {
    if draft.slot.is_held() || unreachable_home(draft.tables, &draft.record).is_none() {
        return Ok(());
    }
    for record in records_on_home(draft) {
        let Some(standby) = &record.standby else { continue };
        let trees = &standby.point.trees;
        let shared_count = trees.iter().filter(|tree| is_in_switch(restore, tree)).count();
        let exists = draft.tables.service_named(&record.service).is_some();
        if (1..trees.len()).contains(&shared_count) && exists && is_up(draft.tables, standby.copy.node) {
            let other = record.subject();
            return Err(format!(
                "{other} shares its data, and has more in a standby copy: first run shoal service failover {other}"
            ));
        }
    }
    Ok(())
}

/// Checks that a switch takes the slot's other data to its departed volumes. Only a user may fail over to another node,
/// because the task then waits for a move.
pub(super) fn check_departed(slot: &BackedUpSlot<'_>, record: &BackupRecord, switch: &Switch) -> Result<(), String> {
    for volume in slot.departed_volumes(record) {
        let remedy = match switch.cause {
            SwitchCause::Failover { .. } => continue,
            _ if !is_up(slot.tables, volume.node) => advice::join([
                Some("that node is down, so wait for it".to_owned()),
                advice::copy_remedy(slot.tables, &volume),
                Some(advice::give_up(slot.tables, std::slice::from_ref(&volume))),
            ]),
            _ if volume.node == switch.to.node => continue,
            SwitchCause::Restore => "repeat the restore without --node, which brings its other data there".to_owned(),
            SwitchCause::AutomaticFailover => format!(
                "run shoal service failover {}, and then move its other data there",
                record.subject()
            ),
        };
        return Err(format!(
            "its shared volume {} is already on {}: {remedy}",
            volume.name,
            node_name(slot.tables, volume.node),
        ));
    }
    Ok(())
}

/// Updates the other records whose data the switch replaces. It must run before the home changes.
pub(super) fn follow_switch(draft: &mut Draft<'_>, switch: &Switch, rejected: Option<RejectedBackups>) {
    for record in records_on_home(draft) {
        let mut other = draft.other(record);
        update_sharer(&mut other, switch, rejected);
        if other.record != **record {
            let steps = other.finish();
            draft.steps.extend(steps);
        }
    }
}

/// A record that holds only replaced data passes over the same backups, and follows that data if it can. One with other
/// data still needs its later backups, so a recovery restores those first. It gets a new backup, in case the switch's
/// service is removed.
fn update_sharer(draft: &mut Draft<'_>, switch: &Switch, rejected: Option<RejectedBackups>) {
    let target = switch.to.node;
    let last = draft.record.backup.clone().unwrap_or_default();
    let holds_only_switched = !last.trees.is_empty() && last.trees.iter().all(|tree| is_in_switch(switch, tree));
    let has_all_data = draft.slot.trees().iter().all(|tree| is_in_switch(switch, tree));
    let follows = draft.record.home != Some(target) && has_all_data && can_follow(draft, switch);
    if follows {
        draft.set_home(Some(target));
    }
    let mut own_trees = draft.slot.trees();
    own_trees.extend_from_slice(&last.trees);
    if !is_changed_by(switch, draft.record.home, &own_trees) {
        return;
    }
    let was_backing_up = draft.record.job(Activity::Backup).is_some();
    draft.interrupt_backup(switch.activity());
    update_standby(draft, switch);
    if follows && draft.record.switch.is_none() {
        // A client that is asked to recover this slot too can then warn that it has been recovered.
        let message = format!("followed its shared data to {}", node_name(draft.tables, target));
        draft.succeed(switch.activity(), message, DataJobSuccess::default());
    }
    // On the old node, volumes are set aside, but directories stay as they are.
    let is_on_target = draft.record.home == Some(target);
    let is_replaced = |tree: &Tree| is_in_switch(switch, tree) && (is_on_target || matches!(tree, Tree::Volume(_)));
    if let Some(backup) = &mut draft.record.backup {
        for tree in last.trees.iter().filter(|tree| is_replaced(tree)) {
            backup.identities.remove(tree.name());
        }
    }
    let mut needs_backup = was_backing_up;
    if let Some(rejected) = rejected {
        if holds_only_switched && last.trees.iter().all(is_replaced) {
            draft.record.rejected = Some(rejected);
        } else {
            needs_backup |= rejected.contains(last.at);
        }
    }
    if needs_backup {
        queue_backup(draft, target);
    }
}

/// Keeps a later failover from undoing the switch.
///
/// A copy that also has data which stays on the old home is still needed, so it only stops counting for the volumes
/// that leave. Any other copy is kept as volumes if it may have writes that the switch lacks.
fn update_standby(draft: &mut Draft<'_>, switch: &Switch) {
    let record = &mut draft.record;
    let mut held = record.standby.iter().flat_map(|standby| &standby.point.trees);
    let has_other_data = held.any(|tree| !is_in_switch(switch, tree));
    let is_failing_over = |own: &Switch| own.cause != SwitchCause::Restore && own.stage < SwitchStage::Committed;
    if has_other_data && record.home != Some(switch.to.node) {
        let standby_point = record.standby.as_mut().map(|standby| &mut standby.point);
        let failover = record.switch.as_mut().filter(|own| is_failing_over(own));
        for point in standby_point.into_iter().chain(failover.map(|own| &mut own.point)) {
            point.trees.retain(|tree| is_bind(tree) || !is_in_switch(switch, tree));
            point.identities.retain(|name, _| has_tree(&point.trees, name));
        }
        return;
    }
    let is_newer = |standby: &Standby| standby.point.at > switch.point.at;
    let may_have_other_writes = switch.cause == SwitchCause::Restore || record.standby.as_ref().is_some_and(is_newer);
    if record.switch.as_ref().is_some_and(is_failing_over) {
        draft.fail(Activity::Failover, "another service has moved its data".to_owned());
    }
    if may_have_other_writes {
        draft.release_standby();
        if let Some(incomplete) = draft.record.next_standby {
            draft.discard(incomplete);
        }
    }
}

fn is_in_switch(switch: &Switch, tree: &Tree) -> bool {
    let switched = &switch.point.trees;
    match tree {
        Tree::Volume(name) => has_tree(switched, name),
        Tree::Directory { path, .. } => has_path(switched.iter(), path),
    }
}

/// Returns whether the switch replaces any files of these trees, whose home is `home`.
pub(super) fn is_changed_by(switch: &Switch, home: Option<NodeId>, trees: &[Tree]) -> bool {
    let switched = &switch.point.trees;
    trees.iter().any(|tree| match tree {
        Tree::Volume(name) => has_tree(switched, name),
        // A volume that binds a directory has records, which follow the switch.
        Tree::Directory { name, .. } if !is_bind(tree) && has_tree(switched, name) => true,
        Tree::Directory { path, .. } => home == Some(switch.to.node) && overlaps_a_directory(switched, path),
    })
}

/// Queues a scheduled backup if the slot has a schedule, and its data is on this node. The job waits for the switch.
fn queue_backup(draft: &mut Draft<'_>, node: NodeId) {
    let settings = draft.slot.settings.backup.as_ref();
    let has_schedule = settings.is_some_and(|backup| backup.schedule.is_some());
    if has_schedule && draft.check_not_paused().is_ok() && draft.snapshot_node() == Ok(node) {
        let work = DataWork::Backup {
            may_begin_series: false,
            is_scheduled: true,
        };
        draft.add_job(node, work, draft.slot.trees_on(node));
    }
}

/// Returns whether the slot can run on the switch's node, and finds all of its files there.
fn can_follow(draft: &Draft<'_>, switch: &Switch) -> bool {
    let slot = &draft.slot;
    let trees = &switch.point.trees;
    let Some((next, target)) = slot.next().zip(draft.tables.node(switch.to.node)) else {
        return false;
    };
    let has_paths = file_paths(&next.spec).all(|path| has_path(trees.iter(), path.source));
    let has_volumes = local_mounts(&next.spec).all(|mount| has_tree(trees, &mount.name(next)));
    !slot.slots.is_group() && has_paths && has_volumes && check_fit(slot, target).is_ok()
}

/// Returns the records outside the slot's group that have the same home.
pub(super) fn records_on_home<'a>(draft: &Draft<'a>) -> Vec<&'a Arc<BackupRecord>> {
    let in_group = draft.slot.other_records(&draft.record);
    let mut found = Vec::new();
    for record in draft.tables.backup_records() {
        let is_other = record.id != draft.record.id && in_group.iter().all(|member| member.id != record.id);
        if is_other && record.home.is_some() && record.home == draft.record.home {
            found.push(record);
        }
    }
    found
}
