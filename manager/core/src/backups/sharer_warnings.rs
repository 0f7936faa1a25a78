//! Builds the warnings of a finished restore or failover about *sharers*: other services and replicas that use the same
//! volumes or host paths, without being in the slot's group.
//!
//! The module `sharers` defines the other terms, and updates the sharers' records.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{Activity, BackupRecord, NodeId, ServiceSpec, Switch, SwitchCause, Task, Tree, VolumeRecord};

use super::draft::Draft;
use super::sharers::{is_changed_by, records_on_home};
use super::slot::{reaches, uses};
use crate::names::{name_list, node_name};
use crate::plan::tasks::next_task;
use crate::predicates::is_live;
use crate::store::Slot;
use crate::store::mounts::{data_paths, local_mounts};
use crate::volumes::backed_up::{has_path, has_tree, home_of_binds};
use crate::volumes::lost;

/// Returns all warnings in one text.
pub(super) fn of_switch(draft: &Draft<'_>, switch: &Switch) -> Option<String> {
    // A recovery's plan has its own warnings about shared data.
    if draft.slot.is_held() {
        return None;
    }
    let mut warnings = volume_warnings(draft, switch);
    warnings.extend(left_out_warnings(draft, switch));
    warnings.extend(other_node_warning(draft, switch));
    warnings.extend(outdated_backup_warning(draft, switch));
    (!warnings.is_empty()).then(|| warnings.join("; "))
}

/// Warns if another record's last backup still has the data that a restore has replaced, and no new one is queued.
fn outdated_backup_warning(draft: &Draft<'_>, switch: &Switch) -> Option<String> {
    if switch.cause != SwitchCause::Restore {
        return None;
    }
    let rejected = draft.record.rejected?;
    let is_outdated = |record: &Arc<BackupRecord>| {
        let Some(last) = &record.backup else { return false };
        let is_handled = lost::is_rejected(record) || record.job(Activity::Backup).is_some();
        rejected.contains(last.at) && !is_handled && is_changed_by(switch, record.home, &last.trees)
    };
    records_on_home(draft).into_iter().any(is_outdated).then(|| {
        "the last backup of another service or replica has the replaced data: run shoal backup create --all".to_owned()
    })
}

/// Warns if another user of one of the switch's directories is not on the node that has the files now. It names no
/// service, because the user may not be allowed to see it.
fn other_node_warning(draft: &Draft<'_>, switch: &Switch) -> Option<String> {
    let tables = draft.tables;
    let target = switch.to.node;
    let source = switch.from?;
    let is_elsewhere = |task: &Task| {
        let record = tables.backup_record_of(&task.service_name, task.slot);
        let mut in_slot = tables.slot_tasks((task.service, Slot::of(task))).into_iter();
        let present = in_slot.rfind(|other| is_live(other)).and_then(|other| other.node);
        present.or(record.and_then(|record| record.home)).unwrap_or(source) != target
    };
    for tree in &switch.point.trees {
        let Tree::Directory { path, .. } = tree else { continue };
        let trees = std::slice::from_ref(tree);
        // On the same node, the switch has restarted only the tasks that mount the directory itself.
        let is_affected = |task: &Task| uses(tables, task, trees) || (source != target && reaches(tables, task, trees));
        let is_other = |task: &Task| task.slot > 0 && !draft.slot.slots.has_task(task);
        let mut tasks = tables.node_tasks(source);
        if tasks.any(|task| is_other(task) && is_affected(task) && is_elsewhere(task)) {
            return Some(format!(
                "another service or replica has used {path}, but is not on {} with its files now: give services that \
                 share data the label shoal.home=true",
                node_name(tables, target)
            ));
        }
    }
    None
}

/// Warns of the volumes that the slot mounts, and that its switch has left out although it has no group.
fn left_out_warnings(draft: &Draft<'_>, switch: &Switch) -> Vec<String> {
    let slot = &draft.slot;
    let Some(next) = slot.next() else { return Vec::new() };
    if slot.slots.is_group() || switch.from == Some(switch.to.node) {
        return Vec::new();
    }
    let host = node_name(draft.tables, switch.to.node);
    let mut warnings = Vec::new();
    for mount in local_mounts(&next.spec).filter(|mount| mount.device.is_none()) {
        let name = mount.name(next);
        if has_tree(&switch.point.trees, &name) {
            continue;
        }
        let mut copies = draft.tables.copy_records(switch.to.node, &name);
        let is_there = copies.any(|volume| volume.is_current && volume.is_written);
        warnings.push(match (is_there, mount.is_writable) {
            (true, true) if switch.cause == SwitchCause::Restore => format!(
                "shared volume {name} was already on {host}, and keeps its data: to replace it too, repeat the restore"
            ),
            (true, true) => format!("shared volume {name} was already on {host}, and keeps its data"),
            (true, false) => continue,
            (false, true) => format!(
                "volume {name} is not on {host}, so the task may wait: see shoal explain {}",
                next.service_name
            ),
            (false, false) => format!(
                "volume {name}, which it only reads, has no data on {host}, so the task waits while its writer does: \
                 restore or fail over that service too"
            ),
        });
    }
    warnings
}

