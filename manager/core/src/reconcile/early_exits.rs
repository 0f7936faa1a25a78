//! Decides which task exits fail an *atomic release*, a deploy of a stack that is reverted as a whole if it fails.
//! Early exits are accepted, because many programs keep exiting until their database listens.
//!
//! While such a release runs, the rolling update leaves these exits to the restart policy, and the release judges them
//! with [`is_fatal`]. Everything is derived from the tasks, so a new leader reaches the same verdict.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    FailureAction, RestartCondition, RevisionEntry, Service, StackRevision, Task, TaskState, Timestamp,
};

use crate::limits::UNCHECKED_START;
use crate::predicates::{has_failed, is_live, is_lost};
use crate::store::Tables;
use crate::store::mounts::namespace_owners;
use crate::versions::can_store;

/// Returns the entry by which an atomic release in progress has given the service its spec.
pub(crate) fn applied_entry<'a>(tables: &'a Tables, service: &Service) -> Option<&'a Arc<RevisionEntry>> {
    let release = tables.watching_release(&service.spec)?;
    tables
        .entry_named(release.id, &service.spec.name)
        .filter(|entry| entry.is_applied())
}

/// Returns whether the service's own settings decide when it has failed.
pub(crate) fn tolerates_failures(service: &Service) -> bool {
    let spec = &service.spec;
    if spec.mode.is_job() {
        spec.task.restart.max_attempts > 0
    } else {
        spec.update.failure_action == FailureAction::Continue || spec.update.max_failure_ratio > 0.0
    }
}

/// Returns whether a release has changed the service, and waits for it to become stable after an exit.
pub(crate) fn may_exit_early(tables: &Tables, service: &Service) -> bool {
    applied_entry(tables, service).is_some_and(|entry| !entry.fails_fast)
        && service.spec.task.restart.condition != RestartCondition::None
        && service.spec.update.failure_action == FailureAction::Pause
        && !tolerates_failures(service)
        && service.canary.is_none()
        && service.cron_state.is_none()
        && can_store(tables, FormatVersion::V13)
}

/// Returns whether the task's program was started. If it was not, waiting for other services cannot help.
pub(crate) fn was_started(task: &Task) -> bool {
    task.status.state != TaskState::Rejected && task.status.exit.is_some()
}

/// Returns whether a failed task fails the release. Exits are accepted for one monitor period, which begins at `since`
/// or when the stack's other services have started, whichever is later.
pub(crate) fn is_fatal(
    tables: &Tables,
    release: &StackRevision,
    service: &Service,
    task: &Task,
    since: Timestamp,
) -> bool {
    if !was_started(task) {
        return true;
    }
    let failed_after_monitor_period = |start: Timestamp| task.status.timestamp >= start + release.policy.monitor;
    if !failed_after_monitor_period(since) {
        return false;
    }
    let awaited_services = tables
        .stack_services(&release.stack)
        .filter(|other| may_be_awaited(tables, service, other));
    for other in awaited_services.flat_map(|awaited| tables.service_tasks(awaited.id)) {
        // The program may also have been waiting for a database migration that has just completed.
        let is_relevant = is_live(other) || other.status.state == TaskState::Complete;
        if !is_relevant || other.status.state < TaskState::Assigned || is_lost(tables, other) {
            continue;
        }
        let Some(other_started_at) = started_at(other) else {
            return false;
        };
        // A task that was created before another one started may have been unable to reach it.
        if task.meta.created_at < other_started_at || !failed_after_monitor_period(other_started_at) {
            return false;
        }
    }
    true
}

/// Returns whether `service` may be waiting for `other` to start.
///
/// Two services that keep exiting must not excuse each other forever. If `other` keeps exiting, it therefore counts
/// only if it is a declared dependency and the release judges its exits too. Dependencies have no cycles, so one of the
/// services eventually fails the release.
fn may_be_awaited(tables: &Tables, service: &Service, other: &Service) -> bool {
    if other.id == service.id || other.cron_state.is_some() || joins(tables, other, service) {
        return false;
    }
    let current_tasks = tables
        .service_tasks(other.id)
        .filter(|task| task.spec_version == other.spec_version);
    let keeps_exiting = current_tasks.filter(|task| has_failed(task)).nth(1).is_some();
    if !keeps_exiting {
        return true;
    }
    if !may_exit_early(tables, other) {
        return false;
    }
    let dependencies = service.spec.dependencies().unwrap_or_default();
    dependencies.iter().any(|(name, _)| *name == other.spec.name)
}

/// Returns whether `joiner` runs in a namespace of `owner`, directly or not. It is then restarted whenever `owner`
/// exits.
fn joins(tables: &Tables, joiner: &Service, owner: &Service) -> bool {
    let mut to_visit: Vec<&str> = namespace_owners(&joiner.spec.task).collect();
    let mut seen = BTreeSet::new();
    while let Some(name) = to_visit.pop() {
        let is_new = seen.insert(name);
        if is_new && let Some(next) = tables.service_named(name) {
            to_visit.extend(namespace_owners(&next.spec.task));
        }
    }
    seen.contains(owner.spec.name.as_str())
}

/// Returns the time from which the task can be expected to serve, or `None` if it is still starting. A running task
/// that has passed no health check gets `UNCHECKED_START` to begin listening.
pub(crate) fn started_at(task: &Task) -> Option<Timestamp> {
    let status = &task.status;
    if status.state < TaskState::Running {
        None
    } else if status.state == TaskState::Running && !status.was_healthy {
        Some(status.timestamp + UNCHECKED_START)
    } else {
        Some(status.timestamp)
    }
}
