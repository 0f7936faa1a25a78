//! Decides whether a service has reached its spec, whether the services that it depends on have, and what a routed task
//! must do to be ready.
//!
//! A service that is not ready is *pending* if it may still become ready, and has *failed* if only another update can
//! help.
//!
//! A *release* is one deployment of a stack. It is stored as a *revision*, with an *entry* for each service that it
//! changes. A *held* service waits for its dependencies before it starts or updates tasks.

pub(crate) mod compose;

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{
    Condition, EntryStage, NodeId, NodeState, ReleaseFailure, RevisionState, RouteCheck, RunOutcome, Service,
    ServiceMode, ServiceSpec, StackRevision, Task, TaskState, Timestamp, UpdateState,
};

use super::job;
use super::restart_policy::is_finished;
use crate::limits::LISTEN_LIMIT;
use crate::predicates::{accepts_tasks, has_failed, is_current, is_eligible, is_live, is_lost};
use crate::store::{Slot, Tables};

/// Whether a service has reached its spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Readiness {
    Ready,
    /// The text says what is missing.
    Pending(String),
    /// Only another update can make it ready.
    Failed(ReleaseFailure),
}

/// Returns whether every slot of the service meets the condition with the current spec.
pub(crate) fn readiness(tables: &Tables, service: &Service, condition: Condition) -> Readiness {
    // A stopped service counts as one with no replicas.
    if service.spec.is_stopped() {
        return Readiness::Ready;
    }
    if service.is_held {
        return Readiness::Pending("not started".to_owned());
    }
    // A release has returned the service to a spec whose command has already completed, so it needs no task.
    if service.skips_tasks() {
        return Readiness::Ready;
    }
    if let Some(cause) = paused_update(tables, service) {
        return Readiness::Failed(cause);
    }
    let is_scaled_to_zero = !service.is_asleep() && service.mode().replicas() == Some(0);
    if service.canary.is_some()
        && !is_scaled_to_zero
        && let Some(status) = &service.update_status
    {
        return Readiness::Pending(status.text());
    }
    if service.spec.mode.is_job() {
        return job_readiness(tables, service, condition);
    }
    slots_readiness(tables, service, condition)
}

/// Compares the slots that meet the condition with the number that a replicated or global service should have.
fn slots_readiness(tables: &Tables, service: &Service, condition: Condition) -> Readiness {
    let mut ready_slots = 0;
    let mut obstacle = String::new();
    for (slot, tasks) in tables.service_slots(service.id) {
        let Some(newest) = tasks.last() else { continue };
        if matches!(slot, Slot::Node(node) if !takes_tasks(tables, service, node)) {
            continue;
        }
        let has_completed =
            |task: &&Arc<Task>| task.status.state == TaskState::Complete && is_current(tables, service, task);
        if condition == Condition::Completed && tasks.iter().any(has_completed) {
            ready_slots += 1;
            continue;
        }
        // If the restart policy will start no other task, the last exit decides, whatever the condition is.
        if is_finished(service, &tasks) && is_current(tables, service, newest) {
            if newest.status.state != TaskState::Complete {
                return Readiness::Failed(task_failure(newest));
            }
            ready_slots += 1;
            continue;
        }
        if has_ready_task(tables, service, &tasks, condition) {
            ready_slots += 1;
        } else if is_live(newest) && !newest.status.error.is_empty() {
            obstacle = format!(": {}", newest.status.error);
        }
    }
    let wanted_slots = match service.mode() {
        ServiceMode::Replicated { replicas } => replicas,
        _ => tables
            .nodes()
            .filter(|node| takes_tasks(tables, service, node.id))
            .count() as u64,
    };
    if ready_slots >= wanted_slots {
        Readiness::Ready
    } else {
        Readiness::Pending(format!("{ready_slots}/{wanted_slots} ready{obstacle}"))
    }
}

/// Returns whether all live tasks of a slot have the current spec, and one of them meets the condition.
fn has_ready_task(tables: &Tables, service: &Service, tasks: &[&Arc<Task>], condition: Condition) -> bool {
    let mut live = tasks.iter().filter(|task| is_live(task) && !is_lost(tables, task));
    // Except for the condition `Started`, a routed task must also be known to listen on its routes' ports.
    let serves = |task: &Task| {
        condition == Condition::Started || !(has_closed_route(tables, task) || has_unchecked_route(tables, task))
    };
    let is_up_to_date = live.clone().all(|task| is_current(tables, service, task));
    is_up_to_date && live.any(|task| meets(task, condition) && serves(task))
}

