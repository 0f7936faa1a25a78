//! The restart reconciler. It replaces exited tasks one step at a time, slot by slot.
//!
//! A task that has exited, or must leave its node, is shut down. If the restart policy allows, a replacement is created
//! in its slot with desired state `Ready`. It becomes `Running` once the delay has passed and the slot's other tasks
//! have stopped. The restart count comes from the slot's task history. `backoff` computes the delay if the service sets
//! none.
//!
//! A *live* task is one that is still desired to run, even if it has exited. An *at-most-one* service must never run
//! two tasks at once, so its replacements wait for proof that the other tasks have stopped.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{RestartCondition, Service, Task, TaskId, TaskReason, TaskState, Timestamp, Version};

use super::compose::{ended_for_maintenance, ends_with_host};
use super::job::is_scaled_to_zero;
use super::migration::{Migrations, is_paused, should_migrate};
use super::restart_policy::may_restart;
use super::unreachable::is_presumed_running;
use super::update::stops_first;
use crate::limits::{AT_MOST_ONE_POLL, STOP_GRACE, STOP_WAIT_MARGIN};
use crate::names::node_name;
use crate::plan::{Plan, Step, backoff};
use crate::predicates::{
    awaits_client, confirm_stopped, exited_on_its_own, initial_desired_state, is_current, is_disconnected,
    is_in_maintenance, is_live, is_lost, is_on_evacuated_node, is_stopped, is_stopping, must_evacuate, same_spec,
    stopped_with_owner,
};
use crate::store::{Slot, Tables};

/// Plans the restarts and migrations of one service.
#[must_use]
pub fn decide(tables: &Tables, service: &Service, now: Timestamp) -> Plan {
    let mut plan = Plan::default();
    let mut migrations = Migrations::new(tables, service, now);
    for slot in slots_to_reconcile(tables, service) {
        let tasks = tables.slot_tasks((service.id, slot));
        migrations.reconcile_slot(slot, &tasks, &mut plan);
        for tasks in by_run(service, tasks) {
            let slot = SlotView {
                tables,
                service,
                slot,
                tasks,
            };
            slot.replace(now, &mut plan);
            slot.promote(now, &mut plan);
        }
    }
    migrations.start_queued(&mut plan);
    plan
}

/// Returns the slots that may need a step: those that have not converged, and those with a task on a node being
/// evacuated.
fn slots_to_reconcile(tables: &Tables, service: &Service) -> BTreeSet<Slot> {
    let may_lose_tasks = |id| {
        let will_reboot = tables.node(id).is_some_and(|node| is_in_maintenance(node));
        will_reboot || must_evacuate(tables, id) || is_disconnected(tables, id)
    };
    let evacuated = tables.nodes_with(service.id).filter(|(node, _)| may_lose_tasks(*node));
    let displaced = evacuated
        .flat_map(|(node, _)| tables.node_tasks(node))
        .filter(|task| task.service == service.id);
    tables
        .open_slots(service.id)
        .chain(displaced.map(|task| Slot::of(task)))
        .collect()
}

/// Groups the tasks of a slot by job execution.
fn by_run<'a>(service: &Service, tasks: Vec<&'a Arc<Task>>) -> Vec<Vec<&'a Arc<Task>>> {
    if service.cron_state.is_none() {
        return vec![tasks];
    }
    let mut runs: BTreeMap<Option<Version>, Vec<&Arc<Task>>> = BTreeMap::new();
    for task in tasks {
        runs.entry(task.job_iteration).or_default().push(task);
    }
    runs.into_values().collect()
}

/// Returns whether this is a job task that may have started and must never be repeated.
fn must_not_repeat(tables: &Tables, task: &Task) -> bool {
    if task.job_iteration.is_none() || task.spec.restart.condition != RestartCondition::None {
        return false;
    }
    // A lost node may have started the task without reporting it.
    let may_have_started_from = if is_lost(tables, task) {
        TaskState::Assigned
    } else {
        TaskState::Starting
    };
    task.status.state >= may_have_started_from
}

