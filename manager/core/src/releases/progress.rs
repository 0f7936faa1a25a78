//! Judges the services of a release.

use std::sync::Arc;

use shoal_proto::model::{
    Condition, EntryStage, FailureAction, ReleaseFailure, RevisionEntry, RevisionState, Service, StackRevision, Task,
    Timestamp, UpdateState,
};

use crate::predicates::{exited_on_its_own, is_current};
use crate::reconcile::readiness::{Readiness, dependencies, failure, last_failure, readiness};
use crate::store::Tables;

/// Returns whether the entry's stage is over.
pub(super) fn of_entry(tables: &Tables, revision: &StackRevision, entry: &RevisionEntry) -> Readiness {
    let service = tables.service_named(&entry.name);
    if revision.state == RevisionState::Reverting {
        return match service {
            Some(service) if entry.is_applied() => readiness(tables, service, Condition::Healthy),
            _ => Readiness::Ready,
        };
    }
    let Some(after) = &entry.after else { return Readiness::Ready };
    match (entry.stage, service) {
        (EntryStage::Waiting, _) => dependencies(tables, after),
        (EntryStage::Hook { index, job }, _) => {
            let step = format!("pre_start step {}/{}", index + 1, entry.hooks.len());
            match tables.service(job).map(|job| readiness(tables, job, Condition::Completed)) {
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

fn of_service(tables: &Tables, revision: &StackRevision, service: &Service, since: Timestamp) -> Readiness {
    if let Some(status) = &service.update_status
        && status.started_at >= since
        && matches!(status.state, UpdateState::RollbackStarted | UpdateState::RollbackCompleted)
    {
        return Readiness::Failed(
            last_failure(tables, service, since).unwrap_or_else(|| failure(&service.spec.name, &status.message)),
        );
    }
    let is_any_failure_fatal = revision.policy.is_atomic && service.canary.is_none() && !tolerates_failures(service);
    if is_any_failure_fatal && let Some(failure) = last_failure(tables, service, since) {
        // Tasks of the stable version were also created while a canary ran.
        let task = failure.task.and_then(|task| tables.task(task));
        if task.is_none_or(|task| is_current(tables, service, task)) {
            return Readiness::Failed(failure);
        }
    }
    readiness(tables, service, Condition::Healthy)
}

/// Returns whether the service's own settings decide when it has failed.
fn tolerates_failures(service: &Service) -> bool {
    let spec = &service.spec;
    if spec.mode.is_job() {
        spec.task.restart.max_attempts > 0
    } else {
        spec.update.failure_action == FailureAction::Continue || spec.update.max_failure_ratio > 0.0
    }
}

/// Finds a service that the release has broken without changing it: a task that was stable before the release has
/// failed, and so has one that started after the changed services were ready.
pub(super) fn broken_bystander(tables: &Tables, revision: &StackRevision) -> Option<ReleaseFailure> {
    let start = revision.meta.created_at;
    let was_stable = |task: &Arc<Task>| {
        task.failures == 0 && task.meta.created_at < start && exited_on_its_own(task) && task.meta.updated_at >= start
    };
    let watched = tables
        .stack_services(&revision.stack)
        .filter(|service| !service.spec.mode.is_job() && !tolerates_failures(service));
    watched
        .filter(|service| tables.service_tasks(service.id).any(was_stable))
        .find_map(|service| last_failure(tables, service, revision.since))
}
