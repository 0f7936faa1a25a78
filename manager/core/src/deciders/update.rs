//! Rolls a new spec out, slot by slot: how many at once, in which order, and what a failure leads to.
//!
//! All of it is read from the tables: a slot is dirty while no task of the new spec is wanted there; it occupies one of
//! the update's places until its new task has run, and for the delay after that. The first tasks are canaries: they
//! keep their places until one of them was monitored to the end.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    FailureAction, Node, NodeId, NodeState, Service, Task, TaskId, TaskSpec, TaskState, Timestamp, UpdateConfig,
    UpdateOrder, UpdateState, UpdateStatus,
};

use super::condition::{
    ended_by_itself, first_wish, is_current, is_current_by, is_live, is_stopping, node_names, same_spec, takes_tasks,
};
use super::plan::{Plan, Step};
use super::restart_policy::is_settled;
use super::scheduler::exclusion;
use super::silence::outlasts_silence;
use crate::limits::{CONVERGENCE_LOOK, CONVERGENCE_MAX, ORPHAN_AFTER};
use crate::store::{Slot, Tables};

/// Names nodes whose kernels may still lead connections to the service elsewhere than the tables say.
pub type Lagging<'a> = &'a dyn Fn() -> Vec<NodeId>;

/// For one service that is no job.
#[must_use]
pub fn decide(tables: &Tables, service: &Service, lagging: Lagging<'_>, now: Timestamp) -> Plan {
    let state = service.update_status.as_ref().map(|status| status.state);
    if matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused)) {
        return Plan::default();
    }
    let rolling_back = state == Some(UpdateState::RollbackStarted);
    let underway = rolling_back || state == Some(UpdateState::Updating);
    if !underway && !may_be_outdated(tables, service) {
        return Plan::default();
    }
    let config = config(service, rolling_back);
    let slots = tables.service_slots(service.id).filter_map(|of_slot| SlotView::of(tables, service, of_slot));
    let slots = slots.collect();
    let mut update = Update { tables, service, config, lagging, now, slots, started: Timestamp::default() };
    if !underway {
        if update.slots.iter().all(|slot| !slot.is_dirty()) {
            return Plan::default();
        }
        let mut plan = Plan::default();
        plan.push(update.progress(UpdateState::Updating, "update in progress", now));
        update.started = now;
        update.roll(&mut plan);
        return plan;
    }
    update.started = service.update_status.as_ref().map(|status| status.started_at).unwrap_or_default();
    if let Some(plan) = update.fail(rolling_back) {
        return plan;
    }
    let mut plan = Plan::default();
    update.roll(&mut plan);
    if update.slots.iter().all(|slot| slot.is_settled_at(&update)) {
        update.complete(rolling_back, &mut plan);
    }
    if plan.steps.is_empty() {
        update.note_obstacle(&mut plan);
    }
    plan
}

/// The tasks of a slot that the update under way counts, and that must not be forgotten meanwhile: its first failure, and an
/// old one that had no node.
pub(super) fn counted(service: &Service, tasks: &[&Arc<Task>]) -> Vec<TaskId> {
    let Some(status) = service.update_status.as_ref().filter(|_| service.is_updated()) else { return Vec::new() };
    let config = config(service, status.state == UpdateState::RollbackStarted);
    let mut made = tasks.iter().filter(|task| is_made_since(service, status.started_at, task));
    let failure = made.find(|task| is_failure(config, task)).map(|task| task.id);
    failure.into_iter().chain(unplaced_before(service, status.started_at, tasks)).collect()
}

/// The last task of a slot before an update, if it never had a node.
fn unplaced_before(service: &Service, started: Timestamp, tasks: &[&Arc<Task>]) -> Option<TaskId> {
    let before = tasks.iter().rfind(|task| !is_made_since(service, started, task));
    before.filter(|task| task.node.is_none()).map(|task| task.id)
}

