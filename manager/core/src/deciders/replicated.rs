//! Keeps a replicated service at its number of slots.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{NodeId, Service, Task, TaskState};

use super::condition::{first_wish, is_gone, is_live, is_stuck};
use super::plan::{Plan, Step};
use super::restart_policy::is_settled;
use crate::limits::SLOTS_REMOVED_AT_ONCE;
use crate::store::{Slot, Tables};

/// For one service with so many replicas, of which `made_max` are made at most.
#[must_use]
pub fn decide(tables: &Tables, service: &Service, replicas: u64, made_max: usize) -> Plan {
    let mut plan = Plan::default();
    let is_kept = |tasks: &[&Arc<Task>]| tasks.iter().any(|task| is_live(task)) || is_settled(service, tasks);
    let mut kept: usize = tables.steady_slots(service.id).map(|(_, count)| count).sum();
    let mut dead = BTreeSet::new();
    for slot in tables.open_slots(service.id) {
        let tasks = tables.slot_tasks((service.id, slot));
        if is_kept(&tasks) {
            kept += 1;
        } else {
            remove_all(&tasks, &mut plan);
            dead.insert(slot);
        }
    }
    let wanted = usize::try_from(replicas).unwrap_or(usize::MAX);
    if kept > wanted {
        let staying = wanted.max(kept.saturating_sub(SLOTS_REMOVED_AT_ONCE));
        let kept = tables.service_slots(service.id).filter(|(slot, _)| !dead.contains(slot));
        for (_, tasks) in scale_down_order(tables, kept.collect()).into_iter().skip(staying) {
            remove_all(&tasks, &mut plan);
        }
        return plan;
    }
    let missing = (wanted - kept).min(made_max);
    if missing == 0 || is_stuck(tables, service) {
        return plan;
    }
    let desired = first_wish(service, TaskState::Running);
    let taken_from = |number| {
        tables.slots_from((service.id, Slot::Number(number))).map(|(_, slot)| slot).filter(|slot| !dead.contains(slot))
    };
    // With no number beyond their count, there is no gap to be searched for.
    let first = if taken_from(kept as u64 + 1).next().is_none() { kept as u64 + 1 } else { 1 };
    let mut taken = taken_from(first).peekable();
    let free = (first..).map(Slot::Number).filter(|slot| {
        while taken.next_if(|taken| taken < slot).is_some() {}
        taken.next_if_eq(slot).is_none()
    });
    for slot in free.take(missing) {
        plan.push(Step::Create { service: service.id, slot, run: None, desired });
    }
    plan
}

type SlotTasks<'a> = (Slot, Vec<&'a Arc<Task>>);

/// Slots in the order in which they are kept: running ones first, spread over nodes.
fn scale_down_order<'a>(tables: &Tables, mut slots: Vec<SlotTasks<'a>>) -> Vec<SlotTasks<'a>> {
    slots.sort_by_key(|(slot, tasks)| (!is_running(tables, tasks), slot.number()));
    let mut copies: BTreeMap<NodeId, u64> = BTreeMap::new();
    let mut ranked: Vec<(u64, SlotTasks<'a>)> = Vec::with_capacity(slots.len());
    for slot in slots {
        let live: Vec<_> = slot.1.iter().filter(|task| is_live(task)).collect();
        let rank = match live.as_slice() {
            [task] => task.node.filter(|node| !is_gone(tables, *node)).map_or(u64::MAX, |node| {
                let copy = copies.entry(node).or_default();
                *copy += 1;
                *copy
            }),
            _ => u64::MAX,
        };
        ranked.push((rank, slot));
    }
    // Stable: within a rank, the order from before.
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, slot)| slot).collect()
}

fn is_running(tables: &Tables, tasks: &[&Arc<Task>]) -> bool {
    let is_heard_of = |task: &Task| task.node.is_some_and(|node| !is_gone(tables, node));
    tasks.iter().any(|task| is_live(task) && task.status.present_state() == TaskState::Running && is_heard_of(task))
}

pub(super) fn remove_all(tasks: &[&Arc<Task>], plan: &mut Plan) {
    for task in tasks.iter().filter(|task| task.desired < TaskState::Remove) {
        plan.push(Step::Desire { task: task.id, state: TaskState::Remove });
    }
}
