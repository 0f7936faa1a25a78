//! Reconciles jobs, whose tasks run to completion: a fixed total for a replicated job, or one per node for a global
//! job.
//!
//! A job has one execution at a time, started by its creation and by each update. A scheduled job has one execution per
//! run, and runs may overlap. Each execution fills its slots independently and ignores the tasks of the others.
//! No task is created while a task of an execution that has been superseded is still stopping.
//!
//! The variable `run` identifies an execution: it is the `job_iteration` of that execution's tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{
    Availability, Node, NodeId, NodeState, RunOutcome, Service, ServiceMode, ServiceSpec, Task, TaskState, Version,
};

use crate::limits::PLAN_STEPS;
use crate::plan::{Plan, Step};
use crate::predicates::{initial_desired_state, is_current, is_eligible, is_live, is_stopped, is_stuck};
use crate::store::{Slot, Tables};

/// Plans the changes for a replicated job. Slots are numbered from 1.
#[must_use]
pub fn decide_replicated(tables: &Tables, service: &Service, max_concurrent: u64, total: u64) -> Plan {
    let mut plan = clean_up_old_runs(tables, service);
    replace_outdated_tasks(tables, service, &mut plan);
    if is_stuck(tables, service) || awaits_old_run(tables, service) {
        return plan;
    }
    for run in service.active_iterations() {
        let progress = Progress::compute(tables, service, run);
        let to_start = max_concurrent
            .saturating_sub(progress.running)
            .min(progress.missing(total));
        let free = (1..=total).filter(|number| !progress.taken.contains(number));
        let batch_size = usize::try_from(to_start).unwrap_or(usize::MAX).min(PLAN_STEPS);
        for number in free.take(batch_size) {
            let slot = Slot::Number(number);
            let run = Some(run);
            plan.push(Step::Create {
                service: service.id,
                slot,
                run,
                desired: initial_desired_state(service, TaskState::Complete),
            });
        }
    }
    plan
}

/// Plans the changes for a global job.
#[must_use]
pub fn decide_global(tables: &Tables, service: &Service) -> Plan {
    let mut plan = clean_up_old_runs(tables, service);
    replace_outdated_tasks(tables, service, &mut plan);
    let may_create = !awaits_old_run(tables, service);
    for run in service.active_iterations() {
        for node in tables.nodes() {
            let slot = Slot::Node(node.id);
            let current = tasks_of_run(&tables.slot_tasks((service.id, slot)), run);
            if !is_eligible(service, node) {
                let live = current
                    .iter()
                    .filter(|task| is_live(task) && !task.status.state.is_terminal());
                for task in live {
                    plan.push(Step::SetDesired {
                        task: task.id,
                        state: TaskState::Shutdown,
                    });
                }
                continue;
            }
            if may_create
                && needs_job_task(service, node)
                && node.status.state == NodeState::Ready
                && current.is_empty()
            {
                plan.push(Step::Create {
                    service: service.id,
                    slot,
                    run: Some(run),
                    desired: TaskState::Complete,
                });
            }
        }
    }
    plan
}

/// Returns the outcome of an execution, or `None` if it is still running. Call this after the restart reconciler has
/// handled failures.
pub(crate) fn outcome(tables: &Tables, service: &Service, run: Version) -> Option<RunOutcome> {
    let progress = Progress::compute(tables, service, run);
    if progress.running > 0 {
        return None;
    }
    let has_unstarted_slots = match service.spec.mode {
        ServiceMode::ReplicatedJob { total_completions, .. } => progress.missing(total_completions) > 0,
        // A node that becomes eligible later gets its task in the next run.
        _ => tables
            .nodes()
            .any(|node| needs_job_task(service, node) && !progress.nodes.contains(&node.id)),
    };
    if has_unstarted_slots {
        None
    } else if progress.exhausted == 0 {
        Some(RunOutcome::Complete)
    } else {
        Some(RunOutcome::Failed)
    }
}

/// Returns whether the service is a job that starts no task.
pub(crate) fn is_scaled_to_zero(spec: &ServiceSpec) -> bool {
    match spec.mode {
        ServiceMode::ReplicatedJob {
            max_concurrent,
            total_completions,
        } => max_concurrent == 0 || total_completions == 0,
        ServiceMode::GlobalJob | ServiceMode::Global | ServiceMode::Replicated { .. } => false,
    }
}

