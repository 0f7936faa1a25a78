//! Sends tasks away from a node that no longer fits them: its labels changed, or it has less than it had.

use shoal_proto::model::{Availability, GenericResources, Node, ResourceReservations, Task, TaskState};

use super::condition::is_live;
use super::constraint::all_hold;
use super::plan::{Plan, Step};
use crate::store::Tables;

/// For one node.
#[must_use]
pub fn decide(tables: &Tables, node: &Node) -> Plan {
    let mut plan = Plan::default();
    if node.spec.availability != Availability::Active {
        return plan;
    }
    let mut tasks: Vec<_> = tables.node_tasks(node.id).filter(|task| is_bound(task)).collect();
    tasks.sort_by_key(|task| (task.meta.created_at, task.id));
    let mut free = node.description.resources;
    let mut free_generic = node.description.generic.clone();
    for task in tasks {
        let service = tables.service(task.service);
        let constraints = service.map_or(&task.spec.placement.constraints, |it| &it.spec.task.placement.constraints);
        // Where only the service's wish has changed, its update replaces the task, at its own pace.
        let belongs = all_hold(constraints, node) || all_hold(&task.spec.placement.constraints, node);
        let wanted = task.spec.resources.reservations;
        let has_generic = |free: &mut GenericResources| {
            task.generic.iter().all(|(kind, given)| free.get_mut(kind).is_some_and(|free| free.take(given)))
        };
        if belongs && fits(wanted, free) && has_generic(&mut free_generic) {
            free.nano_cpus -= wanted.nano_cpus;
            free.memory_bytes -= wanted.memory_bytes;
        } else if is_live(task) && task.is_at_most_one() {
            // Only its worker, or the end of its lease, can say that it has ended.
            plan.push(Step::Desire { task: task.id, state: TaskState::Shutdown });
        } else if is_live(task) {
            let message = "assigned node no longer meets constraints";
            plan.push(Step::Observe { task: task.id, state: TaskState::Rejected, message });
        }
    }
    plan
}

fn is_bound(task: &Task) -> bool {
    task.status.state >= TaskState::Assigned && task.status.state < TaskState::Complete
}

fn fits(wanted: ResourceReservations, free: ResourceReservations) -> bool {
    (wanted.nano_cpus == 0 || wanted.nano_cpus <= free.nano_cpus)
        && (wanted.memory_bytes == 0 || wanted.memory_bytes <= free.memory_bytes)
}