/// Returns why the service's update or rollback is paused, if it is.
fn paused_update(tables: &Tables, service: &Service) -> Option<ReleaseFailure> {
    let status = service.update_status.as_ref()?;
    if !matches!(status.state, UpdateState::Paused | UpdateState::RollbackPaused) {
        return None;
    }
    last_failure(tables, service, status.started_at).or_else(|| Some(failure(&service.spec.name, &status.message)))
}

/// Returns whether a global service should have a task on the node now.
fn takes_tasks(tables: &Tables, service: &Service, node: NodeId) -> bool {
    tables
        .node(node)
        .is_some_and(|node| accepts_tasks(node) && is_eligible(service, node))
}

/// Returns what the task's worker must check, if its service has routes.
pub(crate) fn route_check(tables: &Tables, task: &Task) -> Option<RouteCheck> {
    if task.status.state.is_terminal() {
        return None;
    }
    let spec = tables.route_spec(task.service)?;
    let start_period = task
        .spec
        .container
        .health_check
        .as_ref()
        .map(|check| check.start_period);
    let limit = start_period.filter(|period| !period.is_zero()).unwrap_or(LISTEN_LIMIT);
    let is_running = task.status.state == TaskState::Running;
    Some(RouteCheck {
        ports: spec.to_tasks().map(|route| route.port).collect(),
        limit: (!is_running && is_on_trial(tables, task)).then_some(limit),
        ready_pid: if is_running { task.status.pid } else { None },
    })
}

/// Returns whether an update, a canary or an atomic release depends on the task. Only such a task has a time limit for
/// listening on its routes' ports. Failing any other task would not help, because its replacement would be no faster.
fn is_on_trial(tables: &Tables, task: &Task) -> bool {
    let Some(service) = tables.service(task.service) else {
        return false;
    };
    let is_updating = service
        .update_status
        .as_ref()
        .is_some_and(|status| status.state == UpdateState::Updating);
    let is_released = tables
        .watching_release(&service.spec)
        .is_some_and(|release| release.state != RevisionState::Reverting);
    let runs_beside_canary = service.canary.is_some() && !service.is_canary_slot(task.slot);
    (is_updating || is_released) && !runs_beside_canary && is_current(tables, service, task)
}

/// Returns whether the task's worker has found the port of one of its service's routes closed.
pub(crate) fn has_closed_route(tables: &Tables, task: &Task) -> bool {
    let mut routes = tables
        .route_spec(task.service)
        .into_iter()
        .flat_map(|spec| spec.to_tasks());
    routes.any(|route| task.status.ports.is_closed(route.port))
}

/// Returns whether a route uses a port on which the task's worker has not reported yet, but is about to. A worker that
/// is not connected, or that has reported no ports at all, is not waited for.
pub(crate) fn has_unchecked_route(tables: &Tables, task: &Task) -> bool {
    let checked = &task.status.ports.routed;
    let mut routes = tables
        .route_spec(task.service)
        .into_iter()
        .flat_map(|spec| spec.to_tasks());
    let is_connected = task
        .node
        .and_then(|node| tables.node(node))
        .is_some_and(|node| node.status.state == NodeState::Ready);
    is_connected && !checked.is_empty() && routes.any(|route| !checked.contains_key(&route.port))
}

/// Returns whether a live task meets a dependency's condition. A task stays `Starting` until it is healthy, so
/// `Running` implies healthy.
fn meets(task: &Task, condition: Condition) -> bool {
    match condition {
        Condition::Started => matches!(task.status.state, TaskState::Starting | TaskState::Running),
        Condition::Healthy => task.status.state == TaskState::Running,
        Condition::Completed => false,
    }
}

fn job_readiness(tables: &Tables, service: &Service, condition: Condition) -> Readiness {
    // Nothing waits for the runs of a scheduled job.
    let (Some(run), None) = (service.job_iteration, &service.cron_state) else {
        return Readiness::Ready;
    };
    let tasks = || {
        tables
            .service_tasks(service.id)
            .filter(|task| task.job_iteration == Some(run))
    };
    match job::outcome(tables, service, run) {
        Some(RunOutcome::Complete) => Readiness::Ready,
        Some(_) => {
            let unfinished = tasks().filter(|task| task.status.state != TaskState::Complete);
            Readiness::Failed(
                newest_failure(unfinished).unwrap_or_else(|| failure(&service.spec.name, "the job failed")),
            )
        }
        None if condition == Condition::Started && tasks().any(|task| meets(task, condition)) => Readiness::Ready,
        None => {
            let blocked = tasks().find(|task| is_live(task) && !task.status.error.is_empty());
            Readiness::Pending(blocked.map_or_else(|| "running".to_owned(), |task| task.status.error.clone()))
        }
    }
}

