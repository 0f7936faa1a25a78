//! Finds a task that moved to another node shortly before its service began to fail. A drain or the loss of a node
//! changes no spec, so no release can be blamed for it.

use shoal_proto::model::{Service, Task, TaskState, Timestamp};

use crate::limits::ROUTE_RELEASE_PROVEN;
use crate::names::{node_name, task_name, utc};
use crate::predicates::{accepts_tasks, has_failed, is_live};
use crate::store::{Slot, Tables};

/// Returns the cause and the fix if a task of the service moved shortly before `since`.
pub(super) fn move_before(tables: &Tables, service: &Service, since: Timestamp) -> Option<(String, String)> {
    let mut live = tables.service_tasks(service.id).filter(|task| is_live(task));
    live.find_map(|task| describe_move(tables, task, since))
}

fn describe_move(tables: &Tables, task: &Task, since: Timestamp) -> Option<(String, String)> {
    let new_node = task.node?;
    let mut history = tables.slot_tasks((task.service, Slot::of(task)));
    history.retain(|other| other.node.is_some());
    let last_elsewhere = history.iter().rposition(|other| other.node != task.node)?;
    let departed = history.get(last_elsewhere)?;
    let moved_at = history.get(last_elsewhere + 1)?.meta.created_at;
    // A task that failed there too shows that the node makes no difference.
    let worked_there = departed.status.state >= TaskState::Running && !has_failed(departed);
    if !worked_there || moved_at > since || since.since(moved_at) >= ROUTE_RELEASE_PROVEN {
        return None;
    }
    let old_node = departed.node?;
    let name = task_name(task);
    let from = node_name(tables, old_node);
    let to = node_name(tables, new_node);
    let cause = format!(
        "This began after {name} moved from {from} to {to} at {}.",
        utc(moved_at)
    );
    let mut fix = format!(
        "Check whether {to} lacks something that {from} has, such as a file, a route or a place on an outside service's \
         allow list."
    );
    let is_job = task.job_iteration.is_some();
    if !is_job && tables.node(old_node).is_some_and(|node| accepts_tasks(node)) {
        fix += &format!(" `shoal service move {name} {from}` moves it back.");
    }
    Some((cause, fix))
}