fn config(service: &Service, rolling_back: bool) -> &UpdateConfig {
    if rolling_back { &service.spec.rollback } else { &service.spec.update }
}

fn is_made_since(service: &Service, started: Timestamp, task: &Task) -> bool {
    task.meta.created_at >= started && task.spec_version == service.spec_version
}

/// Whether a task of an update ended within the monitored time, or without ever running.
fn is_failure(config: &UpdateConfig, task: &Task) -> bool {
    ended_by_itself(task) && task.status.ran_from.is_none_or(|from| task.status.timestamp.since(from) < config.monitor)
}

/// Whether a task may be of another spec than the present one. Sooner answered than by a look at each slot.
fn may_be_outdated(tables: &Tables, service: &Service) -> bool {
    // A service that was only scaled shares its spec with the tasks that were there.
    let shared = tables.shared_spec(service.id, service.spec_version);
    let is_wished = |spec: &Arc<TaskSpec>| shared.as_ref().is_some_and(|shared| same_spec(shared, spec));
    let is_outdated = |task: &&Arc<Task>| !is_current_by(is_wished, (tables, service), task);
    let has_others = tables.steady_slots(service.id).any(|(version, _)| version != service.spec_version);
    let mut in_open_slots = tables.open_slots(service.id).flat_map(|slot| tables.slot_tasks((service.id, slot)));
    (has_others && tables.service_tasks(service.id).filter(|task| is_live(task)).any(|task| is_outdated(&task)))
        || in_open_slots.any(|task| is_outdated(&task))
}

/// A service and how far its update is.
struct Update<'a> {
    tables: &'a Tables,
    service: &'a Service,
    config: &'a UpdateConfig,
    lagging: Lagging<'a>,
    now: Timestamp,
    started: Timestamp,
    slots: Vec<SlotView<'a>>,
}

/// A slot that is kept, and its tasks, oldest first.
struct SlotView<'a> {
    slot: Slot,
    tasks: Vec<&'a Arc<Task>>,
    /// Wanted, of the present spec.
    current: Vec<&'a Arc<Task>>,
    /// Wanted, of an earlier one.
    old: Vec<&'a Arc<Task>>,
    /// Nothing is wanted there, and what was last is of an earlier spec.
    ended_old: bool,
    /// Nothing new may come there.
    frozen: bool,
}

