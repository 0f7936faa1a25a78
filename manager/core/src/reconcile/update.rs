//! Rolling updates: replaces tasks slot by slot according to the parallelism, order and failure action.
//!
//! All state is derived from the store. A slot is *dirty* while it has a live task with an old spec, or ended with one.
//! It counts against the parallelism until its new task has run and the update delay has passed. The slots of the first
//! batch keep counting until one new task has run for the whole monitor period, which *proves* the new spec.
//!
//! An *atomic release* is a stack deployment that is reverted as a whole if it fails. During one, a task may exit and
//! be restarted (see [`early_exits`]). Its slot then counts until a task has passed the monitor period.
//!
//! A new task with Compose's life cycle may never become healthy, so it counts as running once it is unhealthy. If it
//! continues the old task's container (see [`is_continued`]), its slot is updated stop-first.

mod status;

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    FailureAction, Id as _, NodeId, Service, Task, TaskId, TaskSpec, TaskState, Timestamp, UpdateConfig, UpdateOrder,
    UpdateState,
};

use super::compose::is_continued;
use super::early_exits;
use super::readiness::compose::{has_running_container, is_unmonitored};
use super::readiness::{has_closed_route, has_unchecked_route};
use super::restart_policy::is_finished;
use super::scheduler::{exclusive_conflict, fits_after};
use super::unreachable::is_presumed_running;
use crate::plan::tasks::new_task;
use crate::plan::{Plan, Step};
use crate::predicates::{
    accepts_tasks, exited_on_its_own, has_failed, has_run_for, initial_desired_state, is_current, is_current_by,
    is_live, is_lost, is_stopped, is_stopping, same_spec, update_state, waits_for_other_server,
};
use crate::store::{Slot, Tables};

use status::StatusWriter;

pub(crate) use status::{IN_PROGRESS, ROLLED_BACK};

/// Returns the nodes whose data path may not yet route the service's connections as the store specifies.
pub type Lagging<'a> = &'a dyn Fn() -> Vec<NodeId>;

/// Plans the rolling update of one service that is not a job.
#[must_use]
pub fn decide(tables: &Tables, service: &Service, lagging: Lagging<'_>, now: Timestamp) -> Plan {
    let state = update_state(service);
    if matches!(state, Some(UpdateState::Paused | UpdateState::RollbackPaused)) {
        return Plan::default();
    }
    let rolling_back = state == Some(UpdateState::RollbackStarted);
    let in_progress = rolling_back || state == Some(UpdateState::Updating);
    if !in_progress && !may_be_outdated(tables, service) {
        return Plan::default();
    }
    let config = config(service, rolling_back);
    let slots = tables
        .service_slots(service.id)
        .filter_map(|(slot, tasks)| SlotView::new(tables, service, slot, tasks));
    let slots: Vec<_> = slots.collect();
    let mut update = Update {
        tables,
        service,
        config,
        lagging,
        now,
        started: Timestamp::default(),
        is_in_atomic_release: early_exits::applied_entry(tables, service).is_some(),
        may_exit_early: early_exits::may_exit_early(tables, service),
        is_unmonitored: is_unmonitored(tables, service),
        is_proven: slots.iter().any(|slot| slot.has_stable_task(config, now)),
        slots,
    };
    if !in_progress {
        if update.slots.iter().all(|slot| !slot.is_dirty()) {
            return Plan::default();
        }
        let mut plan = Plan::default();
        update.started = now;
        plan.push(update.status().set(UpdateState::Updating, IN_PROGRESS));
        update.roll(&mut plan);
        return plan;
    }
    update.started = service
        .update_status
        .as_ref()
        .map(|status| status.started_at)
        .unwrap_or_default();
    if let Some(plan) = update.handle_failures(rolling_back) {
        return plan;
    }
    let mut plan = Plan::default();
    update.roll(&mut plan);
    let is_done = update.is_done();
    if is_done {
        update.complete(rolling_back, &mut plan);
    }
    if plan.steps.is_empty() {
        let obstacle = if is_done { "" } else { update.obstacle() };
        update.status().record_obstacle(obstacle, &mut plan);
    }
    plan
}

