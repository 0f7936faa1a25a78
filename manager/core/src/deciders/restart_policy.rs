//! Decides whether a task's restart policy allows it to be replaced after it exits.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{RestartCondition, Service, Task, TaskState};

use super::condition::{ended_by_itself, same_spec};

/// Whether a slot whose newest task ended by itself stays as it is: its restart policy says so.
pub(crate) fn is_settled(service: &Service, tasks: &[&Arc<Task>]) -> bool {
    let Some(newest) = tasks.last() else { return false };
    newest.desired != TaskState::Remove && ended_by_itself(newest) && !may_restart(service, tasks, newest)
}

/// Whether the policy allows a successor of `ended`, which ended by itself. The window ends with that task, so a slot that
/// has given up stays so.
pub(super) fn may_restart(service: &Service, tasks: &[&Arc<Task>], ended: &Task) -> bool {
    let policy = &ended.spec.restart;
    let condition = match (policy.condition, service.spec.mode.is_job()) {
        // A job that ended well is done.
        (RestartCondition::Any, true) => RestartCondition::OnFailure,
        (condition, _) => condition,
    };
    match condition {
        RestartCondition::None => return false,
        RestartCondition::OnFailure if ended.status.state == TaskState::Complete => return false,
        RestartCondition::OnFailure | RestartCondition::Any => {}
    }
    if policy.max_attempts == 0 {
        return true;
    }
    let mut same = tasks.iter().filter(|task| task.desired != TaskState::Remove && same_spec(&task.spec, &ended.spec));
    // The first is no restart.
    same.next();
    let in_window = |task: &&&Arc<Task>| {
        policy.window == Duration::ZERO || ended.status.timestamp.since(task.meta.created_at) < policy.window
    };
    (same.filter(in_window).count() as u64) < policy.max_attempts
}