impl<'a> SlotView<'a> {
    fn of(tables: &'a Tables, service: &Service, (slot, tasks): (Slot, Vec<&'a Arc<Task>>)) -> Option<Self> {
        // What a silent node has is followed elsewhere or waited for, whatever its spec.
        let counts = |task: &&Arc<Task>| is_live(task) && !outlasts_silence(tables, service, task);
        let live = tasks.iter().copied().filter(counts);
        let (current, old): (Vec<_>, Vec<_>) = live.partition(|task| is_current(tables, service, task));
        let settled = current.is_empty() && old.is_empty();
        if settled && !is_settled(service, &tasks) {
            return None;
        }
        let ended_old = settled && tasks.last().is_some_and(|newest| !is_current(tables, service, newest));
        let frozen = match slot {
            Slot::Node(node) => !tables.node(node).is_some_and(|node| takes_tasks(node)),
            Slot::Number(_) => false,
        };
        Some(Self { slot, tasks, current, old, ended_old, frozen })
    }

    /// Whether the update has something to do there.
    fn is_dirty(&self) -> bool {
        // Several of the new spec are a move, and no affair of an update's.
        let differs = !self.old.is_empty() || self.ended_old;
        differs && !self.is_out_of_reach()
    }

    /// What a new task would be needed for must wait.
    fn is_out_of_reach(&self) -> bool {
        self.frozen && self.current.is_empty()
    }

    /// Whether a new task has still to be made there.
    fn is_untouched(&self) -> bool {
        self.is_dirty() && self.current.is_empty()
    }

    /// Tasks that this update made there.
    fn made<'b>(&'b self, update: &'b Update<'_>) -> impl Iterator<Item = &'b Arc<Task>> {
        self.tasks.iter().filter(|task| is_made_since(update.service, update.started, task)).copied()
    }

    /// When one of them first ran, or ended by itself. One that was told to stop before, as when its node was drained, is made up
    /// for by the next.
    fn reached(&self, update: &Update<'_>) -> Option<Timestamp> {
        let ended = |task: &Arc<Task>| ended_by_itself(task).then_some(task.status.timestamp);
        // A slot that was scaled away and then refilled starts over, even if its removed task is still stopping.
        let kept = self.made(update).filter(|task| task.desired != TaskState::Remove);
        kept.filter_map(|task| task.status.running_since().or_else(|| ended(task))).min()
    }

    /// Whether it takes one of the update's places.
    fn is_under_way(&self, update: &Update<'_>) -> bool {
        if self.is_out_of_reach() || (self.made(update).next().is_none() && !self.is_taken_over(update)) {
            return false;
        }
        match self.reached(update) {
            None => !self.is_served() && self.tasks.last().is_some_and(|newest| is_live(newest)),
            Some(at) => update.now < at + update.config.delay,
        }
    }

    /// Whether an earlier update has begun there what this one wants, as when a label was changed meanwhile.
    fn is_taken_over(&self, update: &Update<'_>) -> bool {
        let before = self.tasks.iter().nth_back(1);
        !self.current.is_empty() && before.is_some_and(|task| !is_current(update.tables, update.service, task))
    }

    /// Whether a task of the new spec runs.
    fn is_served(&self) -> bool {
        self.current.iter().any(|task| task.status.state == TaskState::Running)
    }

    /// The old task that goes on until a new one takes its place.
    fn serving(&self) -> Option<&Arc<Task>> {
        let running = |task: &&&Arc<Task>| task.status.state == TaskState::Running;
        self.old.iter().find(running).or(self.old.last()).copied()
    }

    /// Whether nothing is left to do there.
    fn is_settled_at(&self, update: &Update<'_>) -> bool {
        !self.is_dirty() && !self.is_under_way(update)
    }
}

