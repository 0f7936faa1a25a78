//! Finds the users of a switch's data that are not in the slot's group: services without a home, and other replicas.
//!
//! A *switch* is a restore or a failover, a *tree* is a volume or a host directory that is copied, and the *home* is the
//! node with the current data.

use std::sync::Arc;

use shoal_proto::model::{Activity, BackupRecord, DataWork, NodeId, RejectedBackups, Switch, Task, Tree};

use super::draft::Draft;
use super::slot::reaches;
use super::standby::check_fit;
use crate::names::node_name;
use crate::store::mounts::{file_paths, local_mounts};
use crate::volumes::backed_up::{has_path, has_tree};
use crate::volumes::records::home_name;

/// Updates the records whose last backups hold data that the switch replaces. It must run before the home changes.
///
/// A record that holds nothing else passes over the same backups, and follows the data if it can. One with other data still needs
/// its later backups, so a recovery restores those first. It gets a new backup, in case the slot is removed.
pub(super) fn follow_switch(draft: &mut Draft<'_>, switch: &Switch, rejected: Option<RejectedBackups>) {
    let trees = &switch.point.trees;
    let is_replaced = |tree: &Tree| match tree {
        Tree::Volume(name) => has_tree(trees, name),
        Tree::Directory { path, .. } => has_path(trees.iter(), path),
    };
    for record in records_on_home(draft) {
        let Some(point) = &record.backup else { continue };
        if !point.trees.iter().any(is_replaced) {
            continue;
        }
        let mut other = draft.other(record);
        if point.trees.iter().all(is_replaced) {
            if other.record.home != Some(switch.to.node) && can_follow(&other, switch) {
                other.set_home(Some(switch.to.node));
            }
            if rejected.is_some() {
                other.record.rejected = rejected;
            }
        } else if rejected.is_some_and(|rejected| rejected.contains(point.at)) {
            queue_backup(&mut other, switch.to.node);
        }
        if let Some(backup) = &mut other.record.backup {
            for tree in point.trees.iter().filter(|tree| is_replaced(tree)) {
                backup.identities.remove(tree.name());
            }
        }
        let steps = other.finish();
        draft.steps.extend(steps);
    }
}

/// Queues a scheduled backup if the slot has a schedule, and its data is on this node. The job waits for the switch.
fn queue_backup(draft: &mut Draft<'_>, node: NodeId) {
    let settings = draft.slot.settings.backup.as_ref();
    let has_schedule = settings.is_some_and(|backup| backup.schedule.is_some());
    if has_schedule && draft.check_not_paused().is_ok() && draft.snapshot_node() == Ok(node) {
        draft.withdraw(Activity::Backup);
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
fn records_on_home<'a>(draft: &Draft<'a>) -> Vec<&'a Arc<BackupRecord>> {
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

/// Warns if a directory that a switch has brought to another node has other users on the old one. It names no service,
/// because the user may not be allowed to see it.
pub(super) fn warning(draft: &Draft<'_>, switch: &Switch) -> Option<String> {
    let tables = draft.tables;
    let target = switch.to.node;
    // A recovery's plan has its own warnings about such paths.
    let source = switch
        .from
        .filter(|source| *source != target && !draft.slot.is_held())?;
    let has_followed = |task: &Task| {
        let record = tables.backup_record_of(&task.service_name, task.slot);
        record.is_some_and(|record| record.home == Some(target))
    };
    let has_stayed = |task: &Task| task.slot > 0 && !draft.slot.slots.has_task(task) && !has_followed(task);
    for tree in &switch.point.trees {
        let Tree::Directory { path, .. } = tree else { continue };
        let mut tasks = tables.node_tasks(source);
        if tasks.any(|task| has_stayed(task) && reaches(tables, task, std::slice::from_ref(tree))) {
            return Some(format!(
                "another service or replica has used {path} on {}, and does not get the files that are now on {}: give \
                 services that share data the label shoal.home=true",
                home_name(tables, source),
                node_name(tables, target)
            ));
        }
    }
    None
}
