//! Explains the tasks of a service that are not running.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    Id, NodeFilterResult, NodeId, Service, ServiceExplanation, ServiceMode, ServiceStatus, Task, TaskId, TaskState,
    Timestamp, UpdateState, Version,
};
use shoal_syntax::human::counted;

use super::remedies;
use super::task::{crash_loop, failure, task};
use crate::cron::{format_duration, schedule_status};
use crate::limits::{BLOCKED_TASKS_MAX, EXPLANATIONS_MAX, FAILURE_NOTED_FOR};
use crate::names::{node_name, task_name};
use crate::plan::tasks::new_task;
use crate::predicates::{
    accepts_tasks, exited_on_its_own, is_current, is_down_or_removed, is_eligible, is_live, is_lost, is_stuck,
};
use crate::reconcile::readiness::{Readiness, dependencies, has_closed_route};
use crate::reconcile::scheduler::evaluate_filters;
use crate::store::{Slot, Tables};
use crate::volumes::advice;

/// Explains the state of the service's tasks at `now`.
#[must_use]
pub fn service(tables: &Tables, service: &Service, now: Timestamp) -> ServiceExplanation {
    let counts = status(tables, service);
    let mut groups: BTreeMap<GroupKey<'_>, Vec<&Arc<Task>>> = BTreeMap::new();
    let mut keys_in_slot_order = Vec::new();
    for (_, tasks) in tables.service_slots(service.id) {
        if let Some(candidate) = task_to_explain(tables, service, &tasks) {
            let key = GroupKey::for_task(candidate);
            let group = groups.entry(key).or_default();
            if group.is_empty() {
                keys_in_slot_order.push(key);
            }
            group.push(candidate);
        }
    }
    let omitted = keys_in_slot_order.len().saturating_sub(EXPLANATIONS_MAX) as u64;
    // The first task of each group stands for the others.
    let explained = keys_in_slot_order.iter().take(EXPLANATIONS_MAX).filter_map(|key| {
        let group = groups.get(key)?;
        let mut explanation = task(tables, group.first()?, now);
        explanation.similar_count = group.len() as u64 - 1;
        Some(explanation)
    });
    ServiceExplanation {
        service: service.id,
        name: service.spec.name.clone(),
        desired: counts.desired,
        running: counts.running,
        notes: notes(tables, service, counts.completed, now),
        tasks: explained.collect(),
        omitted,
        filter_results: filter_results_without_task(tables, service, now),
    }
}

/// Returns the per-node filter results for a global service that has no task to explain.
fn filter_results_without_task(tables: &Tables, service: &Service, now: Timestamp) -> Vec<NodeFilterResult> {
    // The filters need a task, so build one that is never stored.
    let placeholder_id = TaskId::from_random(0);
    let sample_task = new_task(
        tables,
        now,
        placeholder_id,
        service.id,
        Slot::FIRST,
        None,
        TaskState::Running,
    );
    match sample_task {
        Some(task) if has_no_node(tables, service) => evaluate_filters(tables, &task).nodes,
        Some(_) | None => Vec::new(),
    }
}

/// Returns whether the service is global, has no live task, and no node could take one.
fn has_no_node(tables: &Tables, service: &Service) -> bool {
    matches!(service.spec.mode, ServiceMode::Global | ServiceMode::GlobalJob)
        && !tables.service_tasks(service.id).any(|task| is_live(task))
        && !tables
            .nodes()
            .any(|node| accepts_tasks(node) && is_eligible(service, node))
}

/// Groups tasks with the same explanation, so that a large service needs only one explanation per group.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct GroupKey<'a> {
    state: TaskState,
    desired: TaskState,
    node: Option<NodeId>,
    version: Version,
    error: &'a str,
}

impl<'a> GroupKey<'a> {
    fn for_task(task: &'a Task) -> Self {
        Self {
            state: task.status.state,
            desired: task.desired,
            node: task.node,
            version: task.spec_version,
            error: &task.status.error,
        }
    }
}

