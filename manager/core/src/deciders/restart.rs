//! What follows a task's end: one step at a time, slot by slot.
//!
//! A task that ended, or whose node may not keep it, is shut down; when the restart policy allows, a successor is made
//! in its slot, wanted ready, and wanted running once the delay is over and the slot's others have stopped. How often a
//! slot was restarted is read from its history; how long it waits when its service names no delay, by `backoff`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{RestartCondition, Service, Task, TaskId, TaskState, Timestamp, Version};

use super::backoff;
use super::condition::{
    ended_by_itself, first_wish, is_current, is_gone, is_live, is_stopped, is_stopping, is_unfit, lost_its_node,
    node_name, same_spec, surely_ended,
};
use super::moves::{Moves, leaves};
use super::plan::{Plan, Step};
use super::restart_policy::may_restart;
use super::silence::outlasts_silence;
use crate::limits::{HELD_BACK_LOOK, STOP_GRACE, STOP_WAIT_MARGIN};
use crate::store::{Slot, Tables};

/// For one service.
#[must_use]
pub fn decide(tables: &Tables, service: &Service, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let mut moves = Moves::new(tables, service, now);
    for slot in unsettled(tables, service) {
        let tasks = tables.slot_tasks((service.id, slot));
        moves.follow(slot, &tasks, &mut plan);
        for tasks in by_run(service, tasks) {
            let slot = SlotView { tables, service, slot, tasks };
            slot.replace(now, &mut plan);
            slot.promote(now, &mut plan);
        }
    }
    moves.begin(&mut plan);
    plan
}

/// The slots that may need a step: those that are open, and those with a task whose node may not keep it.
fn unsettled(tables: &Tables, service: &Service) -> BTreeSet<Slot> {
    let unfit = tables.nodes_with(service.id).filter(|(node, _)| is_unfit(tables, *node));
    let uprooted = unfit.flat_map(|(node, _)| tables.node_tasks(node)).filter(|task| task.service == service.id);
    tables.open_slots(service.id).chain(uprooted.map(|task| Slot::of(task))).collect()
}

/// The tasks of a slot, each execution of a job for itself.
fn by_run<'a>(service: &Service, tasks: Vec<&'a Arc<Task>>) -> Vec<Vec<&'a Arc<Task>>> {
    if service.timetable.is_none() {
        return vec![tasks];
    }
    let mut runs: BTreeMap<Option<Version>, Vec<&Arc<Task>>> = BTreeMap::new();
    tasks.into_iter().for_each(|task| runs.entry(task.job_iteration).or_default().push(task));
    runs.into_values().collect()
}

/// Whether it is a job's, may have begun, and must never be repeated.
fn ran_once(tables: &Tables, task: &Task) -> bool {
    let is_unheard = task.node.is_some_and(|node| is_gone(tables, node));
    task.job_iteration.is_some()
        && task.spec.restart.condition == RestartCondition::None
        && task.status.state >= if is_unheard { TaskState::Assigned } else { TaskState::Starting }
}

/// Why a task that is wanted ready is not wanted running yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Hold {
    /// At the latest.
    pub(crate) until: Timestamp,
    /// Tasks before it in its slot that must stop first; none: it is the delay.
    pub(crate) stopping: Vec<TaskId>,
}

/// What a task that is wanted ready waits for; `None`: nothing any more.
pub(crate) fn hold(tables: &Tables, service: &Service, task: &Task, now: Timestamp) -> Option<Hold> {
    let slot = Slot::of(task);
    let mut tasks = tables.slot_tasks((service.id, slot));
    tasks.retain(|other| other.job_iteration == task.job_iteration || service.timetable.is_none());
    let place = tasks.iter().position(|other| other.id == task.id)?;
    SlotView { tables, service, slot, tasks }.hold(place, now)
}

/// A slot and its tasks, oldest first.
struct SlotView<'a> {
    tables: &'a Tables,
    service: &'a Service,
    slot: Slot,
    tasks: Vec<&'a Arc<Task>>,
}

