//! Judges whether each service of a release is ready, still pending or has failed, and finds the services that a
//! release has broken without changing them. Nothing here writes to the store.
//!
//! A release is stored as a *revision*, with one *entry* for each service that it changes. The stack's other services
//! are *bystanders*. An *early exit* is an exit of a new task that the release tolerates until it [`is_fatal`].

use std::sync::Arc;

use shoal_proto::model::{
    Condition, EntryStage, ReleaseFailure, RevisionEntry, RevisionState, Service, StackRevision, Task, TaskState,
    Timestamp, UpdateState,
};

use crate::limits::{PLACEMENT_SETTLE, PLACEMENT_WAIT};
use crate::plan::backoff;
use crate::predicates::{exited_on_its_own, has_failed, has_run_for, is_current, is_live, is_stopping};
use crate::reconcile::early_exits::{is_fatal, may_exit_early, tolerates_failures};
use crate::reconcile::job::is_scaled_to_zero;
use crate::reconcile::readiness::{
    Readiness, compose, dependencies, failure, last_failed_task, last_failure, readiness, task_failure,
};
use crate::store::Tables;

/// Judges one service's entry in a revision. `Ready` means that its current stage is over: the wait for its
/// dependencies, a `pre_start` step, or the start of its new tasks.
pub(super) fn of_entry(tables: &Tables, revision: &StackRevision, entry: &RevisionEntry) -> Readiness {
    let service = tables.service_named(&entry.name);
    if revision.state == RevisionState::Reverting {
        return match service {
            Some(service) if entry.is_applied() && !entry.is_kept => of_reverted(tables, revision, service),
            _ => Readiness::Ready,
        };
    }
    let Some(after) = &entry.after else {
        return Readiness::Ready;
    };
    match (entry.stage, service) {
        (EntryStage::Waiting, _) => dependencies(tables, after),
        (EntryStage::Hook { index, job }, _) => {
            let step = format!("pre_start step {}/{}", index + 1, entry.hooks.len());
            let job_state = tables.service(job).map(|job| of_hook(tables, job));
            match job_state {
                Some(Readiness::Ready) => Readiness::Ready,
                Some(Readiness::Pending(detail)) => Readiness::Pending(format!("{step}: {detail}")),
                Some(Readiness::Failed(cause)) => Readiness::Failed(ReleaseFailure {
                    task: cause.task,
                    ..failure(&entry.name, &format!("{step}: {}", cause.reason))
                }),
                None => Readiness::Failed(failure(&entry.name, &format!("{step}: its job was removed"))),
            }
        }
        (EntryStage::Applied(since), Some(service)) => of_service(tables, revision, service, since),
        (EntryStage::Applied(_), None) => Readiness::Failed(failure(&entry.name, "it was removed")),
        (EntryStage::Blocked, _) => Readiness::Failed(failure(&entry.name, "it was not released")),
    }
}

/// Judges the job of a `pre_start` step. Any other service that has no task to run counts as ready.
fn of_hook(tables: &Tables, job: &Service) -> Readiness {
    if job.spec.is_stopped() || is_scaled_to_zero(&job.spec) {
        return Readiness::Failed(failure(&job.spec.name, "its job was stopped"));
    }
    readiness(tables, job, Condition::Completed)
}

/// Judges a service to which the release gave its spec at `since`.
fn of_service(tables: &Tables, revision: &StackRevision, service: &Service, since: Timestamp) -> Readiness {
    // The release fails if the service's update has been rolled back.
    if let Some(status) = &service.update_status
        && status.started_at >= since
        && matches!(
            status.state,
            UpdateState::RollbackStarted | UpdateState::RollbackCompleted
        )
    {
        return Readiness::Failed(
            last_failure(tables, service, since).unwrap_or_else(|| failure(&service.spec.name, &status.message)),
        );
    }
    if revision.policy.is_compose {
        return compose::started(tables, service);
    }
    if may_exit_early(tables, service) {
        return with_early_exits(tables, revision, service, since);
    }
    let is_any_failure_fatal = revision.policy.is_atomic && service.canary.is_none() && !tolerates_failures(service);
    if is_any_failure_fatal && let Some(failure) = last_failure(tables, service, since) {
        // Only a task with the current spec fails the release. While a canary ran, tasks of the stable spec were
        // created too.
        let task = failure.task.and_then(|task| tables.task(task));
        if task.is_none_or(|task| is_current(tables, service, task)) {
            return Readiness::Failed(failure);
        }
    }
    readiness(tables, service, Condition::Healthy)
}

/// Like [`readiness`], but it also judges the exits of the tasks that were created at or after `since`.
fn with_early_exits(tables: &Tables, revision: &StackRevision, service: &Service, since: Timestamp) -> Readiness {
    let state = readiness(tables, service, Condition::Healthy);
    let failed = last_failed_task(tables, service, since).filter(|task| is_current(tables, service, task));
    let Some(task) = failed else { return state };
    if is_fatal(tables, revision, service, task, since) {
        return Readiness::Failed(task_failure(task));
    }
    match state {
        Readiness::Pending(detail) => {
            Readiness::Pending(format!("{detail}; restarting: {}", task_failure(task).reason))
        }
        Readiness::Ready | Readiness::Failed(_) => state,
    }
}

