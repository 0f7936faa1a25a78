//! Handles tasks that were running when their node became unreachable. They are assumed to still be running there.
//!
//! Tasks of a global service are kept indefinitely, because no other node could run them. For other tasks a replacement
//! starts elsewhere, either at once or after the delay that the service sets. The original is shut down once the
//! replacement is running, and is kept if its node returns before the replacement has been assigned.

use shoal_proto::model::{Availability, Service, Task, TaskState, Timestamp};
use shoal_syntax::label::{self, RESCHEDULE_AFTER};

use super::liveness::grace_period;
use crate::predicates::{is_disconnected, is_lost, may_overlap, may_start_first};
use crate::store::Tables;

/// Returns whether the task is assumed to keep running although it is lost, so that it is kept if the node
/// returns.
pub(super) fn is_presumed_running(tables: &Tables, service: &Service, task: &Task) -> bool {
    let is_global = task.slot == 0 && task.job_iteration.is_none() && !service.spec.is_at_most_one();
    let Some(node) = task.node.and_then(|node| tables.node(node)) else {
        return false;
    };
    let is_unreachable = is_lost(tables, task) && node.spec.availability != Availability::Drain;
    // A host that is shutting down can still stop the task first.
    let may_overlap = if node.status.is_shutting_down() {
        may_start_first
    } else {
        may_overlap
    };
    let has_group_lease = service.spec.has_home() && task.is_leased();
    task.status.state == TaskState::Running
        && is_unreachable
        && (is_global || may_overlap(service, &task.spec))
        && !has_group_lease
}

/// Returns when a replacement for a task on an unreachable node should start.
pub(super) fn replacement_due(tables: &Tables, service: &Service, task: &Task) -> Timestamp {
    let mut delay = label::duration(&service.spec.labels, RESCHEDULE_AFTER)
        .ok()
        .flatten()
        .unwrap_or_default();
    if task.node.is_some_and(|node| is_disconnected(tables, node)) {
        // The task needs the daemon and gets no connections now, but an upgrade must not replace it.
        delay = delay.max(grace_period(tables) / 2);
    }
    unreachable_since(tables, task) + delay
}

/// Returns when the task's node became unreachable.
pub(super) fn unreachable_since(tables: &Tables, task: &Task) -> Timestamp {
    task.node
        .and_then(|node| tables.node(node))
        .map(|node| node.status.since)
        .unwrap_or_default()
}