impl Update<'_> {
    /// Takes up as many slots as there are free places, and ends what was waited for.
    fn roll(&self, plan: &mut Plan) {
        let exclusions: Vec<String> = self.slots.iter().filter_map(|slot| self.finish(slot, plan)).collect();
        if let Some(exclusion) = exclusions.first() {
            self.note_exclusion(exclusion, plan);
        }
        let under_way = self.slots.iter().filter(|slot| slot.is_under_way(self)).count();
        let places = match usize::try_from(self.config.parallelism) {
            Ok(0) | Err(_) => usize::MAX,
            Ok(places) => places.saturating_add(self.surplus()).saturating_sub(under_way),
        };
        let mut waiting: Vec<_> = self.slots.iter().filter(|slot| slot.is_untouched()).collect();
        // What does not run loses nothing.
        let runs = |slot: &&SlotView<'_>| slot.old.iter().any(|task| task.status.present_state() == TaskState::Running);
        waiting.sort_by_key(runs);
        // Until a new one runs one old task serves there; others are of updates that this one overtook, or of a host that is back.
        let serves_on = |slot: &&SlotView<'_>| slot.current.is_empty() || self.waits(slot);
        for slot in self.slots.iter().filter(serves_on) {
            let kept = slot.serving().map(|task| task.id);
            for old in slot.old.iter().filter(|old| Some(old.id) != kept) {
                plan.push(Step::Desire { task: old.id, state: TaskState::Shutdown });
            }
        }
        let canaries = self.canaries();
        for (turn, slot) in waiting.into_iter().take(places).enumerate() {
            match canaries.iter().min().filter(|_| runs(&slot) && turn + canaries.len() >= places) {
                Some(end) => plan.wake_at(*end),
                None => self.begin(slot, plan),
            }
        }
        let ends = self.slots.iter().filter_map(|slot| slot.reached(self)).map(|at| at + self.config.delay);
        if let Some(next) = ends.filter(|end| *end > self.now).min() {
            plan.wake_at(next);
        }
    }

    /// How many new tasks find no node only because the service has more replicas than there is room for, as it had before.
    /// They keep no others from their turn.
    fn surplus(&self) -> usize {
        let wished = &self.service.spec.task;
        let makes_room = |old: &&Arc<Task>| {
            let needs_as_much = (&old.spec.placement, &old.spec.resources) == (&wished.placement, &wished.resources);
            old.status.state == TaskState::Running && needs_as_much
        };
        let is_refused =
            |slot: &&SlotView<'_>| slot.is_under_way(self) && slot.current.iter().any(|it| fits_nowhere(it));
        let had_no_node = |slot: &&SlotView<'_>| unplaced_before(self.service, self.started, &slot.tasks).is_some();
        match self.slots.iter().filter(is_refused).count() {
            refused @ 1.. if self.slots.iter().flat_map(|slot| &slot.old).any(makes_room) => {
                refused.min(self.slots.iter().filter(had_no_node).count())
            }
            _ => 0,
        }
    }

    /// Until when each canary keeps its place; there are none once a new task has outlasted the monitored time. One that
    /// failed makes room for the next. A rollback goes to what has run before, and does not wait.
    fn canaries(&self) -> Vec<Timestamp> {
        let end = |slot: &SlotView<'_>| {
            let running = slot.current.iter().find(|task| task.status.state == TaskState::Running)?;
            Some(running.status.timestamp + self.config.monitor)
        };
        let goes_back = self.service.update_status.as_ref().is_some_and(|it| it.state == UpdateState::RollbackStarted);
        let is_proven = self.slots.iter().filter_map(end).any(|end| end <= self.now);
        if goes_back || is_proven || self.config.failure_action == FailureAction::Continue {
            return Vec::new();
        }
        let is_watched = |slot: &&SlotView<'_>| {
            !slot.is_under_way(self) && !slot.made(self).any(|task| is_failure(self.config, task))
        };
        self.slots.iter().filter(is_watched).filter_map(end).collect()
    }

    fn begin(&self, slot: &SlotView<'_>, plan: &mut Plan) {
        let (service, place) = (self.service.id, slot.slot);
        // Its new tasks failed as often as they may, and the update goes on: it is left as if the old one had stopped first.
        let was_tried = slot.made(self).last().map(|task| task.id) == slot.tasks.last().map(|task| task.id);
        if let Some(old) = slot.serving().filter(|_| was_tried && is_settled(self.service, &slot.tasks)) {
            return plan.push(Step::Desire { task: old.id, state: TaskState::Shutdown });
        }
        let starts_first = self.config.order == UpdateOrder::StartFirst || slot.old.is_empty();
        // A task that an earlier update stopped may still be in its grace period.
        let must_wait =
            self.config.order == UpdateOrder::StopFirst && slot.tasks.iter().any(|task| is_stopping(self.tables, task));
        let desired =
            first_wish(self.service, if starts_first && !must_wait { TaskState::Running } else { TaskState::Ready });
        plan.push(Step::Create { service, slot: place, run: None, desired });
        if let Some(old) = slot.serving().filter(|_| !starts_first) {
            plan.push(Step::Desire { task: old.id, state: TaskState::Shutdown });
        }
    }

    /// The old tasks go once a new one runs, or at once when they stop first. Answers what only one can have, when that made
    /// them stop first against the order.
    fn finish(&self, slot: &SlotView<'_>, plan: &mut Plan) -> Option<String> {
        let new = slot.current.last()?;
        let waits = self.waits(slot);
        let exclusion = if waits { self.exclusion(slot, new) } else { None };
        if !waits || exclusion.is_some() {
            for old in &slot.old {
                plan.push(Step::Desire { task: old.id, state: TaskState::Shutdown });
            }
        }
        // A place among a node's replicas is free as soon as its task is told to stop: one that waits for the end takes it.
        if exclusion.is_some() && new.spec.placement.max_replicas > 0 {
            plan.push(Step::Desire { task: new.id, state: TaskState::Remove });
            plan.push(Step::Create { service: self.service.id, slot: slot.slot, run: None, desired: TaskState::Ready });
        }
        exclusion
    }

    /// Whether an old task goes on there until a new one runs.
    fn waits(&self, slot: &SlotView<'_>) -> bool {
        !slot.is_served() && self.config.order == UpdateOrder::StartFirst
    }

    /// What an old task of the slot keeps from a new one that fits nowhere else.
    fn exclusion(&self, slot: &SlotView<'_>, new: &Task) -> Option<String> {
        slot.old.iter().filter(|_| fits_nowhere(new)).find_map(|old| exclusion(self.tables, new, old))
    }

    /// Says in the update's status why old tasks stop first although new ones should start first.
    fn note_exclusion(&self, exclusion: &str, plan: &mut Plan) {
        let known = self.service.update_status.as_ref().filter(|status| status.stopped_first.is_empty());
        let Some(status) = known.cloned() else { return };
        let message = with_exclusion(status.message.clone(), exclusion);
        let status = UpdateStatus { message, stopped_first: exclusion.to_owned(), ..status };
        plan.push(Step::Progress { service: self.service.id, status });
    }

    /// Says in the update's status what a new task lacks, for as long as it does.
    fn note_obstacle(&self, plan: &mut Plan) {
        let Some(status) = &self.service.update_status else { return };
        let mut new = self.slots.iter().filter(|slot| !slot.is_settled_at(self)).flat_map(|slot| &slot.current);
        let refused = new.find(|task| task.status.state < TaskState::Assigned && !task.status.error.is_empty());
        let obstacle = refused.map(|task| task.status.error.clone()).unwrap_or_default();
        if obstacle != status.obstacle {
            plan.push(Step::Progress { service: self.service.id, status: UpdateStatus { obstacle, ..status.clone() } });
        }
    }

    /// What too many failures lead to; `None`: there are not too many.
    fn fail(&self, rolling_back: bool) -> Option<Plan> {
        if self.config.failure_action == FailureAction::Continue {
            return None;
        }
        let failed: Vec<_> =
            self.slots.iter().filter_map(|slot| slot.made(self).find(|task| is_failure(self.config, task))).collect();
        let touched = |slot: &&SlotView<'_>| slot.is_dirty() || slot.made(self).next().is_some();
        let total = self.slots.iter().filter(touched).count().max(1);
        #[expect(clippy::cast_precision_loss, reason = "a share of far fewer than 2^23 slots")]
        let ratio = failed.len() as f32 / total as f32;
        let last = failed.last().filter(|_| ratio > self.config.max_failure_ratio)?;
        let ended = format!("due to failure or early termination of task {}", last.id);
        let mut plan = Plan::default();
        match (rolling_back, self.config.failure_action) {
            (false, FailureAction::Rollback) if self.service.previous_spec.is_some() => {
                let status = self.status(UpdateState::RollbackStarted, format!("{ROLLED_BACK} {ended}"), self.now);
                plan.push(Step::RollBack { service: self.service.id, status });
            }
            (false, FailureAction::Rollback) => return None,
            (false, _) => {
                plan.push(self.progress(UpdateState::Paused, format!("update paused {ended}"), self.started));
            }
            (true, FailureAction::Rollback) => {
                let text = format!("rollback paused {ended}");
                plan.push(self.progress(UpdateState::RollbackPaused, text, self.started));
            }
            (true, _) => {
                plan.push(self.progress(UpdateState::RollbackPaused, format!("update paused {ended}"), self.started));
            }
        }
        Some(plan)
    }

    /// Nothing is left to do: watched a little longer, and shown by every host, the update is done.
    fn complete(&self, rolling_back: bool, plan: &mut Plan) {
        let last = self.slots.iter().filter_map(|slot| slot.reached(self)).max().unwrap_or(self.started);
        let watched = if self.config.delay >= self.config.monitor {
            self.config.delay + Duration::from_secs(1)
        } else {
            self.config.monitor
        };
        if self.now < last + watched {
            plan.wake_at(last + watched);
            return;
        }
        let (state, waiting, text) = if rolling_back {
            (UpdateState::RollbackCompleted, UpdateState::RollbackStarted, "rollback completed")
        } else {
            (UpdateState::Completed, UpdateState::Updating, "update completed")
        };
        let lagging = (self.lagging)();
        let mut text = self.with_cause(text);
        if !lagging.is_empty() {
            let names = node_names(self.tables, &lagging);
            if self.now < last + watched + CONVERGENCE_MAX {
                let text = self.with_cause(&format!("waiting for {names} to show where connections lead now"));
                let status = self.status(waiting, text, self.started);
                if self.service.update_status.as_ref() != Some(&status) {
                    plan.push(Step::Progress { service: self.service.id, status });
                }
                plan.wake_at(self.now + CONVERGENCE_LOOK);
                return;
            }
            text = format!("{text}, but {names} did not show where connections lead now");
        }
        let silent = self.silent();
        if !silent.is_empty() {
            let names = node_names(self.tables, &silent);
            text = format!("{text}; nothing is heard of {names}, where connections may still lead to tasks that ended");
        }
        let mut status = self.status(state, text, self.started);
        status.completed_at = Some(self.now);
        plan.push(Step::Progress { service: self.service.id, status });
    }

    /// What a rollback was begun for stays in its status, so that it is known in the end.
    fn with_cause(&self, text: &str) -> String {
        let message = self.service.update_status.as_ref().map_or("", |status| status.message.as_str());
        match message.find(ROLLED_BACK).and_then(|at| message[at..].split(';').next()) {
            Some(cause) => format!("{text}: {cause}"),
            None => text.to_owned(),
        }
    }

    /// Hosts whose kernels may go on with what they were told last, while nobody can tell them better.
    fn silent(&self) -> Vec<NodeId> {
        let is_silent = |node: &&Arc<Node>| {
            node.status.state == NodeState::Down && self.now.since(node.status.since) < ORPHAN_AFTER
        };
        let is_published = !self.service.spec.endpoint.ports.is_empty();
        self.tables.nodes().filter(|node| is_published && is_silent(node)).map(|node| node.id).collect()
    }

    fn progress(&self, state: UpdateState, message: impl Into<String>, started_at: Timestamp) -> Step {
        Step::Progress { service: self.service.id, status: self.status(state, message, started_at) }
    }

    fn status(&self, state: UpdateState, message: impl Into<String>, started_at: Timestamp) -> UpdateStatus {
        let known = self.service.update_status.as_ref();
        let stopped_first = known.map(|status| status.stopped_first.clone()).unwrap_or_default();
        let message = with_exclusion(message.into(), &stopped_first);
        let abandoned_image = known.map(|status| status.abandoned_image.clone()).unwrap_or_default();
        UpdateStatus { stopped_first, abandoned_image, ..UpdateStatus::new(state, message, started_at) }
    }
}

fn fits_nowhere(task: &Task) -> bool {
    task.status.state == TaskState::Pending && !task.status.error.is_empty()
}

const ROLLED_BACK: &str = "update rolled back";

fn with_exclusion(message: String, exclusion: &str) -> String {
    if exclusion.is_empty() {
        return message;
    }
    format!("{message}; old tasks stopped before new ones started where there can't be both: {exclusion}")
}
