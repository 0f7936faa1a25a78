//! Reconciles a global service to one task on every eligible node.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{NodeState, Service, Task, TaskState, UpdateState};

use super::replicated::remove_all;
use super::restart_policy::is_finished;
use super::unreachable::is_presumed_running;
use crate::plan::{Plan, Step};
use crate::predicates::{accepts_tasks, is_live, is_lost, would_be_eligible};
use crate::store::{Slot, Tables};

/// Plans the changes for one global service.
#[must_use]
pub fn decide(tables: &Tables, service: &Service) -> Plan {
    let mut plan = Plan::default();
    // Remove slots whose node was removed, and numbered slots, which a global service does not use.
    let is_misplaced = |slot: &Slot| !matches!(slot, Slot::Node(node) if tables.node(*node).is_some());
    for slot in tables.slots_of(service.id).filter(|(_, slot)| is_misplaced(slot)) {
        remove_all(&tables.slot_tasks(slot), &mut plan);
    }
    let rollback = service
        .update_status
        .as_ref()
        .filter(|status| status.state == UpdateState::RollbackStarted);
    // An open slot may need reconciling. All other slots are steady, and are skipped below without reading their tasks.
    let open: BTreeSet<Slot> = tables.open_slots(service.id).collect();
    let mut steady = tables
        .slots_of(service.id)
        .map(|(_, slot)| slot)
        .filter(|slot| !open.contains(slot))
        .peekable();
    for node in tables.nodes() {
        let slot = Slot::Node(node.id);
        // Slots and nodes are both in ID order, so one pass finds the steady slot of each node.
        while steady.next_if(|steady| *steady < slot).is_some() {}
        let is_eligible = would_be_eligible(service, node);
        let is_steady = steady.next_if_eq(&slot).is_some();
        if is_steady && is_eligible && accepts_tasks(node) {
            continue;
        }
        let tasks = tables.slot_tasks((service.id, slot));
        let live = tasks.iter().filter(|task| is_live(task));
        if !is_eligible {
            shut_down(live, &mut plan);
            continue;
        }
        if matches!(node.status.state, NodeState::Down | NodeState::Disconnected) {
            // Running tasks are assumed to keep running. Tasks that have not reached the node are shut down.
            let waiting = live.filter(|task| is_lost(tables, task) && !is_presumed_running(tables, service, task));
            shut_down(waiting, &mut plan);
            continue;
        }
        if !accepts_tasks(node) {
            // A node that is paused or in maintenance keeps its tasks but gets no new ones.
            let waiting = live.filter(|task| task.status.state < TaskState::Assigned);
            shut_down(waiting, &mut plan);
            continue;
        }
        // A rollback gives one more attempt to a slot whose restart attempts are exhausted.
        let tries_again = match (rollback, tasks.last()) {
            (Some(rollback), Some(newest)) => newest.meta.created_at < rollback.started_at,
            _ => false,
        };
        let has_given_up = || is_finished(service, &tasks) && !tries_again;
        let occupied = live.count() > 0 || has_given_up();
        // A node that has never connected gets no task yet. Its join may still fail, and clients would then wait
        // forever for that task.
        let is_joining = node.status.state == NodeState::Unknown && node.description.hostname.is_empty();
        if !occupied && !is_joining {
            plan.push(Step::Create {
                service: service.id,
                slot,
                run: None,
                desired: TaskState::Running,
            });
        }
    }
    plan
}

fn shut_down<'a>(tasks: impl Iterator<Item = &'a &'a Arc<Task>>, plan: &mut Plan) {
    for task in tasks {
        plan.push(Step::SetDesired {
            task: task.id,
            state: TaskState::Shutdown,
        });
    }
}