/// The progress of an execution, counted in slots.
#[derive(Debug, Default)]
struct Progress {
    complete: u64,
    running: u64,
    /// Slots whose restart attempts are exhausted.
    exhausted: u64,
    /// The numbered slots that have a task of this execution.
    taken: BTreeSet<u64>,
    /// For a global job, the nodes that have a task of this execution.
    nodes: BTreeSet<NodeId>,
}

impl Progress {
    fn compute(tables: &Tables, service: &Service, run: Version) -> Self {
        let mut progress = Self::default();
        for (slot, tasks) in tables.service_slots(service.id) {
            let tasks = tasks_of_run(&tasks, run);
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
                progress.exhausted += 1;
            }
        }
        progress
    }

    /// Returns how many of `total` slots have not been started yet.
    fn missing(&self, total: u64) -> u64 {
        total.saturating_sub(self.complete + self.running + self.exhausted)
    }
}

/// Plans the cleanup of tasks that belong to no active execution. They are removed, unless the job's run history
/// retains their run; then they are only shut down.
fn clean_up_old_runs(tables: &Tables, service: &Service) -> Plan {
    let mut plan = Plan::default();
    let active: BTreeSet<Version> = service.active_iterations().collect();
    let is_retained = |run: Version| {
        service
            .cron_state
            .as_ref()
            .is_some_and(|cron_state| cron_state.runs.iter().any(|stored| stored.iteration == run))
    };
    for task in tables.service_tasks(service.id) {
        let state = match task.job_iteration {
            Some(run) if active.contains(&run) => continue,
            Some(run) if is_retained(run) && task.status.state.is_terminal() => continue,
            Some(run) if is_retained(run) => TaskState::Shutdown,
            _ => TaskState::Remove,
        };
        if task.desired < state {
            plan.push(Step::SetDesired { task: task.id, state });
        }
    }
    plan
}

/// Replaces a scheduled run's outdated tasks that wait for a retry or for a node. The update may have repaired the job,
/// and a task with the earlier spec would only delay the next run. If the job is scaled to 0, such tasks are only ended.
fn replace_outdated_tasks(tables: &Tables, service: &Service, plan: &mut Plan) {
    if service.cron_state.is_none() {
        return;
    }
    let starts_no_task = is_scaled_to_zero(&service.spec);
    for task in tables.service_tasks(service.id) {
        let is_waiting_retry = task.failures > 0 && task.desired == TaskState::Ready;
        let awaits_node = is_live(task) && task.status.state == TaskState::Pending;
        let is_active = || service.active_iterations().any(|run| task.job_iteration == Some(run));
        let is_outdated = || starts_no_task || !is_current(tables, service, task);
        if !(is_waiting_retry || awaits_node) || !is_active() || !is_outdated() {
            continue;
        }
        plan.push(Step::SetDesired {
            task: task.id,
            state: TaskState::Shutdown,
        });
        if starts_no_task {
            continue;
        }
        plan.push(Step::Create {
            service: service.id,
            slot: Slot::of(task),
            run: task.job_iteration,
            // The restart reconciler starts it once the slot's earlier tasks have stopped.
            desired: TaskState::Ready,
        });
    }
}

/// Returns whether a task that belongs to no active execution may still be running.
fn awaits_old_run(tables: &Tables, service: &Service) -> bool {
    let is_active = |task: &Task| service.active_iterations().any(|run| task.job_iteration == Some(run));
    tables
        .service_tasks(service.id)
        .any(|task| !is_stopped(tables, task) && !is_active(task))
}

/// Returns whether the node gets a task of a global job once it is ready.
fn needs_job_task(service: &Service, node: &Node) -> bool {
    is_eligible(service, node) && node.spec.availability == Availability::Active
}

fn tasks_of_run<'a>(tasks: &[&'a Arc<Task>], run: Version) -> Vec<&'a Arc<Task>> {
    tasks
        .iter()
        .copied()
        .filter(|task| task.job_iteration == Some(run))
        .collect()
}
