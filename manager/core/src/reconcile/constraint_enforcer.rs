//! Evicts tasks from a node that no longer satisfies their constraints or reservations, because its labels changed or
//! its resources shrank.
//!
//! A task that gets a replacement is asked to stop, so that the replacement can wait for its exit. So is a task with a
//! *lease*, which may run only while its node is in contact with the leader. Other tasks are marked as rejected at once.

use shoal_proto::model::{
    Availability, GenericResources, Node, ResourceReservations, Service, Task, TaskReason, TaskState,
};

use super::restart_policy::may_restart;
use crate::constraint::satisfies_all;
use crate::plan::{Plan, Step};
use crate::predicates::is_live;
use crate::store::{Slot, Tables};

/// The error of an evicted task.
pub const EVICTED: &str = "assigned node no longer meets constraints";

/// Plans the evictions from one node.
#[must_use]
pub fn decide(tables: &Tables, node: &Node) -> Plan {
    let mut plan = Plan::default();
    if node.spec.availability != Availability::Active {
        return plan;
    }
    let mut tasks: Vec<_> = tables
        .node_tasks(node.id)
        .filter(|task| holds_resources(task))
        .collect();
    // The oldest tasks get the node's resources first.
    tasks.sort_by_key(|task| (task.meta.created_at, task.id));
    let mut free = node.description.resources;
    let mut free_generic = node.description.generic.clone();
    for task in tasks {
        let service = tables.service(task.service).map(|service| &**service);
        let constraints = service.map_or(&task.spec.placement.constraints, |service| {
            &service.spec.task.placement.constraints
        });
        // If only the service's constraints changed, the rolling update replaces the task at its own pace.
        let satisfies_constraints =
            satisfies_all(constraints, node) || satisfies_all(&task.spec.placement.constraints, node);
        let reserved = task.spec.resources.reservations;
        if satisfies_constraints && fits(reserved, free) {
            let has_generic = take_generic(&mut free_generic, task);
            if has_generic {
                free.nano_cpus -= reserved.nano_cpus;
                free.memory_bytes -= reserved.memory_bytes;
                continue;
            }
        }
        evict(tables, service, task, &mut plan);
    }
    plan
}

/// Evicts one task, unless it is already stopping. `service` is `None` if it has been removed.
fn evict(tables: &Tables, service: Option<&Service>, task: &Task, plan: &mut Plan) {
    if !is_live(task) {
        return;
    }
    // An at-most-one task gets no replacement here, because it must be known to have stopped first.
    let gets_replacement =
        !task.is_at_most_one() && service.is_some_and(|service| needs_replacement(tables, service, task));
    if gets_replacement {
        plan.push(Step::SetError {
            task: task.id,
            reason: TaskReason::Evicted,
            error: EVICTED.to_owned(),
        });
        plan.push(Step::SetDesired {
            task: task.id,
            state: TaskState::Shutdown,
        });
        plan.push(Step::Create {
            service: task.service,
            slot: Slot::of(task),
            run: task.job_iteration,
            desired: TaskState::Ready,
        });
    } else if task.is_leased() {
        // A rejected task would count as stopped. Only the worker's report or the expiry of the lease proves that.
        plan.push(Step::SetDesired {
            task: task.id,
            state: TaskState::Shutdown,
        });
    } else {
        plan.push(Step::SetObserved {
            task: task.id,
            state: TaskState::Rejected,
            message: EVICTED,
        });
    }
}

/// Subtracts the task's generic resources from `free`. Stops and returns false at the first kind that is lacking.
fn take_generic(free: &mut GenericResources, task: &Task) -> bool {
    for (kind, amount) in &task.generic {
        let Some(available) = free.get_mut(kind) else {
            return false;
        };
        let is_taken = available.take(amount);
        if !is_taken {
            return false;
        }
    }
    true
}

/// Returns whether the task has started, serves its slot alone, and may be replaced on another node.
fn needs_replacement(tables: &Tables, service: &Service, task: &Task) -> bool {
    let mut tasks = tables.slot_tasks((service.id, Slot::of(task)));
    tasks.retain(|other| other.job_iteration == task.job_iteration);
    let is_alone = tasks
        .iter()
        .filter(|other| is_live(other))
        .map(|other| other.id)
        .eq([task.id]);
    is_alone
        && task.status.state >= TaskState::Starting
        && !service.spec.mode.is_global()
        && may_restart(service, &tasks, task)
}

/// Returns whether the task is assigned to its node and has not ended, so that it holds resources there.
fn holds_resources(task: &Task) -> bool {
    task.status.state >= TaskState::Assigned && task.status.state < TaskState::Complete
}

fn fits(wanted: ResourceReservations, free: ResourceReservations) -> bool {
    let has_cpu = wanted.nano_cpus == 0 || wanted.nano_cpus <= free.nano_cpus;
    let has_memory = wanted.memory_bytes == 0 || wanted.memory_bytes <= free.memory_bytes;
    has_cpu && has_memory
}
