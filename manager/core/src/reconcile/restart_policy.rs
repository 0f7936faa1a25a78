//! Decides whether a task's restart policy allows it to be replaced after it exits.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{RestartCondition, Service, Task, TaskReason, TaskState};

use crate::predicates::{exited_on_its_own, same_spec, stopped_with_owner};

/// Returns whether the slot's newest task exited on its own and the restart policy forbids a replacement.
pub(crate) fn is_finished(service: &Service, tasks: &[&Arc<Task>]) -> bool {
    let Some(newest) = tasks.last() else { return false };
    newest.desired != TaskState::Remove && exited_on_its_own(newest) && !may_restart(service, tasks, newest)
}

/// Returns whether the restart policy allows a replacement for `ended`, which exited on its own. `tasks` are the slot's
/// tasks, oldest first. The policy's window is measured back from that exit, not from now, so a slot that has used up
/// its attempts does not get new ones as time passes.
pub(super) fn may_restart(service: &Service, tasks: &[&Arc<Task>], ended: &Task) -> bool {
    let policy = &ended.spec.restart;
    let condition = match (policy.condition, service.spec.mode.is_job()) {
        // A job task that completed successfully is never restarted.
        (RestartCondition::Any, true) => RestartCondition::OnFailure,
        (condition, _) => condition,
    };
    match condition {
        RestartCondition::None => return false,
        RestartCondition::OnFailure if ended.status.state == TaskState::Complete => return false,
        RestartCondition::OnFailure | RestartCondition::Any => {}
    }
    // Zero means no limit.
    if policy.max_attempts == 0 {
        return true;
    }
    // As in Docker, the count begins again when the user starts a container that has Compose's life cycle.
    let was_stopped = |task: &&Arc<Task>| {
        task.has_compose_life_cycle() && task.status.state == TaskState::Shutdown && !stopped_with_owner(task)
    };
    let since_last_stop = tasks.rsplit(was_stopped).next().unwrap_or(tasks);
    // A task that was stopped for a move, or with the owner of its namespaces, uses up no attempt.
    let counted = since_last_stop
        .iter()
        .filter(|task| task.desired != TaskState::Remove && task.status.reason() != Some(TaskReason::Moved))
        .filter(|task| !stopped_with_owner(task));
    let attempts = counted.filter(|task| same_spec(&task.spec, &ended.spec));
    // The first task is the initial start, not a restart.
    let restarts = attempts.skip(1);
    let in_window = |task: &&&Arc<Task>| {
        policy.window == Duration::ZERO || ended.status.timestamp.since(task.meta.created_at) < policy.window
    };
    (restarts.filter(in_window).count() as u64) < policy.max_attempts
}
