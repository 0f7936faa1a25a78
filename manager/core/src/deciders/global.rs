//! Keeps a global service at one task on every node that fits.

use std::collections::BTreeSet;

use shoal_proto::model::{Availability, NodeState, Service, TaskState, UpdateState};

use super::condition::{is_live, takes_tasks, would_be_eligible};
use super::plan::{Plan, Step};
use super::replicated::remove_all;
use super::restart_policy::is_settled;
use super::silence::outlasts_silence;
use crate::store::{Slot, Tables};

/// For one service.
#[must_use]
pub fn decide(tables: &Tables, service: &Service) -> Plan {
    let mut plan = Plan::default();
    // The node is no more, or the slot is none of a global service's.
    let is_misplaced = |slot: &Slot| !matches!(slot, Slot::Node(node) if tables.node(*node).is_some());
    for slot in tables.slots_of(service.id).filter(|(_, slot)| is_misplaced(slot)) {
        remove_all(&tables.slot_tasks(slot), &mut plan);
    }
    let rollback = service.update_status.as_ref().filter(|status| status.state == UpdateState::RollbackStarted);
    let open: BTreeSet<Slot> = tables.open_slots(service.id).collect();
    let mut steady = tables.slots_of(service.id).map(|(_, slot)| slot).filter(|slot| !open.contains(slot)).peekable();
    for node in tables.nodes() {
        let slot = Slot::Node(node.id);
        while steady.next_if(|steady| *steady < slot).is_some() {}
        let (is_eligible, is_steady) = (would_be_eligible(service, node), steady.next_if_eq(&slot).is_some());
        if is_steady && is_eligible && takes_tasks(node) {
            continue;
        }
        let tasks = tables.slot_tasks((service.id, slot));
        let live = tasks.iter().filter(|task| is_live(task));
        if !is_eligible {
            live.for_each(|task| plan.push(Step::Desire { task: task.id, state: TaskState::Shutdown }));
            continue;
        }
        if node.status.state == NodeState::Down {
            // What runs there goes on, for all that is known; what is not there yet does not come.
            let waiting = live.filter(|task| !outlasts_silence(tables, service, task));
            waiting.for_each(|task| plan.push(Step::Desire { task: task.id, state: TaskState::Shutdown }));
            continue;
        }
        if node.spec.availability != Availability::Active {
            // It keeps what it has; what is not there yet does not come.
            let waiting = live.filter(|task| task.status.state < TaskState::Assigned);
            waiting.for_each(|task| plan.push(Step::Desire { task: task.id, state: TaskState::Shutdown }));
            continue;
        }
        // A rollback gives a slot that has given up one more try.
        let tries_again =
            rollback.zip(tasks.last()).is_some_and(|(rollback, last)| last.meta.created_at < rollback.started_at);
        let occupied = live.count() > 0 || (is_settled(service, &tasks) && !tries_again);
        // Its joining may fail yet, and clients would wait for its task for ever.
        let is_joining = node.status.state == NodeState::Unknown && node.description.hostname.is_empty();
        if !occupied && !is_joining {
            plan.push(Step::Create { service: service.id, slot, run: None, desired: TaskState::Running });
        }
    }
    plan
}