/// Returns the tasks of a slot that the current update depends on, which the reaper must keep: its first failure, an
/// old task that was never assigned, and the predecessor of a task that is still starting.
pub(super) fn tasks_to_retain(service: &Service, tasks: &[&Arc<Task>]) -> Vec<TaskId> {
    let status = match &service.update_status {
        Some(status) if service.is_updating() => status,
        Some(_) | None => return Vec::new(),
    };
    let config = config(service, status.state == UpdateState::RollbackStarted);
    let mut created = tasks
        .iter()
        .filter(|task| is_created_by_update(service, status.started_at, task));
    let failure = created.find(|task| is_failure(config, task)).map(|task| task.id);
    // The replaced task tells an update that supersedes this one that the slot is still in progress.
    let replaced = match tasks {
        [.., predecessor, newest]
            if newest.status.state < TaskState::Running && predecessor.spec_version != newest.spec_version =>
        {
            Some(predecessor.id)
        }
        _ => None,
    };
    let unplaced = unplaced_before(service, status.started_at, tasks);
    [failure, unplaced, replaced].into_iter().flatten().collect()
}

/// Returns the slot's last task from before the update, if it was never assigned.
fn unplaced_before(service: &Service, started: Timestamp, tasks: &[&Arc<Task>]) -> Option<TaskId> {
    let last_old_task = tasks.iter().rfind(|task| !is_created_by_update(service, started, task));
    last_old_task.filter(|task| task.node.is_none()).map(|task| task.id)
}

fn config(service: &Service, rolling_back: bool) -> &UpdateConfig {
    if rolling_back {
        &service.spec.rollback
    } else {
        &service.spec.update
    }
}

/// Returns whether the service's latest update or rollback stops this old task before it starts the new one.
pub(super) fn stops_first(service: &Service, old: &Task) -> bool {
    let state = update_state(service);
    let rolling_back = matches!(state, Some(UpdateState::RollbackStarted | UpdateState::RollbackPaused));
    let is_stop_first = config(service, rolling_back).order == UpdateOrder::StopFirst;
    !service.spec.mode.is_job() && (is_stop_first || is_continued(service, old))
}

/// Returns since when a new task counts as up: since it began to run, or since it became unhealthy.
fn up_since(task: &Task) -> Option<Timestamp> {
    if task.status.is_unhealthy() {
        Some(task.status.timestamp)
    } else {
        task.status.running_since()
    }
}

fn is_created_by_update(service: &Service, started: Timestamp, task: &Task) -> bool {
    task.meta.created_at >= started && task.spec_version == service.spec_version
}

/// Returns whether a task exited within the monitor period or without ever running.
fn is_failure(config: &UpdateConfig, task: &Task) -> bool {
    exited_on_its_own(task)
        && task
            .status
            .ran_from
            .is_none_or(|from| task.status.timestamp.since(from) < config.monitor)
}

/// Returns whether any task may have an outdated spec. This is faster than examining every slot.
fn may_be_outdated(tables: &Tables, service: &Service) -> bool {
    // A service that was only scaled shares its spec with its existing tasks.
    let shared = tables.shared_spec(service.id, service.spec_version);
    let matches_spec = |spec: &Arc<TaskSpec>| shared.as_ref().is_some_and(|shared| same_spec(shared, spec));
    let is_outdated = |task: &&Arc<Task>| !is_current_by(matches_spec, tables, service, task);
    // Steady slots need no reconciling and are counted by spec version. The other, open slots are examined one by one.
    let has_other_versions = tables
        .steady_slots(service.id)
        .any(|(version, _)| version != service.spec_version);
    let mut in_open_slots = tables
        .open_slots(service.id)
        .flat_map(|slot| tables.slot_tasks((service.id, slot)));
    if has_other_versions {
        let mut live = tables.service_tasks(service.id).filter(|task| is_live(task));
        if live.any(|task| is_outdated(&task)) {
            return true;
        }
    }
    in_open_slots.any(|task| is_outdated(&task))
}