/// The reason why a task with desired state `Ready` has not been started yet.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct StartHold {
    /// When the hold ends or must be checked again.
    pub(crate) until: Timestamp,
    /// The earlier tasks that must stop first. Empty if the task is waiting for the restart delay.
    pub(crate) stopping: Vec<TaskId>,
}

/// Returns what a task with desired state `Ready` is waiting for, or `None` if it can start.
pub(crate) fn start_hold(tables: &Tables, service: &Service, task: &Task, now: Timestamp) -> Option<StartHold> {
    let slot = Slot::of(task);
    let mut tasks = tables.slot_tasks((service.id, slot));
    tasks.retain(|other| other.job_iteration == task.job_iteration || service.cron_state.is_none());
    let index = tasks.iter().position(|other| other.id == task.id)?;
    SlotView {
        tables,
        service,
        slot,
        tasks,
    }
    .hold(index, now)
}

/// A slot and its tasks, oldest first.
struct SlotView<'a> {
    tables: &'a Tables,
    service: &'a Service,
    slot: Slot,
    tasks: Vec<&'a Arc<Task>>,
}

impl SlotView<'_> {
    /// Shuts down the live tasks that have exited or must leave their node, and replaces them if that is allowed.
    fn replace(&self, now: Timestamp, plan: &mut Plan) {
        for (index, task) in self.tasks.iter().enumerate() {
            let displaced = is_on_evacuated_node(self.tables, task) && !should_migrate(self.tables, self.service, task);
            let is_completed_job = self.service.spec.mode.is_job() && task.status.state == TaskState::Complete;
            let is_presumed_to_run = is_presumed_running(self.tables, self.service, task);
            let must_end = task.status.state.is_terminal() || (displaced && !ends_with_host(self.tables, task));
            if !is_live(task) || is_completed_job || is_presumed_to_run || !must_end {
                continue;
            }
            // A task that failed while being prepared is shut down only at its start time, so that its replacement does
            // not skip the delay.
            let due = self.start_time(index);
            if task.desired == TaskState::Ready && !displaced && now < due {
                plan.wake_at(due);
                continue;
            }
            plan.push(Step::SetDesired {
                task: task.id,
                state: TaskState::Shutdown,
            });
            if self.needs_replacement(index, displaced) {
                self.create_replacement(task, plan);
            }
        }
    }

    /// Returns whether the task at `index`, which is being shut down, gets a replacement. `displaced` says that it must
    /// leave its node.
    fn needs_replacement(&self, index: usize, displaced: bool) -> bool {
        let task = self.tasks[index];
        let is_replaced = self.tasks[index + 1..].iter().any(|newer| is_live(newer));
        // A global service gets no replacement on a node that tasks must leave.
        let is_global_evacuation = displaced && matches!(self.slot, Slot::Node(_));
        let is_active_run = |run| self.service.active_iterations().any(|execution| execution == run);
        let is_of_ended_run = self.service.spec.mode.is_job() && !task.job_iteration.is_some_and(is_active_run);
        // A task that stops through no fault of its own is replaced whatever its restart policy says. The exception
        // is a Compose container that has already exited: it follows its policy, even if its node is evacuated.
        let has_run_once = task.has_compose_life_cycle() && exited_on_its_own(task);
        let is_blameless =
            (displaced && !has_run_once) || stopped_with_owner(task) || ended_for_maintenance(self.tables, task);
        let may_be_replaced =
            (is_blameless && !must_not_repeat(self.tables, task)) || may_restart(self.service, &self.tasks, task);
        let is_unwanted =
            is_replaced || is_global_evacuation || is_of_ended_run || is_scaled_to_zero(&self.service.spec);
        !is_unwanted && may_be_replaced && !self.is_served_by_earlier_task(index)
    }

    /// Returns whether an earlier, up-to-date task runs in the slot or is about to. The task at `index` was then only a
    /// rebalancing attempt, or belonged to an update that was rolled back.
    fn is_served_by_earlier_task(&self, index: usize) -> bool {
        let Self { tables, service, .. } = *self;
        let serves =
            |task: &Task| is_live(task) && !task.status.state.is_terminal() && !should_migrate(tables, service, task);
        self.tasks[..index]
            .iter()
            .any(|task| serves(task) && !is_on_evacuated_node(tables, task) && is_current(tables, service, task))
    }

    /// Creates the task's replacement. It starts at once if there is no delay and no task to wait for. Otherwise it is
    /// created as `Ready`, and `promote` starts it.
    fn create_replacement(&self, task: &Task, plan: &mut Plan) {
        let stopped = is_stopped(self.tables, task);
        let others_have_stopped = || {
            self.tasks
                .iter()
                .all(|other| other.id == task.id || is_live(other) || is_stopped(self.tables, other))
        };
        let at_once = stopped && self.restarts_immediately(task) && others_have_stopped();
        let wanted_state = if at_once {
            self.started_state()
        } else {
            TaskState::Ready
        };
        let desired = initial_desired_state(self.service, wanted_state);
        let run = task.job_iteration;
        plan.push(Step::Create {
            service: self.service.id,
            slot: self.slot,
            run,
            desired,
        });
    }

    /// Starts the tasks with desired state `Ready` that have nothing left to wait for.
    fn promote(&self, now: Timestamp, plan: &mut Plan) {
        for (index, task) in self.tasks.iter().enumerate() {
            if task.desired != TaskState::Ready || awaits_client(self.service) || task.status.state.is_terminal() {
                continue;
            }
            // An at-most-one task waits while a drain keeps an earlier task running. No timer is needed, because the
            // end of that task triggers a reconcile.
            let is_kept_by_drain = |earlier: &&Arc<Task>| should_migrate(self.tables, self.service, earlier);
            if self.service.spec.is_at_most_one() && self.tasks[..index].iter().any(is_kept_by_drain) {
                continue;
            }
            // In a stop-first update, the updater stops the old task once this one can be placed, so wait for that.
            // A paused update never does, so this task is withdrawn, unless a drain needs it to replace the old one.
            if let Some(old) = self.tasks[..index]
                .iter()
                .find(|earlier| self.awaits_stop_first(earlier))
            {
                if !is_paused(self.service) {
                    continue;
                }
                if !is_kept_by_drain(old) {
                    plan.push(Step::SetDesired {
                        task: task.id,
                        state: TaskState::Shutdown,
                    });
                    continue;
                }
            }
            match self.hold(index, now) {
                Some(hold) => {
                    plan.wake_at(hold.until);
                    self.record_hold(task, &hold, plan);
                }
                None => plan.push(Step::SetDesired {
                    task: task.id,
                    state: self.started_state(),
                }),
            }
        }
    }

    /// Returns whether the task runs with an earlier spec, and must stop before its replacement starts.
    fn awaits_stop_first(&self, task: &Task) -> bool {
        stops_first(self.service, task)
            && is_live(task)
            && task.status.state == TaskState::Running
            && !is_lost(self.tables, task)
            && !is_current(self.tables, self.service, task)
    }

    /// Records in the task's status why an at-most-one task is waiting, because the wait can last as long as a lease.
    fn record_hold(&self, task: &Task, hold: &StartHold, plan: &mut Plan) {
        if !self.service.spec.is_at_most_one() {
            return;
        }
        let Some(other) = hold.stopping.first() else { return };
        let node = self.tables.task(*other).and_then(|other| other.node);
        let node = node.map_or_else(String::new, |node| format!(" on {}", node_name(self.tables, node)));
        let error = format!("at-most-one service: waiting until task {other}{node} is known to have stopped");
        if task.status.state >= TaskState::Assigned && task.status.error != error {
            plan.push(Step::SetError {
                task: task.id,
                reason: TaskReason::AtMostOne,
                error,
            });
        }
    }

    /// Returns what the task at `index` must wait for before it starts.
    fn hold(&self, index: usize, now: Timestamp) -> Option<StartHold> {
        let task = self.tasks[index];
        let due = self.start_time(index);
        if now < due {
            return Some(StartHold {
                until: due,
                stopping: Vec::new(),
            });
        }
        if self.service.spec.is_at_most_one() {
            return self.hold_at_most_one(task, now);
        }
        let stopping_tasks = self.tasks[..index]
            .iter()
            .filter(|other| is_stopping(self.tables, other));
        let until = self.stop_deadline(task, stopping_tasks.clone().copied());
        let stopping: Vec<TaskId> = stopping_tasks.map(|other| other.id).collect();
        if now >= until || stopping.is_empty() {
            return None;
        }
        Some(StartHold { until, stopping })
    }

    /// Returns the time at which `task` starts even if the `stopping` tasks have not exited.
    fn stop_deadline<'t>(&self, task: &Task, stopping: impl Iterator<Item = &'t Arc<Task>>) -> Timestamp {
        let mut wait_from = task.meta.created_at;
        let mut longest_grace = STOP_GRACE;
        for other in stopping {
            // The other task may have been told to stop long after this one was created.
            wait_from = wait_from.max(other.meta.updated_at);
            if let Some(grace) = other.spec.container.stop_grace_period {
                longest_grace = longest_grace.max(grace);
            }
        }
        // A routed task gets two grace periods: one to finish its open requests, and one to exit.
        let is_routed = self.tables.route_spec(self.service.id).is_some();
        let periods = if is_routed { 2 } else { 1 };
        wait_from + longest_grace.saturating_mul(periods) + STOP_WAIT_MARGIN
    }

    /// Holds an at-most-one task, without a time limit, while any other task of the service or of a removed service
    /// with the same name may be running.
    fn hold_at_most_one(&self, task: &Task, now: Timestamp) -> Option<StartHold> {
        let mut until = now + AT_MOST_ONE_POLL;
        let others = self
            .tables
            .service_tasks(self.service.id)
            .filter(|other| other.id != task.id);
        let of_removed_service = self
            .tables
            .leased_tasks(&self.service.spec.name)
            .filter(|other| other.service != task.service);
        let mut stopping = Vec::new();
        for other in others.chain(of_removed_service) {
            // A task that was never told to run is itself being held.
            if other.desired <= TaskState::Ready {
                continue;
            }
            let Err(lease_expiry) = confirm_stopped(self.tables, other, now) else {
                continue;
            };
            stopping.push(other.id);
            if let Some(lease_expiry) = lease_expiry {
                until = until.min(lease_expiry);
            }
        }
        if stopping.is_empty() {
            return None;
        }
        Some(StartHold { until, stopping })
    }

    /// Returns the earliest time at which the task at `index` may start.
    fn start_time(&self, index: usize) -> Timestamp {
        let task = self.tasks[index];
        let delay = match self.tasks[..index].last() {
            Some(previous) => self.restart_delay(previous, task),
            None => Duration::ZERO,
        };
        task.meta.created_at + delay
    }

    /// Returns the delay between the creation and the start of `task`, which follows `previous` in the slot. There is
    /// none after an update, a move or a scale-down.
    fn restart_delay(&self, previous: &Task, task: &Task) -> Duration {
        let Self { tables, service, .. } = *self;
        let was_replaced_by_update = !exited_on_its_own(previous) && !is_current(tables, service, previous);
        let has_other_spec = !same_spec(&previous.spec, &task.spec) || was_replaced_by_update;
        let was_updated = has_other_spec && is_current(tables, service, task);
        let was_moved = tables.move_holding(task).is_some() && !exited_on_its_own(previous);
        let was_scaled_away = previous.desired == TaskState::Remove;
        if was_updated || was_moved || was_scaled_away || self.restarts_immediately(previous) {
            Duration::ZERO
        } else {
            previous.spec.restart.delay.unwrap_or_else(|| backoff::delay(task))
        }
    }

    /// Returns whether the replacement of `ended` starts without delay, because its node was evacuated, it stopped with
    /// the owner of its namespaces, or its restart delay is zero.
    fn restarts_immediately(&self, ended: &Task) -> bool {
        is_on_evacuated_node(self.tables, ended)
            || stopped_with_owner(ended)
            || ended.spec.restart.delay == Some(Duration::ZERO)
    }

    /// Returns the desired state that makes a task of this service start.
    fn started_state(&self) -> TaskState {
        if self.service.spec.mode.is_job() {
            TaskState::Complete
        } else {
            TaskState::Running
        }
    }
}
