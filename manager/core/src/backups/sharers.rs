//! Finds the users of a switch's data that are not in the slot's group: services without a home, and other replicas.
//!
//! A *switch* is a restore or a failover, a *tree* is a volume or a host directory that is copied, and the *home* is the
//! node with the current data.

use std::sync::Arc;

use shoal_proto::model::{Activity, BackupRecord, DataWork, NodeId, RejectedBackups, Switch, SwitchCause, Tree};

use super::draft::Draft;
use super::slot::{overlaps_a_directory, unreachable_home};
use super::standby::check_fit;
use crate::names::node_name;
use crate::store::mounts::{file_paths, local_mounts};
use crate::volumes::backed_up::{BackedUpSlot, has_path, has_tree, is_up};

/// Refuses a user's switch from a lost home if a standby copy has a part of its data together with other data. That copy
/// could not be used afterwards without undoing the switch. A failover is refused only if that copy is no older.
pub(super) fn check_no_failover_first(draft: &Draft<'_>, switch: &Switch) -> Result<(), String> {
    if draft.slot.is_held() || unreachable_home(draft.tables, &draft.record).is_none() {
        return Ok(());
    }
    for record in records_on_home(draft) {
        let Some(standby) = &record.standby else { continue };
        let trees = &standby.point.trees;
        let shared_count = trees.iter().filter(|tree| is_in_switch(switch, tree)).count();
        let has_all_of_it = shared_count == switch.point.trees.len() && standby.point.at >= switch.point.at;
        let exists = draft.tables.service_named(&record.service).is_some();
        let goes_first = exists && (switch.cause == SwitchCause::Restore || has_all_of_it);
        if (1..trees.len()).contains(&shared_count) && goes_first && is_up(draft.tables, standby.copy.node) {
            let other = record.subject();
            return Err(format!(
                "{other} shares its data, and has more in a standby copy: first run shoal service failover {other}"
            ));
        }
    }
    Ok(())
}

/// Checks that a restore takes the slot's other data to its departed volumes. A failover would make second copies of
/// those, so only a user may begin one.
pub(super) fn check_departed(slot: &BackedUpSlot<'_>, record: &BackupRecord, switch: &Switch) -> Result<(), String> {
    for volume in slot.departed_volumes(record) {
        let is_refused = match switch.cause {
            SwitchCause::Restore => volume.node != switch.to.node,
            SwitchCause::AutomaticFailover => true,
            SwitchCause::Failover { .. } => false,
        };
        if is_refused {
            return Err(format!(
                "its shared volume {} is already on {}: run shoal backup restore {} without --node, which brings its \
                 other data there",
                volume.name,
                node_name(slot.tables, volume.node),
                record.subject()
            ));
        }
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
    if draft.record.home != Some(target) && holds_only_switched && can_follow(draft, switch) {
        draft.set_home(Some(target));
    }
    let mut own_trees = draft.slot.trees();
    own_trees.extend_from_slice(&last.trees);
    if !is_changed_by(switch, draft.record.home, &own_trees) {
        return;
    }
    let was_backing_up = draft.record.job(Activity::Backup).is_some();
    draft.interrupt_backup(switch.activity());
    if switch.cause == SwitchCause::Restore {
        retire_standby(draft, switch);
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

/// Retires a standby copy to which a failover would undo the restore. One that may be the only way back to other data
/// stays, and so does one that a failover is using.
fn retire_standby(draft: &mut Draft<'_>, switch: &Switch) {
    let mut held = draft.record.standby.iter().flat_map(|standby| &standby.point.trees);
    let has_other_data = held.any(|tree| !is_in_switch(switch, tree));
    let is_home_lost = unreachable_home(draft.tables, &draft.record).is_some();
    if draft.record.switch.is_some() || (has_other_data && is_home_lost) {
        return;
    }
    draft.release_standby();
    if let Some(incomplete) = draft.record.next_standby {
        draft.discard(incomplete);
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
