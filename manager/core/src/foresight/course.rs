//! A copy of the leader's tables, and how it goes on when nobody interferes.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

use shoal_proto::model::{NodeId, NodeState, ServiceId, Task, TaskId, TaskState, Timestamp};

use crate::deciders::allocator::Cursor;
use crate::deciders::condition::is_gone;
use crate::deciders::memory::Memory;
use crate::deciders::{Plan, Step, execute};
use crate::dirty::Dirty;
use crate::limits::{FORESIGHT_STEP, PASS_ROUNDS};
use crate::output::Change;
use crate::pass::{Field, pass, replace_lost, slots_looked_at};
use crate::random::Random;
use crate::store::{Draft, Tables};

/// What a course begins with: the leader's own.
pub(crate) struct Basis<'a> {
    pub(crate) tables: &'a Tables,
    /// The entry that would be written next.
    pub(crate) next: u64,
    pub(crate) now: Timestamp,
    pub(crate) random: Random,
    pub(crate) cursor: Cursor,
}

/// A course of events, as far as it was followed.
#[derive(Debug)]
pub(crate) struct Course {
    pub(super) draft: Draft,
    pub(super) random: Random,
    cursor: Cursor,
    began: Timestamp,
    dirty: Dirty,
    timers: BTreeMap<ServiceId, Timestamp>,
    /// Tasks that a worker has still to do something about, perhaps.
    moving: BTreeSet<TaskId>,
    /// Those that were so at the beginning.
    underway: BTreeSet<TaskId>,
    /// How many tasks of each service ran at the beginning.
    ran: BTreeMap<ServiceId, u64>,
    /// Services of which something changed.
    touched: BTreeMap<ServiceId, Running>,
}

/// How many tasks of a service run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Running {
    pub(super) before: u64,
    pub(super) now: u64,
    pub(super) fewest: u64,
}

/// How many deciders look at every slot of a service.
const DECIDERS: usize = 3;

/// Work that may still be done: the last pass may go beyond it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Budget(pub(crate) u64);

/// A course while it is followed.
struct Followed<'a> {
    course: &'a mut Course,
    memory: &'a Memory,
}

impl Field for Followed<'_> {
    type Stop = Infallible;

    fn tables(&self) -> &Tables {
        self.course.draft.tables()
    }

    fn now(&self) -> Timestamp {
        self.course.draft.now()
    }

    fn wall_clock(&self) -> Option<Timestamp> {
        // A job that runs each night would never let the course come to its end.
        None
    }

    fn memory(&self) -> &Memory {
        self.memory
    }

    fn lagging(&self, _: ServiceId) -> Vec<NodeId> {
        Vec::new()
    }

    fn cursor(&mut self) -> &mut Cursor {
        &mut self.course.cursor
    }

    fn perform(&mut self, plan: Plan) -> Result<(), Infallible> {
        plan.steps.into_iter().for_each(|step| execute(&mut self.course.draft, &mut self.course.random, step));
        Ok(())
    }

    fn spend(&mut self, _: usize) -> bool {
        // The budget is asked between passes.
        true
    }

    fn set_timer(&mut self, service: ServiceId, at: Option<Timestamp>) {
        match at {
            None => drop(self.course.timers.remove(&service)),
            Some(at) => {
                let timer = self.course.timers.entry(service).or_insert(at);
                *timer = (*timer).min(at);
            }
        }
    }
}

impl Budget {
    pub(super) fn spend(&mut self, work: u64) {
        self.0 = self.0.saturating_sub(work);
    }

    pub(super) fn is_spent(self) -> bool {
        self.0 == 0
    }
}

impl Course {
    /// From how things are.
    pub(crate) fn new(basis: Basis<'_>) -> Self {
        let underway = basis.tables.tasks().filter(|task| obeyed(basis.tables, task).is_some());
        let underway: BTreeSet<TaskId> = underway.map(|task| task.id).collect();
        Self {
            draft: Draft::new(basis.tables.clone(), basis.next, basis.now),
            random: basis.random,
            cursor: basis.cursor,
            began: basis.now,
            dirty: Dirty::default(),
            timers: BTreeMap::new(),
            moving: underway.clone(),
            underway,
            ran: running(basis.tables),
            touched: BTreeMap::new(),
        }
    }

    /// As things have come to be.
    pub(super) fn tables(&self) -> &Tables {
        self.draft.tables()
    }

    /// How much time has passed.
    pub(super) fn elapsed(&self) -> Duration {
        self.draft.now().since(self.began)
    }

    /// Services of which something changed.
    pub(super) fn touched(&self) -> &BTreeMap<ServiceId, Running> {
        &self.touched
    }

    /// A node vanishes, and is found down.
    pub(super) fn lose(&mut self, node: NodeId) {
        let running: Vec<ServiceId> =
            self.tables().node_tasks(node).filter(|task| runs(self.tables(), task)).map(|task| task.service).collect();
        for service in running {
            let counts = self.count(service);
            counts.now = counts.now.saturating_sub(1);
            counts.fewest = counts.fewest.min(counts.now);
        }
        // Where it is down already, nothing changes that would call for a look.
        self.dirty.services.extend(self.draft.tables().node_tasks(node).map(|task| task.service));
        let step = Step::Believe { node, state: NodeState::Down, message: "lost" };
        execute(&mut self.draft, &mut self.random, step);
    }

