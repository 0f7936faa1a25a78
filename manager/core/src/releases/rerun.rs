//! Chooses the unchanged services that a release runs again, by raising their `force_update` counter.
//!
//! A service runs again in these cases:
//!
//! - The client lists it in `recreate`.
//! - It has failed, and the release follows a failed one. This needs `reruns`, or a Compose release (one that behaves
//!   like `docker compose up`). A Compose release also retries any service that has failed to start.
//! - With `reruns`, a changed service waits for it to complete.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    Condition, Release, RevisionOrigin, RevisionState, Service, ServiceSpec, StackRevision, StackSpecs, Task, Timestamp,
};
use shoal_syntax::label::SCHEDULE;

use crate::predicates::{has_run_for, is_live};
use crate::reconcile::readiness::{Readiness, compose, readiness};
use crate::store::Tables;

/// Sets `force_update` in `services`, which maps each name to its new spec, or to `None` for a removal. Returns the
/// services that the release must wait for even if it does not change them.
pub(super) fn set_counters(
    tables: &Tables,
    now: Timestamp,
    release: &Release,
    specs: &StackSpecs,
    services: &mut BTreeMap<String, Option<ServiceSpec>>,
) -> BTreeSet<String> {
    let stack = &release.stack;
    let unfinished = tables
        .active_revision(stack)
        .filter(|active| active.state != RevisionState::Reverting);
    let may_retry = specs.reruns || release.policy.is_compose;
    let follows_failure = may_retry && is_left_failed(tables, stack);
    let mut awaited = BTreeSet::new();
    let mut unchanged = BTreeSet::new();
    let mut dependencies_of_changed = Vec::new();
    for spec in services.values_mut().flatten() {
        if let Some(service) = tables.service_named(&spec.name) {
            // Start from the counter of the release in progress. If the user repeats a deploy, it then yields the same
            // specs, and runs nothing a second time.
            let entry = unfinished.and_then(|active| tables.entry_named(active.id, &spec.name));
            let planned_spec = entry.and_then(|entry| entry.after.as_deref()).unwrap_or(&service.spec);
            spec.task.force_update = planned_spec.task.force_update;
            let need = if release.policy.is_compose {
                need_under_compose(tables, service, follows_failure)
            } else if follows_failure {
                need_after_failure(tables, service, now)
            } else {
                Need::Nothing
            };
            if specs.recreate.contains(&spec.name) || need == Need::NewTasks {
                raise_counter(spec);
            }
            if need != Need::Nothing {
                awaited.insert(spec.name.clone());
            }
            if spec.task == planned_spec.task {
                unchanged.insert(spec.name.clone());
                continue;
            }
        }
        dependencies_of_changed.extend(spec.dependencies().unwrap_or_default());
    }
    if specs.reruns {
        rerun_needed_jobs(dependencies_of_changed, unchanged, services);
    }
    awaited
}

/// Runs the `unchanged` jobs again that a changed service needs to have completed, and in turn the jobs that those
/// need.
fn rerun_needed_jobs(
    mut needed: Vec<(String, Condition)>,
    mut unchanged: BTreeSet<String>,
    services: &mut BTreeMap<String, Option<ServiceSpec>>,
) {
    while let Some((name, condition)) = needed.pop() {
        if condition != Condition::Completed {
            continue;
        }
        let was_unchanged = unchanged.remove(&name);
        if was_unchanged && let Some(job) = services.get_mut(&name).and_then(Option::as_mut) {
            raise_counter(job);
            needed.extend(job.dependencies().unwrap_or_default());
        }
    }
}

/// What a service needs from a release that may not change it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Need {
    Nothing,
    /// The release must not succeed before the service is ready.
    Wait,
    /// The service's tasks must be replaced.
    NewTasks,
}

fn need_after_failure(tables: &Tables, service: &Service, now: Timestamp) -> Need {
    if is_failing(tables, service, now) {
        Need::NewTasks
    } else if readiness(tables, service, Condition::Healthy) == Readiness::Ready {
        Need::Nothing
    } else {
        Need::Wait
    }
}

/// Returns what a service needs under Compose's rules: whatever has not started is started, and a container that is
/// unhealthy or keeps restarting is left alone. After a failed release, a service that has given up also gets new
/// tasks, because the others may have been waiting for it.
fn need_under_compose(tables: &Tables, service: &Service, follows_failure: bool) -> Need {
    let has_given_up = || matches!(readiness(tables, service, Condition::Healthy), Readiness::Failed(_));
    match compose::started(tables, service) {
        Readiness::Failed(_) => Need::NewTasks,
        Readiness::Ready | Readiness::Pending(_) if follows_failure && has_given_up() => Need::NewTasks,
        Readiness::Pending(_) => Need::Wait,
        Readiness::Ready => Need::Nothing,
    }
}

/// Makes the release replace the service's tasks, unless it is a scheduled job, which runs only by its schedule.
fn raise_counter(spec: &mut ServiceSpec) {
    if !spec.labels.contains_key(SCHEDULE) {
        spec.task.force_update = spec.task.force_update.wrapping_add(1);
    }
}

/// Returns whether the stack's last release was an atomic or a Compose release that failed and left some of its
/// changes. Reverted releases and requests for single services are skipped.
fn is_left_failed(tables: &Tables, stack: &str) -> bool {
    let is_in_effect = |revision: &&Arc<StackRevision>| {
        revision.origin != RevisionOrigin::Direct && revision.state != RevisionState::Reverted
    };
    let revisions = tables.stack_revisions(stack);
    let Some(last) = revisions.iter().rfind(is_in_effect) else {
        return false;
    };
    let is_atomic_or_compose = last.policy.is_atomic || last.policy.is_compose;
    is_atomic_or_compose && last.state == RevisionState::Failed
}

/// Returns whether the service has given up, or keeps exiting. One that is only slow to start must not be interrupted.
fn is_failing(tables: &Tables, service: &Service, now: Timestamp) -> bool {
    let keeps_exiting = |task: &Arc<Task>| {
        is_live(task)
            && task.failures > 0
            && !task.status.state.is_terminal()
            && !has_run_for(task, service.spec.update.monitor, now)
    };
    matches!(readiness(tables, service, Condition::Healthy), Readiness::Failed(_))
        || tables.service_tasks(service.id).any(keeps_exiting)
}
