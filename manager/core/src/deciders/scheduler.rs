//! Chooses nodes for tasks: filters say where a task may run, then it goes where its service, then everything, is least.
//!
//! Tasks of one version of a service are placed together. What a placement takes up counts for the next at once. A task
//! that fits nowhere says which filter refused how many nodes, and why.

mod balance;
mod candidate;
mod exclusion;
mod filter;
mod home;
mod needs;
mod refusal;
mod room;
mod tree;
mod units;
mod verdict;
mod volumes;

use std::sync::Arc;

use shoal_proto::model::{NodeId, Task, Timestamp};

use super::memory::Memory;
use super::plan::{Plan, Step};
use crate::limits::PLAN_STEPS;
use crate::store::Tables;
use home::Home;
use room::Room;

pub use balance::{REBALANCE, rebalance, wants_balance};
pub(crate) use exclusion::{crowding, exclusion};
pub(crate) use home::{WAIT_FOR_VOLUMES, has_left_data, is_of_host, waits_for_data};
pub(crate) use tree::label_value;
pub(crate) use verdict::verdicts;
pub(crate) use volumes::{chosen_volumes, volume_name};

/// For tasks that wait for a node: all of them, unless the plan is full before. Of those with cluster volumes one is
/// placed: what it takes is known once that is done, which calls for the next pass.
#[must_use]
pub fn decide(tables: &Tables, memory: &Memory, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    if tables.unplaced_tasks().next().is_none() {
        return plan;
    }
    let mut room = Room::new(tables);
    let mut are_volumes_taken = false;
    for task in tables.bound_tasks() {
        if !task.has_cluster_volumes() {
            confirm(task, &mut room, &mut plan);
        } else if !are_volumes_taken {
            are_volumes_taken = plan.places(|plan| confirm(task, &mut room, plan));
        }
    }
    let mut waiting = tables.free_tasks().peekable();
    while !plan.is_full()
        && let Some(first) = waiting.next()
    {
        let (service, version) = (first.service, first.spec_version);
        let mut tasks = vec![first];
        while tasks.len() < PLAN_STEPS
            && let Some(next) = waiting.next_if(|next| (next.service, next.spec_version) == (service, version))
        {
            tasks.push(next);
        }
        room.turn_to(tables, service, &memory.failures(service, version, now));
        if first.has_cluster_volumes() {
            let mut is_placed = |task| plan.places(|plan| place_with_volumes(tables, task, &mut room, plan));
            are_volumes_taken = are_volumes_taken || tasks.into_iter().any(&mut is_placed);
            continue;
        }
        tasks.retain(|task| !place_at_home(tables, task, &mut room, &mut plan));
        tasks.retain(|task| {
            let better = balance::left_for(tables, task).and_then(|from| room.place_better(from, task, now));
            better.inspect(|node| plan.push(Step::Place { task: task.id, node: *node, message: ASSIGNED })).is_none()
        });
        place(&tasks, &mut room, &mut plan);
    }
    plan
}

/// A task of a global service has its node already; it must only fit there.
fn confirm<'a>(task: &'a Arc<Task>, room: &mut Room<'a>, plan: &mut Plan) {
    match room.confirm(task) {
        None => {}
        Some(Ok(node)) => {
            let message = "scheduler confirmed task can run on preassigned node";
            plan.push(Step::Place { task: task.id, node, message });
        }
        Some(Err(error)) => explain(task, error, plan),
    }
}

/// A task whose data is on a node goes there, or waits for that. Whether it does either.
fn place_at_home<'a>(tables: &'a Tables, task: &'a Arc<Task>, room: &mut Room<'a>, plan: &mut Plan) -> bool {
    let Some(home) = Home::of(tables, task).filter(|home| home.binds || !room.fails_often(home.node.id)) else {
        return false;
    };
    match room.place_at(home.node.id, task) {
        Ok(()) => plan.push(Step::Place { task: task.id, node: home.node.id, message: AT_VOLUMES }),
        Err(refusals) if home.binds => explain(task, home.explain(&refusals), plan),
        Err(_) => return false,
    }
    true
}

fn place_with_volumes<'a>(tables: &'a Tables, task: &'a Arc<Task>, room: &mut Room<'a>, plan: &mut Plan) {
    if place_at_home(tables, task, room, plan) {
        return;
    }
    let takes = |node: &NodeId| !room.fails_often(*node) && room.place_at(*node, task).is_ok();
    match volumes::idle_at(tables, task).into_iter().find(takes) {
        Some(node) => plan.push(Step::Place { task: task.id, node, message: AT_VOLUMES }),
        None => place(&[task], room, plan),
    }
}

fn place<'a>(tasks: &[&'a Arc<Task>], room: &mut Room<'a>, plan: &mut Plan) {
    let Some(first) = tasks.first() else { return };
    let places = room.place(tasks.len(), first);
    let left = &tasks[places.len()..];
    for (node, task) in places.into_iter().zip(tasks) {
        plan.push(Step::Place { task: task.id, node, message: ASSIGNED });
    }
    if left.is_empty() {
        return;
    }
    // What was placed above takes up room: the reasons are those of now.
    let error = room.reasons(first);
    left.iter().for_each(|task| explain(task, error.clone(), plan));
}

fn explain(task: &Task, error: String, plan: &mut Plan) {
    if task.status.error != error {
        plan.push(Step::Explain { task: task.id, error });
    }
}

const ASSIGNED: &str = "scheduler assigned task to node";
const AT_VOLUMES: &str = "scheduler assigned task to the node that has its volumes";

/// Where a task was put.
type Place = NodeId;
