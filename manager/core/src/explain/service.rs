//! Where the tasks of a service stand that do not run.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{
    Id, NodeId, NodeVerdict, Service, ServiceExplanation, ServiceMode, Task, TaskId, TaskState, Timestamp, UpdateState,
    Version,
};

use super::task::task;
use crate::control::status;
use crate::deciders::condition::{ended_by_itself, is_current, is_eligible, is_gone, is_live, is_stuck, takes_tasks};
use crate::deciders::new_task;
use crate::deciders::scheduler::verdicts;
use crate::limits::{EXPLANATIONS_MAX, REFUSED_TASKS_MAX};
use crate::schedule::outlook;
use crate::store::{Slot, Tables};

/// Where the tasks of `service` stand at `now`.
#[must_use]
pub fn service(tables: &Tables, service: &Service, now: Timestamp) -> ServiceExplanation {
    let counts = status(tables, service);
    let mut groups: BTreeMap<Place<'_>, Vec<&Arc<Task>>> = BTreeMap::new();
    let mut order = Vec::new();
    for (_, tasks) in tables.service_slots(service.id) {
        if let Some(told) = told(tables, service, &tasks) {
            let place = Place::of(told);
            let group = groups.entry(place).or_default();
            if group.is_empty() {
                order.push(place);
            }
            group.push(told);
        }
    }
    let left_out = order.len().saturating_sub(EXPLANATIONS_MAX) as u64;
    let explained = order.iter().take(EXPLANATIONS_MAX).filter_map(|place| {
        let group = groups.get(place)?;
        let mut explanation = task(tables, group.first()?, now);
        explanation.alike = group.len() as u64 - 1;
        Some(explanation)
    });
    ServiceExplanation {
        service: service.id,
        name: service.spec.name.clone(),
        wanted: counts.desired,
        running: counts.running,
        notes: notes(tables, service, counts.completed),
        tasks: explained.collect(),
        left_out,
        verdicts: unserved(tables, service, now),
    }
}

/// What every node says of a global service that has no task to ask for.
fn unserved(tables: &Tables, service: &Service, now: Timestamp) -> Vec<NodeVerdict> {
    let any = new_task((tables, now), TaskId::from_random(0), (service.id, Slot::FIRST, None), TaskState::Running);
    any.filter(|_| has_no_node(tables, service)).map(|task| verdicts(tables, &task).nodes).unwrap_or_default()
}

fn has_no_node(tables: &Tables, service: &Service) -> bool {
    matches!(service.spec.mode, ServiceMode::Global | ServiceMode::GlobalJob)
        && !tables.service_tasks(service.id).any(|task| is_live(task))
        && !tables.nodes().any(|node| takes_tasks(node) && is_eligible(service, node))
}

/// What is the same for tasks that stand alike: looked at before each is explained, because there may be many.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Place<'a> {
    state: TaskState,
    desired: TaskState,
    node: Option<NodeId>,
    version: Version,
    error: &'a str,
}

impl<'a> Place<'a> {
    fn of(task: &'a Task) -> Self {
        Self {
            state: task.status.state,
            desired: task.desired,
            node: task.node,
            version: task.spec_version,
            error: &task.status.error,
        }
    }
}

/// The task of a slot that is to be told of: the one that is wanted and does not run, or the last that ended by itself
/// where none is wanted any more; of a job, also one that was cut short.
fn told<'a>(tables: &Tables, service: &Service, tasks: &[&'a Arc<Task>]) -> Option<&'a Arc<Task>> {
    let runs = |task: &Task| {
        task.status.present_state() == TaskState::Running && !task.node.is_some_and(|node| is_gone(tables, node))
    };
    let newest = tasks.last()?;
    let is_of_now = newest.job_iteration == service.job_iteration;
    let has_done_its_job = newest.status.state == TaskState::Complete && service.spec.mode.is_job();
    if newest.desired == TaskState::Remove || !is_of_now || has_done_its_job {
        return None;
    }
    match tasks.iter().rev().find(|task| is_live(task)) {
        Some(live) => (!runs(live)).then_some(*live),
        None => (ended_by_itself(newest) || service.spec.mode.is_job()).then_some(*newest),
    }
}

fn notes(tables: &Tables, service: &Service, completed: u64) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(update) = &service.update_status
        && update.state != UpdateState::Completed
        && update.state != UpdateState::RollbackCompleted
    {
        let live = tables.service_tasks(service.id).filter(|task| is_live(task));
        let (current, all) = live.fold((0u64, 0u64), |(current, all), task| {
            (current + u64::from(is_current(tables, service, task)), all + 1)
        });
        notes.push(format!("{}: {current} of {all} tasks are as the spec wants them", update.text()));
    }
    if is_stuck(tables, service) {
        notes.push(format!("while {REFUSED_TASKS_MAX} of its tasks wait for a node or an address, no more are made"));
    }
    notes.extend(outlook(service).map(|told| told.message));
    match service.spec.mode {
        ServiceMode::ReplicatedJob { .. } if service.executions().next().is_none() => {}
        ServiceMode::ReplicatedJob { max_concurrent, total_completions } if completed < total_completions => {
            notes.push(format!(
                "{completed} of {total_completions} have ended well; at most {max_concurrent} run at once, the others wait for their turn"
            ));
        }
        _ if has_no_node(tables, service) => {
            notes.push("no node is there for it: one that is active and meets its constraints".to_owned());
        }
        _ => {}
    }
    notes
}