/// Picks the task to explain for a slot, or returns `None` if the slot needs no explanation.
///
/// The live task is explained if it does not run, or does not listen on the port of a route. If the slot has no live
/// task, its newest task is explained if it exited on its own, or if it is a job's task that was shut down early.
fn task_to_explain<'a>(tables: &Tables, service: &Service, tasks: &[&'a Arc<Task>]) -> Option<&'a Arc<Task>> {
    let runs = |task: &Task| {
        task.status.effective_state() == TaskState::Running
            && !task.node.is_some_and(|node| is_down_or_removed(tables, node))
    };
    let newest = tasks.last()?;
    let is_current_run = newest.job_iteration == service.job_iteration;
    let is_completed_job = newest.status.state == TaskState::Complete && service.spec.mode.is_job();
    if newest.desired == TaskState::Remove || !is_current_run || is_completed_job {
        return None;
    }
    // The completed task of a job's earlier run still counts as live.
    let is_of_run = |task: &Task| task.job_iteration == newest.job_iteration;
    if let Some(live) = tasks.iter().rfind(|task| is_live(task) && is_of_run(task)) {
        let has_problem = !runs(live) || has_closed_route(tables, live);
        return has_problem.then_some(*live);
    }
    let has_ended_early = exited_on_its_own(newest) || service.spec.mode.is_job();
    has_ended_early.then_some(*newest)
}

/// Describes the tasks that count as running only because they are between two crashes.
fn crash_loop_note(tables: &Tables, service: &Service, now: Timestamp) -> Option<String> {
    let mut loops = tables.service_slots(service.id).filter_map(|(_, tasks)| {
        let live = *tasks.iter().rfind(|task| is_live(task))?;
        Some((live, crash_loop(live, &tasks, now)?))
    });
    let (first, exits) = loops.next()?;
    let slots = counted(loops.count() + 1, "slot");
    Some(format!(
        "crash loop in {slots}: {} is running, but {exits}; check why (service logs {})",
        task_name(first),
        service.spec.name
    ))
}

/// Describes the running tasks that have replaced a failed one, unless the spec has changed since.
fn recent_failure_note(tables: &Tables, service: &Service, now: Timestamp) -> Option<String> {
    let mut failed = Vec::new();
    for (_, tasks) in tables.service_slots(service.id) {
        let [.., previous, live] = tasks[..] else { continue };
        let has_recovered = is_live(live)
            && live.status.state == TaskState::Running
            && previous.status.state == TaskState::Failed
            && previous.spec_version == live.spec_version
            && previous.job_iteration == live.job_iteration;
        let is_recent = now.since(previous.status.timestamp) < FAILURE_NOTED_FOR;
        if has_recovered && is_recent && crash_loop(live, &tasks, now).is_none() {
            failed.push(previous);
        }
    }
    let last = failed.iter().max_by_key(|task| task.status.timestamp)?;
    let node = last.node.map(|node| node_name(tables, node)).unwrap_or_default();
    let place_and_time = format!(" on {node} {} ago", format_duration(now.since(last.status.timestamp)));
    let remedy = remedies::for_task(&service.spec, last)
        .map(|remedy| format!("; {remedy}"))
        .unwrap_or_default();
    Some(format!(
        "{} restarted after a failure: {} {}; see the history (service ps {}){remedy}",
        counted(failed.len(), "slot"),
        task_name(last),
        failure(last, &place_and_time)?,
        service.spec.name
    ))
}

/// Returns the remarks about the service as a whole, in the order in which they are shown. `completed` is the number of
/// slots that have completed, if the service is a job.
fn notes(tables: &Tables, service: &Service, completed: u64, now: Timestamp) -> Vec<String> {
    if tables.is_held_by_recovery(&service.spec)
        && let Some(reason) = crate::reconcile::recovery_hold::obstacle(tables, service)
    {
        return vec![format!("`shoal swarm create --restore` has not started it: {reason}")];
    }
    let mut notes = advice::problems_of(tables, service);
    if let Some(note) = advice::home_note(tables, service) {
        notes.push(note);
    }
    notes.extend(crate::backups::view::notes(tables, service, now));
    if service.spec.is_stopped() {
        notes.push(
            "the label shoal.stopped keeps it stopped: run `shoal compose start`, or remove the label".to_owned(),
        );
        return notes;
    }
    if tables.route_spec(service.id).is_some() && !service.is_asleep() && service.mode().replicas() == Some(0) {
        notes.push(format!(
            "it has 0 replicas, so no task serves its routes: {}",
            remedies::one_replica(&service.spec)
        ));
    }
    if service.is_held {
        notes.push(dependency_note(tables, service));
    }
    if let Some(note) = crash_loop_note(tables, service, now) {
        notes.push(note);
    }
    let mut waiting = tables
        .service_tasks(service.id)
        .filter(|task| task.desired == TaskState::Ready);
    if let Some(task) = waiting.find(|task| task.failures > 1) {
        notes.extend(advice::for_failing_slot(tables, task));
    }
    if let Some(note) = update_note(tables, service) {
        notes.push(note);
    }
    if is_stuck(tables, service) {
        notes.push(format!(
            "no more tasks are created while {BLOCKED_TASKS_MAX} are waiting for a node or an address"
        ));
    }
    if let Some(note) = recent_failure_note(tables, service, now) {
        notes.push(note);
    }
    if let Some(cron_status) = schedule_status(service) {
        notes.push(cron_status.message);
    }
    match service.spec.mode {
        // No run is in progress, so there is no progress to report.
        ServiceMode::ReplicatedJob { .. } if service.active_iterations().next().is_none() => {}
        ServiceMode::ReplicatedJob {
            max_concurrent,
            total_completions,
        } if completed < total_completions => {
            notes.push(format!(
                "{completed} of {total_completions} completed; at most {max_concurrent} run at once, and the others are queued"
            ));
        }
        ServiceMode::Global | ServiceMode::GlobalJob if has_no_node(tables, service) => {
            notes.push("no node is active and meets the service's constraints".to_owned());
        }
        _ => {}
    }
    notes
}

