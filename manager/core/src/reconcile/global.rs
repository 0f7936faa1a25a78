//! Reconciles a global service to one task on every eligible node.

use std::collections::BTreeSet;

use shoal_proto::model::{NodeState, Service, TaskState, UpdateState};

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
    let open: BTreeSet<Slot> = tables.open_slots(service.id).collect();
    let mut steady = tables
        .slots_of(service.id)
        .map(|(_, slot)| slot)
        .filter(|slot| !open.contains(slot))
        .peekable();
    for node in tables.nodes() {
        let slot = Slot::Node(node.id);
        while steady.next_if(|steady| *steady < slot).is_some() {}
        let (is_eligible, is_steady) = (would_be_eligible(service, node), steady.next_if_eq(&slot).is_some());
        if is_steady && is_eligible && accepts_tasks(node) {
            continue;
        }
        let tasks = tables.slot_tasks((service.id, slot));
        let live = tasks.iter().filter(|task| is_live(task));
        if !is_eligible {
            live.for_each(|task| {
                plan.push(Step::SetDesired {
                    task: task.id,
                    state: TaskState::Shutdown,
                })
            });
            continue;
        }
        if matches!(node.status.state, NodeState::Down | NodeState::Disconnected) {
            // Running tasks are assumed to keep running. Tasks that have not reached the node are shut down.
            let waiting = live.filter(|task| is_lost(tables, task) && !is_presumed_running(tables, service, task));
            waiting.for_each(|task| {
                plan.push(Step::SetDesired {
                    task: task.id,
                    state: TaskState::Shutdown,
                })
            });
            continue;
        }
        if !accepts_tasks(node) {
            // A node that is paused or in maintenance keeps its tasks but gets no new ones.
            let waiting = live.filter(|task| task.status.state < TaskState::Assigned);
            waiting.for_each(|task| {
                plan.push(Step::SetDesired {
                    task: task.id,
                    state: TaskState::Shutdown,
                })
            });
            continue;
        }
        // A rollback gives one more attempt to a slot whose restart attempts are exhausted.
        let tries_again = rollback
            .zip(tasks.last())
            .is_some_and(|(rollback, last)| last.meta.created_at < rollback.started_at);
        let occupied = live.count() > 0 || (is_finished(service, &tasks) && !tries_again);
        // The join may still fail, and clients would then wait forever for this node's task.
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