/// Judges a service that a revert has returned to its earlier spec.
fn of_reverted(tables: &Tables, revision: &StackRevision, service: &Service) -> Readiness {
    if !may_exit_early(tables, service) {
        return readiness(tables, service, Condition::Healthy);
    }
    let state = with_early_exits(tables, revision, service, revision.since);
    // After an exit, keep the revert pending until the service's rollback is complete. Exits are tolerated only during
    // the revert, so they would pause a rollback that outlasts it.
    let has_exited = || last_failed_task(tables, service, revision.since).is_some();
    if state == Readiness::Ready && service.is_updating() && has_exited() {
        return Readiness::Pending("restarted".to_owned());
    }
    state
}

/// Finds a task of the entry that no node takes, although nothing is about to make room for it.
pub(super) fn unplaceable(tables: &Tables, entry: &RevisionEntry, now: Timestamp) -> Option<ReleaseFailure> {
    let (service, since) = match entry.stage {
        EntryStage::Applied(since) => (tables.service_named(&entry.name)?, since),
        EntryStage::Hook { job, .. } => (tables.service(job)?, entry.meta.updated_at),
        EntryStage::Waiting | EntryStage::Blocked => return None,
    };
    let is_stuck = |task: &&Arc<Task>| {
        let is_refused = task.status.state < TaskState::Assigned && !task.status.error.is_empty();
        let has_waited = now.since(since.max(task.meta.created_at)) >= PLACEMENT_WAIT;
        is_live(task) && is_refused && has_waited && tables.move_holding(task).is_none()
    };
    let task = tables.service_tasks(service.id).find(is_stuck)?;
    let makes_room = |other: &Arc<Task>| {
        let has_just_ended = other.status.state.is_terminal() && now.since(other.meta.updated_at) < PLACEMENT_SETTLE;
        has_just_ended || is_stopping(tables, other)
    };
    if tables.tasks().any(makes_room) {
        return None;
    }
    Some(ReleaseFailure {
        task: Some(task.id),
        ..failure(&entry.name, &task.status.error)
    })
}

/// Finds a service that the release has broken without changing it: a task that was stable before the release has
/// failed, and its replacements still fail some time after the changed services were ready.
pub(super) fn broken_bystander(tables: &Tables, revision: &StackRevision) -> Option<ReleaseFailure> {
    for service in tables.stack_services(&revision.stack) {
        if is_disturbed(tables, revision, service)
            && let Some(task) = last_failed_task(tables, service, revision.since)
            && is_fatal(tables, revision, service, task, revision.since)
        {
            return Some(task_failure(task));
        }
    }
    None
}

/// Returns whether a task of the service that was stable before the release has exited since.
fn is_disturbed(tables: &Tables, revision: &StackRevision, service: &Service) -> bool {
    let start = revision.meta.created_at;
    let is_broken = |task: &Arc<Task>| {
        let was_stable = task.failures == 0 || backoff::was_stable(task);
        was_stable && task.meta.created_at < start && exited_on_its_own(task) && task.meta.updated_at >= start
    };
    !service.spec.mode.is_job() && !tolerates_failures(service) && tables.service_tasks(service.id).any(is_broken)
}

/// Finds a service that has exited during the release, and whose tasks have not run for a whole monitor period since.
pub(super) fn recovering<'a>(
    tables: &'a Tables,
    revision: &'a StackRevision,
    now: Timestamp,
) -> Option<&'a Arc<Service>> {
    tables
        .stack_services(&revision.stack)
        .find(|service| is_recovering(tables, revision, service, now))
}

fn is_recovering(tables: &Tables, revision: &StackRevision, service: &Service, now: Timestamp) -> bool {
    let entry = tables.entry_named(revision.id, &service.spec.name);
    let since = match entry.map(|entry| entry.stage) {
        Some(EntryStage::Applied(since)) => since,
        Some(EntryStage::Waiting | EntryStage::Hook { .. } | EntryStage::Blocked) | None => revision.meta.created_at,
    };
    let has_exited_early = || may_exit_early(tables, service) && last_failed_task(tables, service, since).is_some();
    let is_changed = entry.is_some_and(|entry| entry.is_applied());
    let has_exited = is_disturbed(tables, revision, service)
        || has_exited_early()
        || (is_changed && has_kept_task_failed(tables, service, since));
    let period = revision.policy.monitor.max(service.spec.update.monitor);
    let is_unproven = |task: &Arc<Task>| {
        is_live(task)
            && task.meta.created_at >= since
            && task.job_iteration.is_none()
            && !has_run_for(task, period, now)
    };
    has_exited && tables.service_tasks(service.id).any(is_unproven)
}

/// Returns whether a task that the release has kept has failed since. A change of labels keeps even a task that waits
/// for its restart.
fn has_kept_task_failed(tables: &Tables, service: &Service, since: Timestamp) -> bool {
    let is_kept = |task: &Task| task.meta.created_at < since && is_current(tables, service, task);
    let mut tasks = tables.service_tasks(service.id);
    !tolerates_failures(service) && tasks.any(|task| is_kept(task) && has_failed(task) && task.meta.updated_at >= since)
}