/// A service and the progress of its update.
struct Update<'a> {
    tables: &'a Tables,
    service: &'a Service,
    config: &'a UpdateConfig,
    lagging: Lagging<'a>,
    now: Timestamp,
    /// When the update or rollback began. Only tasks created since then are its own.
    started: Timestamp,
    is_in_atomic_release: bool,
    /// New tasks may exit and be restarted without failing the update. See [`early_exits`].
    may_exit_early: bool,
    /// As in Compose, a slot is done once its container has started, and no exit after that is a failure.
    is_unmonitored: bool,
    /// A new task has passed the monitor period.
    is_proven: bool,
    slots: Vec<SlotView<'a>>,
}

/// A slot that the service keeps, and its tasks, oldest first.
struct SlotView<'a> {
    slot: Slot,
    tasks: Vec<&'a Arc<Task>>,
    /// The live tasks with the current spec.
    current: Vec<&'a Arc<Task>>,
    /// The live tasks with an earlier spec.
    old: Vec<&'a Arc<Task>>,
    /// The slot has no live task, and its last task had an earlier spec.
    ended_with_old_spec: bool,
    /// The slot belongs to a global service, and its node accepts no new tasks.
    node_refuses_tasks: bool,
}

impl<'a> SlotView<'a> {
    /// Returns `None` for a slot that the update ignores: it has no live task, and has not finished for good.
    fn new(tables: &'a Tables, service: &Service, slot: Slot, tasks: Vec<&'a Arc<Task>>) -> Option<Self> {
        // Tasks on an unreachable node are replaced or waited for separately, whatever their spec.
        let is_relevant = |task: &&Arc<Task>| is_live(task) && !is_presumed_running(tables, service, task);
        let live = tasks.iter().copied().filter(is_relevant);
        let (current, old): (Vec<_>, Vec<_>) = live.partition(|task| is_current(tables, service, task));
        let has_no_live_task = current.is_empty() && old.is_empty();
        if has_no_live_task && !is_finished(service, &tasks) {
            return None;
        }
        let ended_with_old_spec =
            has_no_live_task && tasks.last().is_some_and(|newest| !is_current(tables, service, newest));
        let node_refuses_tasks = match slot {
            Slot::Node(node) => !tables.node(node).is_some_and(|node| accepts_tasks(node)),
            Slot::Number(_) => false,
        };
        Some(Self {
            slot,
            tasks,
            current,
            old,
            ended_with_old_spec,
            node_refuses_tasks,
        })
    }

    /// Returns whether the update has work to do in this slot.
    fn is_dirty(&self) -> bool {
        // Only tasks with an old spec count. Two with the new spec mean that a drain is moving the slot.
        let differs = !self.old.is_empty() || self.ended_with_old_spec;
        differs && !self.is_blocked()
    }

    /// Returns whether the slot needs a new task but its node accepts none.
    fn is_blocked(&self) -> bool {
        self.node_refuses_tasks && self.current.is_empty()
    }

    /// Returns whether a new task has yet to be created in this slot.
    fn needs_new_task(&self) -> bool {
        self.is_dirty() && self.current.is_empty()
    }

