//! Decides whether a slot can move: which volumes go with it, and whether its next task can run on the target.
//!
//! These checks run at admission, before the task is stopped, and at the commit. Errors are messages for the user.

use std::collections::BTreeSet;

use shoal_proto::model::{Id, Move, MoveSubject, Node, ServiceId, Task, TaskId, TaskState, Timestamp};

use crate::reconcile::constraint::display_name;
use crate::reconcile::new_task;
use crate::reconcile::predicates::is_live;
use crate::reconcile::scheduler::{local_volumes, rejection, volume_name};
use crate::store::{Slot, Tables};

/// Returns the task that the slot would get now.
pub(crate) fn next_task(tables: &Tables, (service, slot): (ServiceId, u64)) -> Option<Task> {
    let at = (tables, Timestamp::default());
    new_task(at, TaskId::from_random(0), (service, Slot::Number(slot), None), TaskState::Running)
}

/// Returns the names of the volumes that move with a slot. A read-only volume stays if other tasks use it too.
pub(crate) fn volumes_to_move(tables: &Tables, next: &Task, source: &Node) -> Result<Vec<String>, String> {
    let mut volumes = BTreeSet::new();
    for (name, is_written) in volumes_on(next, source) {
        match other_user(tables, next, source, &name) {
            None => drop(volumes.insert(name)),
            Some(user) if is_written => {
                let node = display_name(source);
                return Err(format!("volume {name} on {node} is also used by task {user}: give each task its own"));
            }
            Some(_) => {}
        }
    }
    Ok(volumes.into_iter().collect())
}

/// Checks that the slot's next task would use these volumes on the target, and that no other task there does.
pub(crate) fn check_target(tables: &Tables, next: &Task, volumes: &[String], target: &Node) -> Result<(), String> {
    let (names, node) = (volumes_on(next, target), display_name(target));
    for name in volumes {
        if !names.iter().any(|(there, _)| there == name) {
            return Err(format!("volume {name} would have another name on {node}: remove .Node from its template"));
        }
        if let Some(user) = other_user(tables, next, target, name) {
            return Err(format!("task {user} already uses a volume {name} on {node}: choose another node"));
        }
    }
    rejection(tables, next, target).map_or(Ok(()), |reason| Err(format!("the task cannot run on {node}: {reason}")))
}

/// Checks that nothing has changed since admission that would make the move wrong.
pub(super) fn recheck(tables: &Tables, object: &Move) -> Result<(), String> {
    let MoveSubject::Task { service, slot, volumes, .. } = &object.subject else { return Ok(()) };
    let (Some(next), Some(target)) = (next_task(tables, (*service, *slot)), tables.node(object.target)) else {
        return Err("the service was removed".to_owned());
    };
    if let Some(source) = tables.node(object.source)
        && volumes_to_move(tables, &next, source)? != *volumes
    {
        return Err("the service's volumes changed during the move".to_owned());
    }
    check_target(tables, &next, volumes, target)
}

/// Returns the name that each of the task's local volumes has on a node, and whether the task may write to it.
fn volumes_on(task: &Task, node: &Node) -> Vec<(String, bool)> {
    let name = |template| volume_name(&Task { node: Some(node.id), ..task.clone() }, &node.description, template);
    local_volumes(&task.spec).map(|(template, mount)| (name(template), !mount.read_only)).collect()
}

/// Names a task of another slot that uses the volume on this node, or whose replacement is about to.
fn other_user(tables: &Tables, next: &Task, node: &Node, volume: &str) -> Option<String> {
    let is_between_tasks = |task: &Task| {
        let tasks = tables.slot_tasks((task.service, Slot::of(task)));
        let last_placed = tasks.iter().rfind(|other| other.node.is_some());
        last_placed.is_some_and(|last| last.id == task.id) && tasks.iter().any(|other| is_live(other))
    };
    let mut others = tables.node_tasks(node.id).filter(|task| (task.service, task.slot) != (next.service, next.slot));
    let user = others.find(|task| {
        volumes_on(task, node).iter().any(|(name, _)| name == volume)
            && (!task.status.state.is_terminal() || is_between_tasks(task))
    });
    user.map(|task| task.name())
}