/// Returns the last failure among the tasks that were created at or after `since`.
pub(crate) fn last_failure(tables: &Tables, service: &Service, since: Timestamp) -> Option<ReleaseFailure> {
    last_failed_task(tables, service, since).map(task_failure)
}

/// Returns the task of [`last_failure`].
pub(crate) fn last_failed_task<'a>(tables: &'a Tables, service: &Service, since: Timestamp) -> Option<&'a Task> {
    let failed = tables
        .service_tasks(service.id)
        .filter(|task| task.meta.created_at >= since && has_failed(task));
    failed.max_by_key(|task| task.status.timestamp).map(AsRef::as_ref)
}

fn newest_failure<'a>(tasks: impl Iterator<Item = &'a Arc<Task>>) -> Option<ReleaseFailure> {
    tasks
        .max_by_key(|task| task.status.timestamp)
        .map(|task| task_failure(task))
}

pub(crate) fn task_failure(task: &Task) -> ReleaseFailure {
    let reason = match task.status.state {
        TaskState::Complete => {
            "a task exited with code 0, although it should keep running: keep a server in the foreground, or set \
             restart: \"no\" for a command that ends"
        }
        TaskState::Failed | TaskState::Rejected => &task.status.error,
        _ => "a task was stopped or its node was lost, so its result is unknown",
    };
    ReleaseFailure {
        task: Some(task.id),
        ..failure(&task.service_name, reason)
    }
}

pub(crate) fn failure(service: &str, reason: &str) -> ReleaseFailure {
    ReleaseFailure {
        service: service.to_owned(),
        task: None,
        reason: reason.to_owned(),
        logged_error: None,
    }
}

/// Returns the stage of the service `name` in a release of `stack` that has yet to give it its new spec.
pub(crate) fn release_stage(tables: &Tables, stack: Option<&str>, name: &str) -> Option<EntryStage> {
    let revision = tables.active_revision(stack?)?;
    let entry = tables.entry_named(revision.id, name)?;
    let awaits_new_spec = revision.state == RevisionState::Applying && entry.after.is_some() && !entry.is_applied();
    if awaits_new_spec { Some(entry.stage) } else { None }
}

/// Returns the last revision that has an entry for the service, applied or not, if that revision is a release of
/// Compose.
fn last_compose_release(tables: &Tables, spec: &ServiceSpec) -> Option<Arc<StackRevision>> {
    let mut revisions = tables.stack_revisions(spec.stack()?).into_iter();
    let last = revisions.rfind(|revision| tables.entry_named(revision.id, &spec.name).is_some())?;
    last.policy.is_compose.then_some(last)
}

/// Returns the state of the first service that `spec` depends on, directly or not, and that is not ready.
pub(crate) fn dependencies(tables: &Tables, spec: &ServiceSpec) -> Readiness {
    let compose_release = last_compose_release(tables, spec);
    // If a release of Compose failed before it reached this service, the service stays held until the next command,
    // even if its dependencies recover.
    if let Some(release) = &compose_release
        && release.state == RevisionState::Failed
        && let Some(entry) = tables.entry_named(release.id, &spec.name)
        && !entry.is_applied()
    {
        let not_released = || failure(&spec.name, "it was not released");
        return Readiness::Failed(release.failure.clone().unwrap_or_else(not_released));
    }
    let mut to_visit = spec.dependencies().unwrap_or_default();
    let mut seen = BTreeSet::new();
    while let Some((name, condition)) = to_visit.pop() {
        match release_stage(tables, spec.stack(), &name) {
            Some(EntryStage::Blocked) => return Readiness::Failed(failure(&name, "it was not released")),
            Some(_) => return Readiness::Pending(format!("waiting for {name}")),
            None => {}
        }
        let Some(service) = tables.service_named(&name) else {
            return Readiness::Pending(format!("waiting for {name}, which does not exist"));
        };

        let state = match &compose_release {
            Some(release) => compose::dependency(tables, service, condition, release.meta.created_at),
            None => readiness(tables, service, condition),
        };
        match state {
            Readiness::Ready => {
                let is_new = seen.insert(service.id);
                if is_new {
                    to_visit.extend(service.spec.dependencies().unwrap_or_default());
                }
            }
            Readiness::Pending(detail) => return Readiness::Pending(format!("waiting for {name} ({detail})")),
            failed @ Readiness::Failed(_) => return failed,
        }
    }
    Readiness::Ready
}