    /// Returns the tasks that this update created in the slot.
    fn new_tasks<'b>(&'b self, update: &'b Update<'_>) -> impl Iterator<Item = &'b Arc<Task>> {
        self.tasks
            .iter()
            .filter(|task| is_created_by_update(update.service, update.started, task))
            .copied()
    }

    /// Returns when a new task first ran or exited on its own. A task that was shut down before that, for example by a
    /// drain, does not count; its replacement does.
    fn ran_or_exited_at(&self, update: &Update<'_>) -> Option<Timestamp> {
        let ended = |task: &Arc<Task>| exited_on_its_own(task).then_some(task.status.timestamp);
        // A slot that was scaled away and then refilled starts over, even if its removed task is still stopping.
        let kept = self.new_tasks(update).filter(|task| task.desired != TaskState::Remove);
        kept.filter_map(|task| up_since(task).or_else(|| ended(task))).min()
    }

    /// Returns whether the slot counts against the update's parallelism.
    fn is_in_progress(&self, update: &Update<'_>) -> bool {
        let has_begun = || self.new_tasks(update).next().is_some() || self.was_started_earlier(update);
        if self.is_blocked() || !has_begun() {
            return false;
        }
        if self.is_recovering(update) {
            return true;
        }
        let has_started = self.current.iter().any(|task| has_running_container(task));
        if update.is_unmonitored && has_started && update.config.delay.is_zero() {
            return false;
        }
        match self.ran_or_exited_at(update) {
            // The slot counts while its new task is starting, and then until the update delay has passed.
            None => !self.has_running_new_task() && self.tasks.last().is_some_and(|newest| is_live(newest)),
            Some(at) => update.now < at + update.config.delay,
        }
    }

    /// Returns whether a new task has exited early, and its replacement has yet to pass the monitor period.
    fn is_recovering(&self, update: &Update<'_>) -> bool {
        update.may_exit_early
            && !self.current.is_empty()
            && self.new_tasks(update).any(|task| has_failed(task))
            && !self.has_stable_task(update.config, update.now)
    }

    /// Returns whether a task with the new spec has passed the monitor period.
    fn has_stable_task(&self, config: &UpdateConfig, now: Timestamp) -> bool {
        self.current.iter().any(|task| has_run_for(task, config.monitor, now))
    }

    /// Returns the first new task that counts toward the failure ratio.
    fn failure<'b>(&'b self, update: &'b Update<'_>) -> Option<&'b Arc<Task>> {
        let has_given_up =
            || is_finished(update.service, &self.tasks) && self.tasks.last().is_some_and(|newest| has_failed(newest));
        let is_accepted = |task: &Task| {
            let is_retried = update.may_exit_early && early_exits::was_started(task) && !has_given_up();
            let has_started = update.is_unmonitored && early_exits::was_started(task);
            let has_completed = update.is_in_atomic_release && !has_failed(task);
            is_retried || has_started || has_completed
        };
        self.new_tasks(update)
            .find(|task| is_failure(update.config, task) && !is_accepted(task))
    }

    /// Returns whether an earlier update already started the task that this one wants, for example if only a label has
    /// changed since.
    fn was_started_earlier(&self, update: &Update<'_>) -> bool {
        let predecessor = self.tasks.iter().nth_back(1);
        !self.current.is_empty() && predecessor.is_some_and(|task| !is_current(update.tables, update.service, task))
    }

    /// Returns whether a task with the new spec is running.
    fn has_running_new_task(&self) -> bool {
        self.current
            .iter()
            .any(|task| task.status.state == TaskState::Running || task.status.is_unhealthy())
    }

    /// Returns whether a task with the new spec fits on no node.
    fn is_unschedulable(&self) -> bool {
        self.current.iter().any(|task| fits_nowhere(task))
    }

    /// Returns the old task that keeps serving until a new one replaces it.
    fn serving(&self) -> Option<&Arc<Task>> {
        let running = |task: &&&Arc<Task>| task.status.state == TaskState::Running;
        self.old.iter().find(running).or(self.old.last()).copied()
    }

    /// Returns whether nothing is left to do in this slot.
    fn is_done(&self, update: &Update<'_>) -> bool {
        let is_unchecked = self.current.iter().any(|task| has_unchecked_route(update.tables, task));
        !self.is_dirty() && !self.is_in_progress(update) && !is_unchecked
    }
}

