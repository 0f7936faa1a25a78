//! What becomes of tasks that ran when their node fell silent: for all that is known they go on there.
//!
//! Those of a global service are waited for as long as it takes, because no other node could run them. For others another starts
//! elsewhere, at once or after the time that their service names. They end once that runs, and are kept when their node is back
//! before any other has taken them.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{Availability, Labels, Node, NodeState, Service, Task, TaskState, Timestamp};

use super::condition::may_double;
use crate::schedule::duration;
use crate::store::Tables;

/// The label of a service that says how long a silent node may have its tasks before others take their places, such as `60s`.
pub const RESCHEDULE_AFTER: &str = "shoal.reschedule-after";

/// Whether the task runs on, for all that is known, though its node is down: it is found as it is when the node is back.
pub(super) fn outlasts_silence(tables: &Tables, service: &Service, task: &Task) -> bool {
    let is_global = task.slot == 0 && task.job_iteration.is_none() && !service.spec.is_at_most_one();
    let is_silent =
        |node: &Arc<Node>| node.status.state == NodeState::Down && node.spec.availability != Availability::Drain;
    task.status.state == TaskState::Running
        && task.node.and_then(|node| tables.node(node)).is_some_and(is_silent)
        && (is_global || may_double(service, &task.spec))
}

/// When another is to start in place of such a task.
pub(super) fn successor_due(tables: &Tables, service: &Service, task: &Task) -> Timestamp {
    silent_since(tables, task) + patience(&service.spec.labels).unwrap_or_default()
}

/// When the task's node fell silent.
pub(super) fn silent_since(tables: &Tables, task: &Task) -> Timestamp {
    task.node.and_then(|node| tables.node(node)).map(|node| node.status.since).unwrap_or_default()
}

/// How long a service's tasks are waited for.
///
/// # Errors
/// What is wrong with the label.
pub(crate) fn patience(labels: &Labels) -> Result<Duration, String> {
    let Some(text) = labels.get(RESCHEDULE_AFTER) else { return Ok(Duration::ZERO) };
    duration(text.trim()).ok_or_else(|| {
        format!(
            "label {RESCHEDULE_AFTER}: '{text}' is not known: say how long a silent host may keep its tasks, such as 60s or 5m"
        )
    })
}
