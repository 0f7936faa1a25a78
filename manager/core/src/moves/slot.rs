//! Decides whether a slot can move: which volumes go with it, and whether its next task can run on the target.
//!
//! These checks run at admission, before the task is stopped, and at the commit. Errors are messages for the user.

use std::sync::Arc;

use shoal_collections::SortedSet;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Move, MoveSubject, Node, Task, VolumeRecord, WaitForVolumes};

use crate::names::display_name;
use crate::plan::tasks::next_task;
use crate::predicates::is_live;
use crate::reconcile::scheduler::rejection;
use crate::store::mounts::{is_mounted, local_mounts};
use crate::store::{Slot, Tables};
use crate::volumes::protected::{home_of_binds, is_being_renamed};
use crate::volumes::waiting::wait_policy;
use crate::volumes::{advice, records};

/// Returns whether the task waits for the node that has its data, instead of starting without it.
pub(crate) fn waits_for_data(tables: &Tables, task: &Task) -> bool {
    tables.service(task.service).is_some_and(|service| wait_policy(tables, service, &task.spec) != WaitForVolumes::No)
}

/// Returns the names of the volumes that move with a slot: all that it has written on the source, and those that it only
/// reads unless other tasks use them too.
pub(crate) fn volumes_to_move(tables: &Tables, next: &Task, source: &Node) -> Result<Vec<String>, String> {
    let node = display_name(source);
    if let Some(switch) = tables.protection_of(&next.service_name, next.slot).and_then(|record| record.switch.as_ref())
    {
        return Err(format!("a {} of it is in progress", switch.activity()));
    }
    if home_of_binds(tables, next).is_some() {
        return Err(
            "a move does not copy its bind mounts: give it a standby copy, and use shoal service failover".to_owned()
        );
    }
    let mut volumes = SortedSet::new();
    let mut obstacle = format!("it has no volume on {node}");
    for record in records::of_slot(tables, next).iter().filter(|record| record.is_current && record.node == source.id) {
        let name = &record.name;
        let is_mounted = is_mounted(tables, next, record);
        let is_needed = is_mounted && record.is_written;
        if let Some(problem) = advice::problem(tables, record) {
            return Err(problem);
        } else if let Some(device) = &record.device {
            let forget = advice::forget_command(tables, record);
            obstacle =
                format!("volume {name} is {device} on {node}, which a move does not copy: copy it, then {forget}");
            if is_needed && waits_for_data(tables, next) {
                return Err(obstacle);
            }
        } else if let Some(user) = other_user(tables, next, record) {
            obstacle = format!("volume {name} on {node} is also used by task {user}: give each task its own");
            if is_needed {
                return Err(obstacle);
            }
        } else if is_mounted || record.is_written {
            volumes.insert(name.clone());
        }
    }
    if volumes.is_empty() { Err(obstacle) } else { Ok(volumes.into_iter().collect()) }
}

/// Checks that the slot's next task would use these volumes on the target, and that the target has none of their names.
pub(crate) fn check_target(tables: &Tables, next: &Task, volumes: &[String], target: &Node) -> Result<(), String> {
    let node = display_name(target);
    for record in records::of_slot(tables, next).iter().filter(|record| volumes.contains(&record.name)) {
        let name = &record.name;
        let mut mounts = local_mounts(&next.spec).filter(|mount| mount.is_for(tables, next, record));
        if mounts.any(|mount| mount.name_on(tables, next, target.id) != *name) {
            return Err(format!("volume {name} would have another name on {node}: remove .Node from its template"));
        }
    }
    if let Some(name) = volumes.iter().find(|name| is_being_renamed(tables, target.id, name)) {
        return Err(format!("{node} has yet to set its old volume {name} aside: try again in a moment"));
    }
    let taken = records::on_node(tables, target.id);
    for record in taken.iter().filter(|record| volumes.contains(&record.name)) {
        let name = &record.name;
        if let Some(user) = other_user(tables, next, record) {
            return Err(format!("task {user} already uses a volume {name} on {node}: choose another node"));
        }
        // The target of an earlier release does not report that a volume was removed, and checks the name itself.
        if target.description.format_version >= FormatVersion::V6 && tables.has_volume_records() {
            return Err(format!("{node} already has a volume {name}: remove it there, or choose another node"));
        }
    }
    rejection(tables, next, target).map_or(Ok(()), |reason| Err(format!("the task cannot run on {node}: {reason}")))
}

/// Checks that nothing has changed since admission that would make the move wrong.
pub(super) fn recheck(tables: &Tables, object: &Move) -> Result<(), String> {
    let MoveSubject::Task { service, service_name, slot, volumes, .. } = &object.subject else { return Ok(()) };
    let next = next_task(tables, *service, service_name, *slot);
    let target = tables.node(object.target).ok_or("the target node was removed")?;
    if let Some(source) = tables.node(object.source)
        && volumes_to_move(tables, &next, source)? != *volumes
    {
        return Err("the service's volumes changed during the move".to_owned());
    }
    check_target(tables, &next, volumes, target)
}

/// Names a task of another slot that uses the record's copy, or that is about to.
fn other_user(tables: &Tables, next: &Task, record: &VolumeRecord) -> Option<String> {
    let is_other = |task: &&Arc<Task>| (task.service, task.slot) != (next.service, next.slot);
    if let Some(task) = records::tasks_on_copy(tables, record).find(is_other) {
        return Some(task.name());
    }
    let others = tables.copy_records(record.node, &record.name).filter(|other| records::has_data(other));
    let expected = others.filter_map(|other| records::next_task(tables, other.user.as_ref()?, other.node));
    let mut tasks = expected.flat_map(|task| tables.slot_tasks((task.service, Slot::of(&task)))).filter(is_other);
    tasks.find(|task| is_live(task) && is_mounted(tables, task, record)).map(|task| task.name())
}