/// Another service that mounts one of the switch's volumes.
struct Sharer<'a> {
    /// The service's name, or a placeholder if it is in another stack, which the user may not be allowed to see.
    name: &'a str,
    spec: &'a ServiceSpec,
    volume: &'a VolumeRecord,
    /// The node to which its listed bind mounts tie it.
    binds_on: Option<NodeId>,
}

fn volume_sharers<'a>(draft: &Draft<'a>, switch: &Switch) -> Vec<Sharer<'a>> {
    let tables = draft.tables;
    let Some(own) = draft.slot.service else {
        return Vec::new();
    };
    let mut found = Vec::new();
    for tree in &switch.point.trees {
        for volume in tables.named_volume_records(tree.name()) {
            if let Some(user) = volume.user.as_ref().filter(|user| user.slot > 0)
                && let Some(other) = tables.service_named(&user.service_name)
                && other.id != own.id
                && draft.slot.is_used_by_other(volume)
            {
                let spec = &other.spec;
                let name = if spec.stack() == own.spec.stack() {
                    spec.name.as_str()
                } else {
                    "a service of another stack"
                };
                let next = next_task(tables, other.id, &spec.name, user.slot);
                let binds_on = home_of_binds(tables, &next);
                found.push(Sharer {
                    name,
                    spec,
                    volume,
                    binds_on,
                });
            }
        }
    }
    found
}

/// Lists the names of the sharers for which `is_affected` holds, or returns `None` if there are none.
fn names_of(sharers: &[Sharer<'_>], is_affected: impl Fn(&Sharer<'_>) -> bool) -> Option<String> {
    let affected = sharers.iter().filter(|sharer| is_affected(sharer));
    let names: BTreeSet<String> = affected.map(|sharer| sharer.name.to_owned()).collect();
    (!names.is_empty()).then(|| name_list(names.into_iter().collect()))
}

/// Names the services whose writes to a shared volume the switch has undone, those that it has left with a separate
/// copy, and those that it has taken along without their host paths.
fn volume_warnings(draft: &Draft<'_>, switch: &Switch) -> Vec<String> {
    let sharers = volume_sharers(draft, switch);
    let target = switch.to.node;
    let is_on_target = |sharer: &Sharer<'_>| sharer.volume.node == target;
    let mut warnings = Vec::new();
    if !switch.is_lossless
        && let Some(names) = names_of(&sharers, |sharer| is_on_target(sharer) && sharer.volume.is_written)
    {
        warnings.push(format!(
            "this has also replaced the shared data of {names}, without their later writes"
        ));
    }
    if switch.from == Some(target) {
        return warnings;
    }
    if let Some(names) = names_of(&sharers, |sharer| !is_on_target(sharer)) {
        warnings.push(format!(
            "another node has a separate copy of a volume, which stays in use by {names}"
        ));
    }
    let lacks_path = |sharer: &Sharer<'_>| {
        let mut paths = data_paths(&sharer.spec.task);
        is_on_target(sharer) && paths.any(|path| !has_path(switch.point.trees.iter(), path))
    };
    let host = node_name(draft.tables, target);
    let awaits_binds = |sharer: &Sharer<'_>| sharer.binds_on.is_some_and(|node| node != target);
    if let Some(names) = names_of(&sharers, |sharer| lacks_path(sharer) && awaits_binds(sharer)) {
        warnings.push(format!(
            "the bind mounts of {names} are not on {host} yet, so their tasks wait for their own restore or failover"
        ));
    }
    if let Some(names) = names_of(&sharers, |sharer| lacks_path(sharer) && sharer.binds_on.is_none()) {
        warnings.push(format!(
            "the host paths of {names} were not copied, and now show the files of {host}: copy them there"
        ));
    }
    warnings
}
