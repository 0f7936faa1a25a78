//! Runs jobs: tasks that are to end well, so many in all, or one a node.
//!
//! A job has one execution at a time, begun by its making and by each update; one with a schedule has an execution for each of
//! its runs, and several may go on. Each fills slots of its own accord: tasks of others are none of its business.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{
    Availability, Node, NodeId, NodeState, RunOutcome, Service, ServiceMode, Task, TaskState, Version,
};

use super::condition::{is_eligible, is_live, is_stuck};
use super::plan::{Plan, Step};
use crate::limits::PLAN_STEPS;
use crate::store::{Slot, Tables};

/// For a replicated job. Its slots count from 1.
#[must_use]
pub fn decide_replicated(tables: &Tables, service: &Service, max_concurrent: u64, total: u64) -> Plan {
    let mut plan = clear(tables, service);
    if is_stuck(tables, service) {
        return plan;
    }
    for run in service.executions() {
        let progress = Progress::of(tables, service, run);
        let room = max_concurrent.saturating_sub(progress.running).min(progress.missing(total));
        let free = (1..=total).filter(|number| !progress.taken.contains(number));
        for number in free.take(usize::try_from(room).unwrap_or(usize::MAX).min(PLAN_STEPS)) {
            let (slot, run) = (Slot::Number(number), Some(run));
            plan.push(Step::Create { service: service.id, slot, run, desired: TaskState::Complete });
        }
    }
    plan
}

/// For a global job.
#[must_use]
pub fn decide_global(tables: &Tables, service: &Service) -> Plan {
    let mut plan = clear(tables, service);
    for run in service.executions() {
        for node in tables.nodes() {
            let slot = Slot::Node(node.id);
            let current = of_run(&tables.slot_tasks((service.id, slot)), run);
            if !is_eligible(service, node) {
                let live = current.iter().filter(|task| is_live(task) && !task.status.state.is_terminal());
                live.for_each(|task| plan.push(Step::Desire { task: task.id, state: TaskState::Shutdown }));
                continue;
            }
            if is_open(service, node) && node.status.state == NodeState::Ready && current.is_empty() {
                plan.push(Step::Create { service: service.id, slot, run: Some(run), desired: TaskState::Complete });
            }
        }
    }
    plan
}

/// How an execution ended; `None`: it goes on. Asked after failures were decided upon.
pub(super) fn outcome(tables: &Tables, service: &Service, run: Version) -> Option<RunOutcome> {
    let progress = Progress::of(tables, service, run);
    let is_over = progress.running == 0
        && match service.spec.mode {
            ServiceMode::ReplicatedJob { total_completions, .. } => progress.missing(total_completions) == 0,
            // What a node that comes later would have had is the next run's.
            _ => !tables.nodes().any(|node| is_open(service, node) && !progress.nodes.contains(&node.id)),
        };
    let outcome = if progress.given_up == 0 { RunOutcome::Complete } else { RunOutcome::Failed };
    is_over.then_some(outcome)
}

/// How far an execution is, in slots.
#[derive(Debug, Default)]
struct Progress {
    complete: u64,
    running: u64,
    /// Their attempts are exhausted: they are not begun again.
    given_up: u64,
    taken: BTreeSet<u64>,
    nodes: BTreeSet<NodeId>,
}

impl Progress {
    fn of(tables: &Tables, service: &Service, run: Version) -> Self {
        let mut progress = Self::default();
        for (slot, tasks) in tables.service_slots(service.id) {
            let tasks = of_run(&tasks, run);
            if tasks.is_empty() {
                continue;
            }
            match slot {
                Slot::Number(number) => progress.taken.insert(number),
                Slot::Node(node) => progress.nodes.insert(node),
            };
            if tasks.iter().any(|task| task.status.state == TaskState::Complete) {
                progress.complete += 1;
            } else if tasks.iter().any(|task| is_live(task)) {
                progress.running += 1;
            } else {
                progress.given_up += 1;
            }
        }
        progress
    }

    fn missing(&self, total: u64) -> u64 {
        total.saturating_sub(self.complete + self.running + self.given_up)
    }
}

/// Takes away what belongs to no execution: tasks of earlier ones are forgotten, unless a schedule keeps them to be looked
/// at; those only stop.
fn clear(tables: &Tables, service: &Service) -> Plan {
    let mut plan = Plan::default();
    let under_way: BTreeSet<Version> = service.executions().collect();
    let kept = |run: Version| {
        service.timetable.as_ref().is_some_and(|timetable| timetable.runs.iter().any(|kept| kept.iteration == run))
    };
    for task in tables.service_tasks(service.id) {
        let state = match task.job_iteration {
            Some(run) if under_way.contains(&run) => continue,
            Some(run) if kept(run) && task.status.state.is_terminal() => continue,
            Some(run) if kept(run) => TaskState::Shutdown,
            _ => TaskState::Remove,
        };
        if task.desired < state {
            plan.push(Step::Desire { task: task.id, state });
        }
    }
    plan
}

/// Whether the node gets a task of a global job, once it is heard of.
fn is_open(service: &Service, node: &Node) -> bool {
    is_eligible(service, node) && node.spec.availability == Availability::Active
}

fn of_run<'a>(tasks: &[&'a Arc<Task>], run: Version) -> Vec<&'a Arc<Task>> {
    tasks.iter().copied().filter(|task| task.job_iteration == Some(run)).collect()
}