impl SlotView<'_> {
    fn replace(&self, now: Timestamp, plan: &mut Plan) {
        for (place, task) in self.tasks.iter().enumerate() {
            let homeless = lost_its_node(self.tables, task) && !leaves(self.tables, self.service, task);
            let done = self.service.spec.mode.is_job() && task.status.state == TaskState::Complete;
            let waits = outlasts_silence(self.tables, self.service, task);
            if !is_live(task) || done || waits || !(task.status.state.is_terminal() || homeless) {
                continue;
            }
            // One that ended while it was got ready goes when it would have begun: what follows it waits no shorter.
            let due = self.due(place);
            if task.desired == TaskState::Ready && !homeless && now < due {
                plan.wake_at(due);
                continue;
            }
            plan.push(Step::Desire { task: task.id, state: TaskState::Shutdown });
            let succeeded = self.tasks[place + 1..].iter().any(|newer| is_live(newer));
            // A global service leaves nodes that it may not stay on.
            let stays_away = homeless && matches!(self.slot, Slot::Node(_));
            let goes_on = |run| self.service.executions().any(|execution| execution == run);
            let outdated = self.service.spec.mode.is_job() && !task.job_iteration.is_some_and(goes_on);
            let allowed = (homeless && !ran_once(self.tables, task)) || may_restart(self.service, &self.tasks, task);
            if !succeeded && !stays_away && !outdated && allowed && !self.is_served_before(place) {
                self.succeed(task, plan);
            }
        }
    }

    /// Whether an earlier task runs on as it should: the one at this place was only to stand better.
    fn is_served_before(&self, place: usize) -> bool {
        let (tables, service) = (self.tables, self.service);
        // After a rollback, one that is still on its way will do.
        let is_abandoned = !is_current(tables, service, self.tasks[place]);
        let serves = |task: &Task| {
            is_live(task)
                && (task.status.state == TaskState::Running || (is_abandoned && !task.status.state.is_terminal()))
        };
        self.tasks[..place]
            .iter()
            .any(|task| serves(task) && !lost_its_node(tables, task) && is_current(tables, service, task))
    }

    fn succeed(&self, task: &Task, plan: &mut Plan) {
        let gone = is_stopped(self.tables, task);
        let others =
            || self.tasks.iter().all(|other| other.id == task.id || is_live(other) || is_stopped(self.tables, other));
        let at_once = gone && self.is_followed_at_once(task) && others();
        let desired = first_wish(self.service, if at_once { self.final_state() } else { TaskState::Ready });
        let run = task.job_iteration;
        plan.push(Step::Create { service: self.service.id, slot: self.slot, run, desired });
    }

    fn promote(&self, now: Timestamp, plan: &mut Plan) {
        for (place, task) in self.tasks.iter().enumerate() {
            if task.desired != TaskState::Ready || task.status.state.is_terminal() {
                continue;
            }
            match self.hold(place, now) {
                Some(hold) => {
                    plan.wake_at(hold.until);
                    self.explain(task, &hold, plan);
                }
                None => plan.push(Step::Desire { task: task.id, state: self.final_state() }),
            }
        }
    }

    /// Says what the only task of a service waits for: that may take as long as a lease.
    fn explain(&self, task: &Task, hold: &Hold, plan: &mut Plan) {
        let Some(other) = hold.stopping.first().filter(|_| self.service.spec.is_at_most_one()) else { return };
        let node = self.tables.task(*other).and_then(|other| other.node);
        let node = node.map_or_else(String::new, |node| format!(" on {}", node_name(self.tables, node)));
        let error = format!("one may run at most: waits until task {other}{node} has surely ended");
        if task.status.state >= TaskState::Assigned && task.status.error != error {
            plan.push(Step::Explain { task: task.id, error });
        }
    }

    /// What the task at this place waits for before it may run.
    fn hold(&self, place: usize, now: Timestamp) -> Option<Hold> {
        let task = self.tasks[place];
        let due = self.due(place);
        if now < due {
            return Some(Hold { until: due, stopping: Vec::new() });
        }
        if self.service.spec.is_at_most_one() {
            return self.hold_back(task, now);
        }
        let before = self.tasks[..place].iter().filter(|other| is_stopping(self.tables, other));
        let grace = before.clone().filter_map(|other| other.spec.container.stop_grace_period);
        let until = task.meta.created_at + grace.fold(STOP_GRACE, Duration::max) + STOP_WAIT_MARGIN;
        let stopping: Vec<TaskId> = before.map(|other| other.id).collect();
        (now < until && !stopping.is_empty()).then_some(Hold { until, stopping })
    }

    /// As long as any other task of the service may run, or of a removed one of its name, however long that takes.
    fn hold_back(&self, task: &Task, now: Timestamp) -> Option<Hold> {
        let mut until = now + HELD_BACK_LOOK;
        let mut may_run = |other: &&Arc<Task>| {
            // One that was never wanted running is held back itself.
            let ends = if other.desired > TaskState::Ready { surely_ended(self.tables, other, now) } else { Ok(()) };
            until = ends.err().flatten().map_or(until, |end| until.min(end));
            ends.is_err()
        };
        let others = self.tables.service_tasks(self.service.id).filter(|other| other.id != task.id);
        let former = self.tables.leased_tasks(&self.service.spec.name).filter(|other| other.service != task.service);
        let stopping: Vec<TaskId> = others.chain(former).filter(|other| may_run(other)).map(|other| other.id).collect();
        (!stopping.is_empty()).then_some(Hold { until, stopping })
    }

    /// When the task at this place may begin.
    fn due(&self, place: usize) -> Timestamp {
        let task = self.tasks[place];
        let delay = self.tasks[..place].last().map_or(Duration::ZERO, |before| {
            // An update does not wait: what ran before was another thing.
            let (tables, service) = (self.tables, self.service);
            let was_taken_away = !ended_by_itself(before) && !is_current(tables, service, before);
            let differs = !same_spec(&before.spec, &task.spec) || was_taken_away;
            let updated = differs && is_current(tables, service, task);
            let at_once = updated || before.desired == TaskState::Remove || self.is_followed_at_once(before);
            if at_once { Duration::ZERO } else { before.spec.restart.delay.unwrap_or_else(|| backoff::delay(task)) }
        });
        task.meta.created_at + delay
    }

    /// Whether there is no delay from the end of `ended` to its successor's start: its node was taken from it, or its
    /// policy says so.
    fn is_followed_at_once(&self, ended: &Task) -> bool {
        lost_its_node(self.tables, ended) || ended.spec.restart.delay == Some(Duration::ZERO)
    }

    fn final_state(&self) -> TaskState {
        if self.service.spec.mode.is_job() { TaskState::Complete } else { TaskState::Running }
    }
}