impl Update<'_> {
    /// Stops old tasks that have been replaced, and starts updating as many slots as the parallelism allows.
    fn roll(&self, plan: &mut Plan) {
        let mut conflicts: Vec<String> = Vec::new();
        for slot in &self.slots {
            if let Some(conflict) = self.stop_old_tasks(slot, plan) {
                conflicts.push(conflict);
            }
        }
        if let Some(conflict) = conflicts.first() {
            self.status().record_conflict(conflict, plan);
        }
        self.stop_surplus_old_tasks(plan);
        self.start_next_slots(plan);
        self.schedule_wake(plan);
    }

    /// Returns how many slots may start besides those in progress.
    fn free_parallelism(&self) -> usize {
        let in_progress = self.slots.iter().filter(|slot| slot.is_in_progress(self)).count();
        match usize::try_from(self.config.parallelism) {
            // A parallelism of 0 means unlimited, and so does one that is too large to count.
            Ok(0) | Err(_) => usize::MAX,
            Ok(limit) => limit.saturating_add(self.excess_replicas()).saturating_sub(in_progress),
        }
    }

    fn start_next_slots(&self, plan: &mut Plan) {
        let limit = self.free_parallelism();
        let mut waiting: Vec<_> = self.slots.iter().filter(|slot| slot.needs_new_task()).collect();
        // Update slots without a running task first, because that costs no availability.
        let has_running_old_task = |slot: &&SlotView<'_>| {
            slot.old
                .iter()
                .any(|task| task.status.effective_state() == TaskState::Running)
        };
        waiting.sort_by_key(has_running_old_task);
        let monitor_ends = self.monitor_ends();
        for (position, slot) in waiting.into_iter().take(limit).enumerate() {
            // The slots whose new task is still being monitored use up part of the limit. A slot without a running task
            // has nothing to lose, so it does not wait for them.
            let must_wait = has_running_old_task(&slot) && position + monitor_ends.len() >= limit;
            match monitor_ends.iter().min() {
                Some(end) if must_wait => plan.wake_at(*end),
                _ => self.start_slot(slot, plan),
            }
        }
    }

    /// Stops all old tasks but one in each slot that still needs an old task to serve. The others come from superseded
    /// updates or from a node that has returned.
    fn stop_surplus_old_tasks(&self, plan: &mut Plan) {
        let keeps_old_task = |slot: &&SlotView<'_>| slot.current.is_empty() || self.waits_for_new_task(slot);
        for slot in self.slots.iter().filter(keeps_old_task) {
            let kept = slot.serving().map(|task| task.id);
            for old in slot.old.iter().filter(|old| Some(old.id) != kept) {
                plan.push(Step::SetDesired {
                    task: old.id,
                    state: TaskState::Shutdown,
                });
            }
        }
    }

    /// Wakes at the next end of an update delay, or of a monitor period that an early exit has made necessary.
    fn schedule_wake(&self, plan: &mut Plan) {
        let ends = self
            .slots
            .iter()
            .filter_map(|slot| slot.ran_or_exited_at(self))
            .map(|at| at + self.config.delay);
        if let Some(next) = ends.filter(|end| *end > self.now).min() {
            plan.wake_at(next);
        }
        if self.may_exit_early {
            let running = self
                .slots
                .iter()
                .flat_map(|slot| &slot.current)
                .filter_map(|task| task.status.running_since());
            if let Some(next) = running
                .map(|since| since + self.config.monitor)
                .filter(|end| *end > self.now)
                .min()
            {
                plan.wake_at(next);
            }
        }
    }

    /// Counts the new tasks that are unschedulable only because the service has more replicas than fit, as it had
    /// before the update. They do not count against the parallelism.
    fn excess_replicas(&self) -> usize {
        let desired_spec = &self.service.spec.task;
        let frees_capacity = |old: &&Arc<Task>| {
            let needs_as_much =
                (&old.spec.placement, &old.spec.resources) == (&desired_spec.placement, &desired_spec.resources);
            old.status.state == TaskState::Running && needs_as_much
        };
        let unschedulable = self
            .slots
            .iter()
            .filter(|slot| slot.is_in_progress(self) && slot.is_unschedulable())
            .count();
        // Stopping an old task with the same requirements makes room for a new one, so the update can go on.
        let is_excess = unschedulable > 0 && self.slots.iter().flat_map(|slot| &slot.old).any(frees_capacity);
        if is_excess {
            unschedulable.min(self.unplaced_slots())
        } else {
            0
        }
    }

    /// Counts the slots that had no node before the update.
    fn unplaced_slots(&self) -> usize {
        self.slots
            .iter()
            .filter(|slot| unplaced_before(self.service, self.started, &slot.tasks).is_some())
            .count()
    }

    /// Returns when the monitor period ends for each running task of the first batch. Further slots wait for those
    /// tasks, but not for a slot whose new task has failed.
    ///
    /// The list is empty if nothing needs to wait: the new spec is proven, exits do not stop the update, or this is a
    /// rollback, which returns to a spec that has run before.
    fn monitor_ends(&self) -> Vec<Timestamp> {
        let is_rollback = update_state(self.service) == Some(UpdateState::RollbackStarted);
        let ignores_exits = self.is_unmonitored || self.config.failure_action == FailureAction::Continue;
        if is_rollback || self.is_proven || ignores_exits {
            return Vec::new();
        }
        let mut ends = Vec::new();
        for slot in &self.slots {
            if slot.is_in_progress(self) || slot.new_tasks(self).any(|task| is_failure(self.config, task)) {
                continue;
            }
            if let Some(running) = slot.current.iter().find(|task| task.status.state == TaskState::Running) {
                ends.push(running.status.timestamp + self.config.monitor);
            }
        }
        ends
    }

    /// Returns the configured order, or stop-first if the new task continues the container of an old one.
    fn order(&self, slot: &SlotView<'_>) -> UpdateOrder {
        let must_hand_over = |old: &&Arc<Task>| {
            is_continued(self.service, old)
                && !is_stopped(self.tables, old)
                && !is_current(self.tables, self.service, old)
        };
        if slot.tasks.iter().any(must_hand_over) {
            UpdateOrder::StopFirst
        } else {
            self.config.order
        }
    }

    /// Creates the slot's new task. With stop-first, it also stops the old task, unless no node could take the new one.
    fn start_slot(&self, slot: &SlotView<'_>, plan: &mut Plan) {
        let service = self.service.id;
        let slot_id = slot.slot;
        // The new tasks have exhausted their restart attempts and the update continues. Leave the slot as if the old
        // task had stopped first.
        let last_new_task = slot.new_tasks(self).last().map(|task| task.id);
        let was_tried = last_new_task == slot.tasks.last().map(|task| task.id);
        if was_tried
            && let Some(old) = slot.serving()
            && is_finished(self.service, &slot.tasks)
        {
            return plan.push(Step::SetDesired {
                task: old.id,
                state: TaskState::Shutdown,
            });
        }
        let order = self.order(slot);
        let starts_first = order == UpdateOrder::StartFirst || slot.old.is_empty();
        // A task that an earlier update stopped may still be in its grace period.
        let must_wait = order == UpdateOrder::StopFirst && slot.tasks.iter().any(|task| is_stopping(self.tables, task));
        let wanted_state = if starts_first && !must_wait {
            TaskState::Running
        } else {
            TaskState::Ready
        };
        let desired = initial_desired_state(self.service, wanted_state);
        plan.push(Step::Create {
            service,
            slot: slot_id,
            run: None,
            desired,
        });
        if starts_first {
            return;
        }
        // This task is never stored. It only serves to check whether the real one will fit on a node.
        let new = new_task(
            self.tables,
            self.now,
            TaskId::from_random(0),
            service,
            slot_id,
            None,
            desired,
        );
        if let Some(old) = slot.serving()
            && !new.is_some_and(|new| self.would_be_stranded(slot, &new))
        {
            plan.push(Step::SetDesired {
                task: old.id,
                state: TaskState::Shutdown,
            });
        }
    }

    /// Stops the old tasks once a new one is running or, for stop-first, can be placed. If an exclusive resource forced
    /// them to stop first despite a start-first order, returns its description.
    fn stop_old_tasks(&self, slot: &SlotView<'_>, plan: &mut Plan) -> Option<String> {
        let new = slot.current.last()?;
        let waits = self.waits_for_new_task(slot);
        let starts_first = self.order(slot) == UpdateOrder::StartFirst;
        let conflict = if waits && starts_first {
            self.find_conflict(slot, new)
        } else {
            None
        };
        if !waits || conflict.is_some() {
            for old in &slot.old {
                plan.push(Step::SetDesired {
                    task: old.id,
                    state: TaskState::Shutdown,
                });
            }
        }
        // A task stops counting against the per-node replica limit as soon as it is told to stop. Replace the new task
        // with one that waits for the old one to exit.
        if conflict.is_some() && new.spec.placement.max_replicas > 0 {
            plan.push(Step::SetDesired {
                task: new.id,
                state: TaskState::Remove,
            });
            plan.push(Step::Create {
                service: self.service.id,
                slot: slot.slot,
                run: None,
                desired: TaskState::Ready,
            });
        }
        conflict
    }

    /// Returns whether an old task must keep running: with start-first until the new task works, and with stop-first
    /// until the new task can be placed.
    fn waits_for_new_task(&self, slot: &SlotView<'_>) -> bool {
        match self.order(slot) {
            UpdateOrder::StartFirst => !slot.has_running_new_task() || self.may_yet_exit(slot),
            UpdateOrder::StopFirst => slot.current.last().is_some_and(|new| self.would_be_stranded(slot, new)),
        }
    }

    /// Returns whether nothing shows yet that the new spec works. Without a health check, a program that cannot reach
    /// its database also runs for a moment.
    fn may_yet_exit(&self, slot: &SlotView<'_>) -> bool {
        self.may_exit_early
            && !self.is_proven
            && update_state(self.service) != Some(UpdateState::RollbackStarted)
            && !slot.current.iter().any(|task| task.status.was_healthy)
    }

    /// Returns whether stopping the slot's old task would leave nothing running, because no node can take `new`.
    fn would_be_stranded(&self, slot: &SlotView<'_>, new: &Task) -> bool {
        let runs = |old: &&Arc<Task>| old.status.state == TaskState::Running && !is_lost(self.tables, old);
        new.status.state < TaskState::Assigned
            && !slot.has_running_new_task()
            && slot
                .serving()
                .filter(runs)
                .is_some_and(|old| !fits_after(self.tables, new, old))
    }

    /// Describes the exclusive resource that an old task of the slot holds and that an unschedulable new task needs.
    fn find_conflict(&self, slot: &SlotView<'_>, new: &Task) -> Option<String> {
        if waits_for_other_server(new) && slot.old.iter().any(|old| old.node == new.node) {
            return Some("two PostgreSQL servers cannot use the same data".to_owned());
        }
        if !fits_nowhere(new) {
            return None;
        }
        slot.old
            .iter()
            .find_map(|old| exclusive_conflict(self.tables, new, old))
    }

    /// Returns whether nothing is left to do. Replicas that had no node before the update are not waited for, provided
    /// that the new spec runs in some other slot.
    fn is_done(&self) -> bool {
        let open: Vec<_> = self.slots.iter().filter(|slot| !slot.is_done(self)).collect();
        if open.is_empty() {
            return true;
        }
        let only_lack_room = open.iter().all(|slot| !slot.is_dirty() && slot.is_unschedulable());
        only_lack_room && open.len() <= self.unplaced_slots() && self.slots.iter().any(SlotView::has_running_new_task)
    }

    /// Returns why a new task cannot be scheduled or cannot serve its routes, or an empty string if all can.
    fn obstacle(&self) -> &str {
        let mut new = self
            .slots
            .iter()
            .filter(|slot| !slot.is_done(self))
            .flat_map(|slot| &slot.current);
        let is_stuck = |task: &Task| task.status.state < TaskState::Assigned || has_closed_route(self.tables, task);
        let blocked = new.find(|task| is_stuck(task) && !task.status.error.is_empty());
        blocked.map_or("", |task| task.status.error.as_str())
    }

    fn status(&self) -> StatusWriter<'_> {
        StatusWriter {
            tables: self.tables,
            service: self.service,
            started: self.started,
            now: self.now,
        }
    }

    /// Applies the failure action. Returns `None` if the update goes on: the action is to continue, the failure ratio
    /// is within the limit, or there is no spec to roll back to.
    fn handle_failures(&self, rolling_back: bool) -> Option<Plan> {
        if self.config.failure_action == FailureAction::Continue {
            return None;
        }
        let last_failed = self.failure_beyond_ratio(rolling_back)?;
        let mut plan = Plan::default();
        plan.push(self.pause_or_roll_back(last_failed, rolling_back)?);
        Some(plan)
    }

    /// Returns the failed task of the last slot that has one, if the share of such slots exceeds the maximum failure
    /// ratio.
    fn failure_beyond_ratio(&self, rolling_back: bool) -> Option<&Arc<Task>> {
        // A running task also counts as failed if its route's port is closed, because an update may give a route
        // another port without replacing any task.
        let is_cut_off = |task: &&Arc<Task>| {
            !rolling_back && task.status.state == TaskState::Running && has_closed_route(self.tables, task)
        };
        let mut failed = Vec::new();
        for slot in &self.slots {
            let cut_off = slot.current.iter().copied().find(is_cut_off);
            if let Some(task) = slot.failure(self).or(cut_off) {
                failed.push(task);
            }
        }
        let is_part_of_update = |slot: &&SlotView<'_>| slot.is_dirty() || slot.new_tasks(self).next().is_some();
        let total = self.slots.iter().filter(is_part_of_update).count().max(1);
        #[expect(clippy::cast_precision_loss, reason = "slot counts are far below 2^23")]
        let ratio = failed.len() as f32 / total as f32;
        let has_too_many_failures = ratio > self.config.max_failure_ratio;
        if !has_too_many_failures {
            return None;
        }
        failed.pop()
    }

    /// Returns the step for the failure action, or `None` if that is a rollback and there is no previous spec.
    fn pause_or_roll_back(&self, last_failed: &Task, rolling_back: bool) -> Option<Step> {
        let mut cause = format!("due to failure or early termination of task {}", last_failed.id);
        if has_closed_route(self.tables, last_failed) && !last_failed.status.error.is_empty() {
            cause = format!("{cause}: {}", last_failed.status.error);
        }
        let status = self.status();
        let asks_for_rollback = self.config.failure_action == FailureAction::Rollback;
        let step = if rolling_back {
            // A failed rollback always pauses. The failure action only chooses the wording.
            let subject = if asks_for_rollback { "rollback" } else { "update" };
            status.set(UpdateState::RollbackPaused, format!("{subject} paused {cause}"))
        } else if !asks_for_rollback {
            status.set(UpdateState::Paused, format!("update paused {cause}"))
        } else if self.service.previous_spec.is_some() {
            status.roll_back(&cause)
        } else {
            return None;
        };
        Some(step)
    }

    /// Completes the update once the monitor period has passed.
    fn complete(&self, rolling_back: bool, plan: &mut Plan) {
        let last_started_at = self
            .slots
            .iter()
            .filter_map(|slot| slot.ran_or_exited_at(self))
            .max()
            .unwrap_or(self.started);
        let monitor_period = if self.is_unmonitored {
            Duration::ZERO
        } else if self.config.delay >= self.config.monitor {
            // Keep monitoring until after the last slot's delay has ended.
            self.config.delay + Duration::from_secs(1)
        } else {
            self.config.monitor
        };
        if self.now < last_started_at + monitor_period {
            plan.wake_at(last_started_at + monitor_period);
            return;
        }
        self.status()
            .complete(rolling_back, &(self.lagging)(), last_started_at + monitor_period, plan);
    }
}

/// Returns whether the scheduler has found no node for the task. It leaves such a task pending, with an error.
fn fits_nowhere(task: &Task) -> bool {
    task.status.state == TaskState::Pending && !task.status.error.is_empty()
}
