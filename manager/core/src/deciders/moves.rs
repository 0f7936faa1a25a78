//! Moves tasks that run where they should not stay: another starts elsewhere first, and once it runs the one before it stops.
//!
//! So tasks leave a drained node, and one for which `scheduler::rebalance` has found a better. As many slots of a service are
//! on the move as its updates may touch at once. A task whose successor finds no node goes on where it is: to stop it before
//! its host stops would help nobody. The successor's status says what is in the way, and the node's who is left.
//!
//! Tasks of a node of which nothing is heard are followed elsewhere in the same way, all at once: see `silence`.

use std::sync::Arc;

use shoal_proto::model::{
    Availability, Node, NodeState, Service, ServiceMode, Task, TaskState, Timestamp, UpdateState,
};

use super::backoff;
use super::condition::{ended_by_itself, is_current, is_live, may_double};
use super::plan::{Plan, Step};
use super::restart_policy::is_settled;
use super::silence::{outlasts_silence, silent_since, successor_due};
use crate::limits::LEFT_BEHIND_NAMES;
use crate::store::{Slot, Tables, occupies};

/// The moves of one service, slot by slot.
pub(super) struct Moves<'a> {
    tables: &'a Tables,
    service: &'a Service,
    now: Timestamp,
    under_way: u64,
    waiting: Vec<Slot>,
}

impl<'a> Moves<'a> {
    pub(super) fn new(tables: &'a Tables, service: &'a Service, now: Timestamp) -> Self {
        Self { tables, service, now, under_way: 0, waiting: Vec::new() }
    }

    /// Looks at a slot and its tasks, oldest first: ends a move whose task runs, and one that is needed no more.
    pub(super) fn follow(&mut self, slot: Slot, tasks: &[&Arc<Task>], plan: &mut Plan) {
        let (tables, service) = (self.tables, self.service);
        let mut live = tasks.iter().rev().filter(|task| is_live(task));
        let Some(newest) = live.next() else { return };
        let mut earlier = live.peekable();
        if earlier.peek().is_none() {
            let failed = tasks.last().filter(|last| last.id != newest.id && ended_by_itself(last));
            if leaves(tables, service, newest) {
                // What was tried and failed is tried again as the restart policy says.
                match failed.filter(|last| is_current(tables, service, last)).map(|last| backoff::retry_at(last)) {
                    Some(_) if is_settled(service, tasks) => {}
                    Some(due) if self.now < due => plan.wake_at(due),
                    _ => self.waiting.push(slot),
                }
            } else if is_silent(tables, service, newest)
                && failed.is_none_or(|last| last.meta.created_at < silent_since(tables, newest))
            {
                self.follow_silent(slot, newest, plan);
            }
            return;
        }
        if service.spec.mode.is_job() || !is_current(tables, service, newest) {
            return;
        }
        for task in earlier {
            let (leaves, is_silent) = (leaves(tables, service, task), is_silent(tables, service, task));
            if !leaves && !is_silent && !is_current(tables, service, task) && !is_paused(service) {
                // The updater's affair.
                continue;
            }
            if newest.status.state == TaskState::Running {
                plan.push(Step::Desire { task: task.id, state: TaskState::Shutdown });
            } else if leaves || (is_on_its_way(newest) && !is_silent) {
                self.under_way += 1;
            } else if !is_silent {
                plan.push(Step::Desire { task: newest.id, state: TaskState::Shutdown });
            }
        }
    }

    fn follow_silent(&self, slot: Slot, task: &Task, plan: &mut Plan) {
        let due = successor_due(self.tables, self.service, task);
        if self.now < due {
            plan.wake_at(due);
        } else {
            plan.push(Step::Create { service: self.service.id, slot, run: None, desired: TaskState::Running });
        }
    }

    /// Begins as many moves as there are free places.
    pub(super) fn begin(self, plan: &mut Plan) {
        let places = match self.service.spec.update.parallelism {
            0 => usize::MAX,
            places => usize::try_from(places.saturating_sub(self.under_way)).unwrap_or(usize::MAX),
        };
        for slot in self.waiting.into_iter().take(places) {
            plan.push(Step::Create { service: self.service.id, slot, run: None, desired: TaskState::Running });
        }
    }
}

/// Whether the task leaves its node once another runs in its place. Others leave a drained node at once: those that serve
/// nobody yet, and those of which no two may run.
pub(super) fn leaves(tables: &Tables, service: &Service, task: &Task) -> bool {
    let is_drained =
        |node: &Arc<Node>| node.spec.availability == Availability::Drain && node.status.state != NodeState::Down;
    task.status.state == TaskState::Running
        && is_live(task)
        && task.node.and_then(|node| tables.node(node)).is_some_and(is_drained)
        && may_double(service, &task.spec)
}

/// Whether nothing is heard of the task's node, and another may run in its place.
fn is_silent(tables: &Tables, service: &Service, task: &Task) -> bool {
    matches!(service.spec.mode, ServiceMode::Replicated { .. }) && outlasts_silence(tables, service, task)
}

/// Whether the updater does nothing until somebody says a word.
pub(crate) fn is_paused(service: &Service) -> bool {
    let state = service.update_status.as_ref().map(|status| status.state);
    matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused))
}

/// How far a drained node is; `None`: it is not drained.
pub(super) fn progress(tables: &Tables, node: &Node) -> Option<String> {
    if node.spec.availability != Availability::Drain {
        return None;
    }
    let left: Vec<&Arc<Task>> = tables.node_tasks(node.id).filter(|task| occupies(task)).collect();
    let count = match left.len() {
        0 => return Some("drained".to_owned()),
        1 => "draining: 1 task left".to_owned(),
        count => format!("draining: {count} tasks left"),
    };
    let stuck: Vec<(&Task, String)> =
        left.iter().filter_map(|task| Some((task.as_ref(), obstacle(tables, task)?))).collect();
    let Some((_, why)) = stuck.first() else { return Some(count) };
    let named = stuck.iter().take(LEFT_BEHIND_NAMES).map(|(task, _)| format!("{}.{}", task.service_name, task.slot));
    let names = named.collect::<Vec<_>>().join(", ");
    let more = stuck.len().saturating_sub(LEFT_BEHIND_NAMES);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    Some(format!("{count}; no other node takes {names}{more}, left running until this one stops: {why}"))
}

/// Why nothing takes the place of a task that leaves; `None`: something does, or will.
fn obstacle(tables: &Tables, task: &Task) -> Option<String> {
    let tasks = tables.slot_tasks((task.service, Slot::of(task)));
    let next = tasks.last().filter(|next| next.id != task.id && is_live(task))?;
    if is_live(next) && next.status.state < TaskState::Assigned && !next.status.error.is_empty() {
        return Some(next.status.error.clone());
    }
    // One that is only wanted ready waits out the delay after the failure before it.
    let tried = tasks.iter().rev().take(if next.desired == TaskState::Ready { 2 } else { 1 });
    let failed = tried.take_while(|tried| tried.id != task.id).find(|tried| ended_by_itself(tried))?;
    let why = if failed.status.error.is_empty() { "it ended" } else { &failed.status.error };
    Some(format!("task {} could not take its place: {why}", failed.id))
}

/// Whether a node is found for the task, or is looked for.
fn is_on_its_way(task: &Task) -> bool {
    let is_placed = task.status.state >= TaskState::Assigned && !task.status.state.is_terminal();
    is_placed || (task.status.state < TaskState::Assigned && task.status.error.is_empty())
}