    /// Goes on until nothing changes any more. False: the budget did not last that long, and it can go on with another.
    pub(crate) fn follow(&mut self, memory: &Memory, budget: &mut Budget) -> bool {
        loop {
            if !self.settle(memory, budget) {
                return false;
            }
            let next = self.draft.now() + FORESIGHT_STEP;
            if self.workers_obey() {
                self.draft.set_now(next);
                continue;
            }
            let Some(due) = self.timers.values().min().copied() else { return true };
            let now = next.max(due);
            self.draft.set_now(now);
            let expired = self.timers.iter().filter(|(_, at)| **at <= now).map(|(id, _)| *id);
            self.dirty.services.extend(expired);
        }
    }

    /// The time that it has come to.
    pub(super) fn now(&self) -> Timestamp {
        self.draft.now()
    }

    /// The tables are again as they were when it began.
    pub(super) fn undo(&mut self) {
        self.draft.revert();
    }

    /// Back to where it began, so that another change can be looked at.
    pub(super) fn reset(&mut self, cursor: &Cursor) {
        self.undo();
        self.draft.set_now(self.began);
        self.cursor.clone_from(cursor);
        self.dirty = Dirty::default();
        self.timers.clear();
        self.moving.clone_from(&self.underway);
        self.touched.clear();
    }

    /// Where the allocator's searches ended.
    pub(super) fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// Gives tasks that lost their node another, as far as there is room.
    pub(super) fn replace_lost(&mut self, memory: &Memory, budget: &mut Budget) {
        self.absorb();
        let services = std::mem::take(&mut self.dirty).services;
        let tables = self.tables();
        let slots: usize = services.iter().map(|id| slots_looked_at(tables, *id)).sum();
        budget.spend((slots + tables.nodes().count() * services.len() + 1) as u64);
        let Ok(()) = replace_lost(&mut Followed { course: self, memory }, services);
    }

    /// Runs passes until nothing is left to decide, workers aside. False: the budget did not last that long.
    fn settle(&mut self, memory: &Memory, budget: &mut Budget) -> bool {
        for _ in 0..PASS_ROUNDS {
            self.absorb();
            if self.dirty.is_empty() {
                return true;
            }
            if budget.is_spent() {
                return false;
            }
            budget.spend(self.work());
            let mut dirty = std::mem::take(&mut self.dirty);
            let Ok(()) = pass(&mut Followed { course: self, memory }, &mut dirty);
            self.dirty = dirty;
        }
        true
    }

    /// What the next pass costs, in things that it looks at.
    fn work(&self) -> u64 {
        let tables = self.tables();
        let orchestrated: usize = self.dirty.services.iter().map(|id| slots_looked_at(tables, *id)).sum();
        let waiting: BTreeSet<ServiceId> = tables.unplaced_tasks().map(|task| task.service).collect();
        let placed = if self.dirty.place { tables.nodes().count() * (1 + waiting.len()) } else { 0 };
        (orchestrated * DECIDERS + placed + self.dirty.slots.len() + 1) as u64
    }

    /// Takes note of what the draft has changed.
    fn absorb(&mut self) {
        for change in self.draft.take_news() {
            match &change {
                Change::Task(task) => {
                    let (before, after) = (task.before.as_deref(), task.after.as_deref());
                    let Some(one) = after.or(before) else { continue };
                    let tables = self.draft.tables();
                    let (was, is) =
                        (before.is_some_and(|it| runs(tables, it)), after.is_some_and(|it| runs(tables, it)));
                    let (id, service) = (one.id, one.service);
                    let counts = self.count(service);
                    counts.now = (counts.now + u64::from(is)).saturating_sub(u64::from(was));
                    match after {
                        Some(_) => self.moving.insert(id),
                        None => self.moving.remove(&id),
                    };
                }
                Change::Service(service) => {
                    if let Some(id) = service.id(|service| service.id) {
                        self.count(id);
                    }
                }
                _ => {}
            }
            self.dirty.mark(&change, self.draft.tables());
        }
        for counts in self.touched.values_mut() {
            counts.fewest = counts.fewest.min(counts.now);
        }
    }

    /// The counts of a service, from the moment on that something of it changes.
    fn count(&mut self, service: ServiceId) -> &mut Running {
        let before = self.ran.get(&service).copied().unwrap_or(0);
        self.touched.entry(service).or_insert(Running { before, now: before, fewest: before })
    }

    /// Workers in reach do all that they are told. False: there was nothing to do.
    fn workers_obey(&mut self) -> bool {
        let mut any = false;
        for id in std::mem::take(&mut self.moving) {
            let Some(state) = self.tables().task(id).and_then(|task| obeyed(self.tables(), task)) else { continue };
            let now = self.draft.now();
            self.draft.change_task(id, |task| {
                task.status.ran_from = task.status.running_since();
                task.status.state = state;
                task.status.timestamp = now;
                task.status.error.clear();
            });
            any = true;
        }
        any
    }
}

/// The state that a task's worker brings it to; `None`: it is there, or nobody hears of it.
fn obeyed(tables: &Tables, task: &Task) -> Option<TaskState> {
    let node = tables.node(task.node?)?;
    let state = task.status.state;
    if node.status.state != NodeState::Ready || state < TaskState::Assigned || state.is_terminal() {
        return None;
    }
    let wanted = match task.desired {
        TaskState::Ready => TaskState::Ready,
        desired if desired <= TaskState::Complete => TaskState::Running,
        _ => TaskState::Shutdown,
    };
    (state < wanted).then_some(wanted)
}

fn running(tables: &Tables) -> BTreeMap<ServiceId, u64> {
    let mut counts = BTreeMap::new();
    for task in tables.tasks().filter(|task| runs(tables, task)) {
        *counts.entry(task.service).or_default() += 1;
    }
    counts
}

/// Whether the task runs, as far as is known.
fn runs(tables: &Tables, task: &Task) -> bool {
    task.status.state == TaskState::Running && !task.node.is_some_and(|node| is_gone(tables, node))
}