/// Says why a deploy holds the service back: for its dependencies, or for its `pre_start` steps.
fn dependency_note(tables: &Tables, service: &Service) -> String {
    match dependencies(tables, &service.spec) {
        Readiness::Ready => "the deploy is waiting for the service's pre_start steps".to_owned(),
        Readiness::Pending(detail) => format!("the deploy is {detail}"),
        Readiness::Failed(failure) => {
            format!(
                "the deploy is waiting for {}, which failed: {}",
                failure.service, failure.reason
            )
        }
    }
}

/// Describes a canary, an unfinished update or rollback, or an automatic rollback that has completed.
fn update_note(tables: &Tables, service: &Service) -> Option<String> {
    let update = service.update_status.as_ref()?;
    if service.canary.is_some() {
        return Some(update.text());
    }
    if update.state == UpdateState::Completed || update.state == UpdateState::RollbackCompleted {
        let was_rolled_back = update.cause().is_some_and(|cause| cause.reason.is_rollback());
        return if was_rolled_back { Some(update.text()) } else { None };
    }
    let mut live_count = 0u64;
    let mut current_count = 0u64;
    for task in tables.service_tasks(service.id).filter(|task| is_live(task)) {
        live_count += 1;
        if is_current(tables, service, task) {
            current_count += 1;
        }
    }
    Some(format!(
        "{}: {current_count} of {} up to date",
        update.text(),
        counted(live_count, "task")
    ))
}

/// Counts the service's tasks for which `is_match` returns true.
fn count_tasks(tables: &Tables, service: &Service, is_match: impl Fn(&Task) -> bool) -> u64 {
    tables.service_tasks(service.id).filter(|task| is_match(task)).count() as u64
}

fn desired_tasks(tables: &Tables, service: &Service) -> u64 {
    if service.spec.is_stopped() || service.skips_tasks() {
        return 0;
    }
    let is_of_current_run = |task: &Task| task.job_iteration == service.job_iteration;
    match service.mode() {
        ServiceMode::Replicated { replicas } => replicas,
        ServiceMode::Global => count_tasks(tables, service, |task| {
            task.desired == TaskState::Running && !is_lost(tables, task)
        }),
        ServiceMode::ReplicatedJob { max_concurrent, .. } => {
            max_concurrent.saturating_mul(service.active_iterations().count() as u64)
        }
        ServiceMode::GlobalJob => count_tasks(tables, service, |task| {
            is_of_current_run(task) && task.desired == TaskState::Complete && task.status.state != TaskState::Complete
        }),
    }
}

/// Counts a service's desired, running and completed tasks. A task on a lost node does not count as running, because
/// its last reported state is stale.
pub(crate) fn status(tables: &Tables, service: &Service) -> ServiceStatus {
    let desired = desired_tasks(tables, service);
    // If both a task on an unreachable node and its replacement completed, the slot counts once.
    let mut completed_slots: BTreeSet<Slot> = BTreeSet::new();
    if service.spec.mode.is_job() {
        for task in tables.service_tasks(service.id) {
            let is_of_current_run = task.job_iteration == service.job_iteration;
            if is_of_current_run && task.status.state == TaskState::Complete {
                completed_slots.insert(Slot::of(task));
            }
        }
    }
    let running = count_tasks(tables, service, |task| {
        task.status.effective_state() == TaskState::Running && !is_lost(tables, task)
    });
    ServiceStatus {
        running,
        desired,
        completed: completed_slots.len() as u64,
    }
}
