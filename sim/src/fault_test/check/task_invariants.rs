//! Task lifecycle invariants: what restarts, updates, jobs and placement guarantee.
//!
//! They are checked once all changes of a log entry have been applied. Other changes in the same entry may have come
//! before or after a decision, so the tasks of a node that the entry changed are not checked.
//!
//! A *slot* is one replica of a service, which a series of tasks fills. Task states are ordered by lifecycle. A task is
//! *live* while its desired state is at most `Complete`, which means that it has not been told to stop.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_manager_core::Difference;
use shoal_manager_core::limits::{STOP_GRACE, STOP_WAIT_MARGIN};
use shoal_manager_core::reconcile::constraint_enforcer::EVICTED;
use shoal_manager_core::store::{Slot, SlotKey, is_active, occupies};
use shoal_proto::model::{
    Availability, Node, NodeId, NodeState, REBALANCE, ResourceReservations, Service, ServiceId, ServiceMode, Task,
    TaskId, TaskState, Timestamp, UpdateConfig, UpdateOrder, UpdateState,
};

use super::Violation;
use super::allocations::CommittedState;
use super::constraints::satisfies_all;
use crate::limits::RECENTLY_UNREACHABLE;

/// All tasks by slot, and what the current entry did to them.
#[derive(Debug, Default)]
pub(super) struct TaskInvariants {
    /// Oldest first.
    slots: BTreeMap<SlotKey, BTreeSet<(Timestamp, TaskId)>>,
    transitions: Vec<(TaskId, Transition)>,
    /// The nodes that the entry changed.
    changed_nodes: BTreeSet<NodeId>,
    /// The slots from which the entry deletes a task. That task may have exited just before.
    pub(super) trimmed: BTreeSet<SlotKey>,
    /// The nodes on which a service's tasks have failed, which the scheduler then avoids.
    failed: BTreeSet<(ServiceId, NodeId)>,
    /// Tasks that were unschedulable before this entry changed them.
    were_unschedulable: BTreeSet<TaskId>,
}

/// What a log entry did to a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Transition {
    /// Created, and possibly changed further.
    Created,
    /// Its desired state became running.
    Starts,
    /// Its desired state changed from running to shutdown.
    Stops,
    /// It was assigned to a node.
    Placed,
}

impl TaskInvariants {
    /// Records that the current entry changed a node.
    pub(super) fn node(&mut self, id: Option<NodeId>) {
        self.changed_nodes.extend(id);
    }

    /// Records that the current entry created, changed or deleted a task.
    pub(super) fn task(&mut self, difference: &Difference<Task>) {
        let before = difference.before.as_deref();
        let after = difference.after.as_deref();
        let Some(task) = after.or(before) else { return };
        let slot = self.slots.entry((task.service, Slot::of(task))).or_default();
        if after.is_some() {
            slot.insert((task.meta.created_at, task.id));
        } else {
            slot.remove(&(task.meta.created_at, task.id));
            self.trimmed.insert((task.service, Slot::of(task)));
        }
        if before.is_some_and(is_unschedulable) {
            self.were_unschedulable.insert(task.id);
        }
        let Some(after) = after else { return };
        let is_started = |task: &Task| (TaskState::Running..=TaskState::Complete).contains(&task.desired);
        let was_started = before.is_some_and(is_started);
        let was_placed = before.is_some_and(|task| task.status.state >= TaskState::Assigned);
        if before.is_none() {
            self.transitions.push((after.id, Transition::Created));
        }
        if is_started(after) && !was_started {
            self.transitions.push((after.id, Transition::Starts));
        }
        if after.desired == TaskState::Shutdown && was_started {
            self.transitions.push((after.id, Transition::Stops));
        }
        if occupies(after) && !was_placed {
            self.transitions.push((after.id, Transition::Placed));
        }
        if matches!(after.status.state, TaskState::Failed | TaskState::Rejected) {
            self.failed.extend(after.node.map(|node| (after.service, node)));
        }
    }

    /// Checks the entry once all of its changes have been applied.
    pub(super) fn finish_entry(&mut self, committed: &CommittedState) -> Result<(), Violation> {
        let outcome = self.check_transitions(committed);
        self.transitions.clear();
        self.changed_nodes.clear();
        self.trimmed.clear();
        self.were_unschedulable.clear();
        outcome
    }

    fn check_transitions(&self, committed: &CommittedState) -> Result<(), Violation> {
        for (id, transition) in &self.transitions {
            let (Some(task), Some(service)) = (committed.tasks.get(id), committed.service_of(*id)) else {
                continue;
            };
            let check = TransitionCheck {
                invariants: self,
                committed,
                service,
                task,
            };
            let finding = match transition {
                Transition::Created => check.check_creation(),
                Transition::Starts => check.check_start(),
                Transition::Stops => check.check_stop(),
                Transition::Placed => check.check_placement(),
            };
            if let Some((invariant, found)) = finding {
                return Err(Violation {
                    invariant,
                    found: format!("task {id} of {}: {found}", task.service_name),
                });
            }
        }
        Ok(())
    }
}

/// One task transition and its context.
struct TransitionCheck<'a> {
    invariants: &'a TaskInvariants,
    committed: &'a CommittedState,
    service: &'a Service,
    task: &'a Arc<Task>,
}

/// A violated invariant and what was found instead, if any.
type Finding = Option<(&'static str, String)>;

impl<'a> TransitionCheck<'a> {
    /// Returns the tasks of a slot, oldest first. For a job, only those of the same run.
    fn tasks_in(&self, slot: Slot) -> impl DoubleEndedIterator<Item = &'a Arc<Task>> {
        let committed = self.committed;
        let run = self.task.job_iteration;
        let entries = self
            .invariants
            .slots
            .get(&(self.service.id, slot))
            .into_iter()
            .flatten();
        entries
            .filter_map(|(_, id)| committed.tasks.get(id))
            .filter(move |task| task.job_iteration == run)
    }

    /// Returns the tasks of each slot of the service.
    fn tasks_by_slot(&self) -> impl Iterator<Item = Vec<&'a Arc<Task>>> {
        let from = (self.service.id, FIRST_SLOT);
        let keys = self
            .invariants
            .slots
            .range(from..)
            .map(|(key, _)| *key)
            .take_while(|key| key.0 == self.service.id);
        keys.map(|(_, slot)| self.tasks_in(slot).collect())
    }

    /// Returns the earlier tasks in this task's slot, newest first.
    fn predecessors(&self) -> impl Iterator<Item = &'a Arc<Task>> {
        let id = self.task.id;
        let sort_key = (self.task.meta.created_at, id);
        let is_older = move |task: &&Arc<Task>| task.id != id && (task.meta.created_at, task.id) < sort_key;
        self.tasks_in(Slot::of(self.task)).rev().filter(is_older)
    }

    /// Returns whether the entry deletes a task of this slot, which may have exited just before.
    fn is_trimmed(&self, task: &Task) -> bool {
        self.invariants.trimmed.contains(&(task.service, Slot::of(task)))
    }

    fn has_transition(&self, task: &Task, transition: Transition) -> bool {
        self.invariants.transitions.contains(&(task.id, transition))
    }

    /// Returns whether the task was neither lost nor on a drained node throughout the entry.
    fn has_stable_node(&self, task: &Task) -> bool {
        task.node.is_none_or(|id| {
            let is_fit = |node: &Node| !self.committed.is_lost(task) && node.spec.availability != Availability::Drain;
            !self.invariants.changed_nodes.contains(&id)
                && self.committed.nodes.get(&id).is_some_and(|node| is_fit(node))
        })
    }

    /// Returns whether the constraint enforcer stopped the task and had a possible reason: its node violates its
    /// constraints, or it reserves resources, which the node may have lost.
    fn is_evicted_with_cause(&self, task: &Task) -> bool {
        let node = task.node.and_then(|id| self.committed.nodes.get(&id));
        let violates = node.is_some_and(|node| !satisfies_all(&task.spec.placement.constraints, node));
        let reserves = task.spec.resources.reservations != ResourceReservations::default() || !task.generic.is_empty();
        task.status.error == EVICTED && (violates || reserves)
    }

    /// Returns whether a slot of the service may briefly have two tasks.
    fn may_overlap(&self) -> bool {
        let spec = &self.service.spec;
        [&spec.update, &spec.rollback]
            .iter()
            .any(|config| config.order == UpdateOrder::StartFirst)
            || self.service.spec.labels.contains_key(REBALANCE)
            || self.predecessors().any(|task| self.committed.may_overlap(task))
    }

    /// Checks that a task starts only after its predecessors have stopped and the restart delay has passed.
    fn check_start(&self) -> Finding {
        if self.service.spec.is_at_most_one() {
            return None;
        }
        if let Some(other) = self.predecessors().find(|other| self.must_wait_for(other))
            && !self.may_overlap()
        {
            return Some((
                "a task starts only after its predecessors have stopped",
                format!("{} is still stopping", other.id),
            ));
        }
        self.check_restart_delay()
    }

    /// Returns whether a predecessor is stopping on a connected node, and the wait for it has not timed out.
    fn must_wait_for(&self, predecessor: &Task) -> bool {
        let is_stopping = predecessor.desired == TaskState::Shutdown
            && predecessor.status.state >= TaskState::Assigned
            && !predecessor.status.state.is_terminal()
            && self.has_stable_node(predecessor)
            && self.committed.node_state(predecessor) != Some(NodeState::Disconnected);
        if !is_stopping {
            return false;
        }
        let grace = predecessor.spec.container.stop_grace_period.unwrap_or_default();
        let deadline = self.task.meta.created_at + grace.max(STOP_GRACE) + STOP_WAIT_MARGIN;
        self.task.meta.updated_at < deadline
    }

    fn check_restart_delay(&self) -> Finding {
        let now = self.task.meta.updated_at;
        let last = self.predecessors().next()?;
        // Updates skip the delay. An update of ports or networks leaves the task spec unchanged.
        let is_updated = last.spec != self.task.spec
            || self.may_refill_exhausted_slots()
            || (last.spec_version != self.task.spec_version && active_update(self.service).is_some());
        if !exited_on_its_own(last) || is_updated {
            return None;
        }
        let delay = last.spec.restart.delay?;
        // If the previous task exited long ago, the delay has already passed.
        let is_early = now < self.task.meta.created_at + delay && now < last.status.timestamp + delay;
        // The replacement of a task that has just lost its node skips the delay, whatever was tried in between.
        let is_displaced = self
            .predecessors()
            .any(|task| self.has_transition(task, Transition::Stops) && !self.has_stable_node(task));
        (is_early && !is_displaced && self.has_stable_node(last)).then(|| {
            let passed = now.since(self.task.meta.created_at);
            (
                "an exited task is replaced only after the restart delay",
                format!("{passed:?} of {delay:?} after {}", last.id),
            )
        })
    }

    /// Checks the limits on creating tasks: restart attempts, and the concurrency of updates, migrations and jobs.
    fn check_creation(&self) -> Finding {
        self.check_duplicate()
            .or_else(|| self.check_restart_attempts())
            .or_else(|| self.check_job_concurrency())
            .or_else(|| self.check_parallelism())
    }

    /// Checks that no duplicate is created while an equivalent task is starting on a usable node.
    fn check_duplicate(&self) -> Finding {
        let is_starting = |task: &&Arc<Task>| {
            is_live(task)
                && task.status.state < TaskState::Running
                && task.spec_version == self.task.spec_version
                && self.has_stable_node(task)
        };
        let duplicate = self.predecessors().find(is_starting)?;
        Some((
            "a slot's next task is created only once",
            format!("{} is already starting", duplicate.id),
        ))
    }

    /// Returns whether a rollback may refill the slots of a global service that have used up their restart attempts.
    fn may_refill_exhausted_slots(&self) -> bool {
        let state = self.service.update_status.as_ref().map(|status| status.state);
        self.service.spec.mode.is_global()
            && matches!(state, Some(UpdateState::RollbackStarted | UpdateState::RollbackPaused))
    }

    fn check_restart_attempts(&self) -> Finding {
        let max_attempts = self.task.spec.restart.max_attempts;
        let predecessors: Vec<_> = self
            .predecessors()
            .filter(|task| task.desired != TaskState::Remove)
            .collect();
        let last = predecessors
            .first()
            .filter(|last| exited_on_its_own(last) && last.spec == self.task.spec)?;
        // The first task is not a restart.
        let attempts = predecessors.iter().filter(|task| task.spec == last.spec).count() as u64;
        let found = || format!("after {attempts} earlier tasks, with {max_attempts} restarts allowed");
        let exceeds_limit = max_attempts > 0
            && attempts > max_attempts
            && !self.may_refill_exhausted_slots()
            && self.has_stable_node(last);
        exceeds_limit.then(|| ("restarts stay within the attempt limit", found()))
    }

    fn check_job_concurrency(&self) -> Finding {
        let ServiceMode::ReplicatedJob { max_concurrent, .. } = self.service.spec.mode else {
            return None;
        };
        let is_open = |tasks: &Vec<&Arc<Task>>| {
            let is_done = tasks.iter().any(|task| task.status.state == TaskState::Complete);
            !is_done
                && tasks
                    .iter()
                    .any(|candidate| is_live(candidate) && !candidate.status.state.is_terminal())
        };
        let open = self.tasks_by_slot().filter(is_open).count() as u64;
        (open > max_concurrent).then(|| {
            (
                "a job stays within its concurrency limit",
                format!("{open} of {max_concurrent}"),
            )
        })
    }

    /// Returns whether a slot's tasks show a migration to another node: several are live with the same spec, none is
    /// lost, and the newest does not run yet.
    fn is_migrating(&self, tasks: &[&Arc<Task>]) -> bool {
        let live: Vec<_> = tasks
            .iter()
            .filter(|task| is_live(task) && !task.status.state.is_terminal())
            .collect();
        let have_same_spec = live.iter().all(|task| task.spec == self.task.spec);
        let any_is_lost = live.iter().any(|task| self.committed.is_lost(task));
        let newest_is_starting = live
            .last()
            .is_some_and(|newest| newest.status.state < TaskState::Running);
        live.len() > 1 && have_same_spec && !any_is_lost && newest_is_starting
    }

    /// Checks that neither migrations nor an update work on more slots at once than the update parallelism allows.
    fn check_parallelism(&self) -> Finding {
        let spec = &self.service.spec;
        let slot_tasks: Vec<_> = self.tasks_in(Slot::of(self.task)).collect();
        // An update of ports or networks leaves the task spec unchanged, so it would look like a migration.
        if active_update(self.service).is_none() && spec.update.parallelism > 0 && self.is_migrating(&slot_tasks) {
            let migrations = self.tasks_by_slot().filter(|tasks| self.is_migrating(tasks)).count() as u64;
            let found = format!("{migrations} of {}", spec.update.parallelism);
            return (migrations > spec.update.parallelism)
                .then_some(("migrations stay within the update parallelism", found));
        }
        self.check_update_parallelism()
    }

    fn check_update_parallelism(&self) -> Finding {
        let spec = &self.service.spec;
        let (config, update_start) = active_update(self.service)?;
        // The replacement of a new task that exited or lost its node is a restart, even though the old task keeps
        // running until one of them runs.
        let is_restart = self
            .predecessors()
            .next()
            .is_some_and(|last| exited_on_its_own(last) || !self.has_stable_node(last));
        let is_update_step = !is_restart
            && self
                .predecessors()
                .any(|earlier| self.is_replaced_by_update(earlier, self.task));
        if !is_update_step || self.is_trimmed(self.task) || config.parallelism == 0 || spec.mode.is_job() {
            return None;
        }
        let in_progress: Vec<_> = self
            .tasks_by_slot()
            .filter(|tasks| self.is_updating_slot(tasks, update_start, config.delay))
            .collect();
        let slots = in_progress.len() as u64;
        if slots <= config.parallelism + self.extra_parallelism(config, update_start) {
            return None;
        }
        let tasks: Vec<_> = in_progress.into_iter().flatten().map(describe).collect();
        let found = format!(
            "{slots} of {} since {update_start:?}: {}",
            config.parallelism,
            tasks.join(", ")
        );
        Some(("an update stays within its parallelism", found))
    }

    /// How many slots an update may work on beyond its parallelism: one for each slot whose new task is unschedulable, up
    /// to the number of slots that had no node before the update. This applies only while an old task runs with the same
    /// placement and resources as the new spec, because only then does stopping it make room for a new task.
    fn extra_parallelism(&self, config: &UpdateConfig, update_start: Timestamp) -> u64 {
        let new = &self.service.spec.task;
        let makes_room = |old: &Arc<Task>| {
            old.status.state == TaskState::Running
                && (is_live(old) || self.has_transition(old, Transition::Stops))
                && *old.spec != *new
                && (&old.spec.placement, &old.spec.resources) == (&new.placement, &new.resources)
        };
        if !self.tasks_by_slot().flatten().any(makes_room) {
            return 0;
        }
        let blocked_slots = self
            .tasks_by_slot()
            .filter(|tasks| tasks.iter().any(|task| self.waits_for_room(task)))
            .filter(|tasks| self.is_updating_slot(tasks, update_start, config.delay))
            .count();
        let slots_without_node = self
            .tasks_by_slot()
            .filter(|tasks| self.had_no_node(tasks, update_start))
            .count();
        blocked_slots.min(slots_without_node) as u64
    }

    /// Returns whether a live task with the current spec is unschedulable, or was until this entry.
    fn waits_for_room(&self, task: &Task) -> bool {
        let has_no_room = is_unschedulable(task) || self.invariants.were_unschedulable.contains(&task.id);
        has_no_room && is_live(task) && *task.spec == self.service.spec.task
    }

    /// Returns whether the slot with these tasks had no node before the update that began at `update_start`.
    fn had_no_node(&self, tasks: &[&Arc<Task>], update_start: Timestamp) -> bool {
        let is_scaled_away = tasks.iter().all(|task| task.desired == TaskState::Remove);
        let last_old_task = tasks.iter().rfind(|task| !self.is_from_update(task, update_start));
        !is_scaled_away && last_old_task.is_some_and(|task| task.node.is_none())
    }

    fn is_from_update(&self, task: &Task, update_start: Timestamp) -> bool {
        task.meta.created_at >= update_start && task.spec_version == self.service.spec_version
    }

    /// Returns whether an update replaced the task. Replacing one that exited, was evicted or lost its node is a
    /// restart, and one that was not running costs no availability.
    fn is_replaced_by_update(&self, task: &Task, next: &Task) -> bool {
        let was_live = is_live(task) || self.has_transition(task, Transition::Stops);
        let ran = task.status.state == TaskState::Running && !self.is_evicted_with_cause(task);
        ran && task.spec != next.spec && was_live && self.has_stable_node(task)
    }

    /// Returns whether the update that began at `update_start` is still working on the slot with these tasks. It does so
    /// until `delay` after the slot's first new task has run.
    fn is_updating_slot(&self, tasks: &[&Arc<Task>], update_start: Timestamp, delay: std::time::Duration) -> bool {
        let created = tasks.iter().filter(|task| self.is_from_update(task, update_start));
        let Some(newest) = tasks.last() else {
            return false;
        };
        if created.clone().next().is_none() {
            return false;
        }
        if self.is_trimmed(newest) {
            return false;
        }
        if !tasks.iter().any(|task| is_live(task)) && !exited_on_its_own(newest) {
            return false;
        }
        // A rollback may find that a task with the previous spec is still running.
        let is_current = |task: &Arc<Task>| is_live(task) && *task.spec == self.service.spec.task;
        let is_served = tasks
            .iter()
            .any(|task| is_current(task) && task.status.state == TaskState::Running);
        match created.filter_map(|task| first_ran_at(task)).min() {
            Some(at) => self.task.meta.created_at < at + delay,
            None if is_served => false,
            None => {
                let is_restart = self.has_transition(newest, Transition::Created)
                    && !tasks.iter().any(|task| self.is_replaced_by_update(task, newest));
                is_live(newest) && newest.spec_version == self.service.spec_version && !is_restart
            }
        }
    }

    /// Checks that in a start-first update, an old task keeps running until a new one runs.
    fn check_stop(&self) -> Finding {
        let (config, _) = active_update(self.service)?;
        let update_status = self.service.update_status.as_ref()?;
        let is_replaced = self.task.status.state == TaskState::Running
            && !self.is_evicted_with_cause(self.task)
            && self.task.spec.container.image != self.service.spec.task.container.image
            && self.has_stable_node(self.task);
        let starts_first = config.order == UpdateOrder::StartFirst && update_status.stopped_first.is_empty();
        if !is_replaced || !starts_first || self.service.spec.is_at_most_one() || self.service.spec.mode.is_job() {
            return None;
        }
        let live: Vec<_> = self
            .tasks_in(Slot::of(self.task))
            .filter(|task| is_live(task))
            .collect();
        let is_served = live.iter().any(|task| task.status.state == TaskState::Running);
        let found = || format!("{} others, and none runs", live.len());
        (!live.is_empty() && !is_served).then(|| ("an old task stops only once a new one runs", found()))
    }

    /// Checks that a task is placed on an eligible node, and on one with few tasks of its service.
    fn check_placement(&self) -> Finding {
        let id = self
            .task
            .node
            .filter(|id| !self.invariants.changed_nodes.contains(id))?;
        let node = self.committed.nodes.get(&id)?;
        let constraints = &self.task.spec.placement.constraints;
        let is_away = matches!(node.status.state, NodeState::Down | NodeState::Disconnected);
        if is_away || node.spec.availability != Availability::Active || !satisfies_all(constraints, node) {
            return Some((
                "a task is placed on an eligible node",
                node.description.hostname.clone(),
            ));
        }
        let max_replicas = self.task.spec.placement.max_replicas;
        let is_there = |task: &&Arc<Task>| is_active(task) && task.node == Some(id);
        let on_node = self.tasks_by_slot().flatten().filter(is_there).count() as u64;
        if max_replicas > 0 && on_node > max_replicas {
            let found = format!("{on_node} of {max_replicas} on {}", node.description.hostname);
            return Some(("a node stays within the per-node replica limit", found));
        }
        self.check_spread(id)
    }

    /// Checks that no eligible node has at least two tasks of the service fewer than the chosen node, `id`.
    fn check_spread(&self, id: NodeId) -> Finding {
        let constraints = &self.task.spec.placement.constraints;
        let spec = &self.service.spec;
        let has_host_ports = !self.task.host_ports.is_empty();
        // The spread is checked only if no limit, scarce resource, node change or failure can have overridden it.
        let is_unrestricted = matches!(spec.mode, ServiceMode::Replicated { .. })
            && !has_host_ports
            && spec.task.resources.generic.is_empty()
            && self.task.spec.placement.max_replicas == 0;
        if !is_unrestricted
            || !self.invariants.changed_nodes.is_empty()
            || self.invariants.failed.contains(&(self.service.id, id))
        {
            return None;
        }
        let mut tasks_per_node: BTreeMap<NodeId, u64> = BTreeMap::new();
        let active = self.tasks_by_slot().flatten().filter(|task| is_active(task));
        for node in active.filter_map(|task| task.node) {
            *tasks_per_node.entry(node).or_default() += 1;
        }
        let count = |id: &NodeId| tasks_per_node.get(id).copied().unwrap_or(0);
        let now = self.task.meta.updated_at;
        let emptier = self.committed.nodes.values().find(|other| {
            other.spec.availability == Availability::Active
                && other.status.state == NodeState::Ready
                && now.since(other.status.since) > RECENTLY_UNREACHABLE
                && satisfies_all(constraints, other)
                && !self.invariants.failed.contains(&(self.service.id, other.id))
                && count(&other.id) + 1 < count(&id)
        })?;
        let found = format!(
            "{} on its node, but {} on {}",
            count(&id),
            count(&emptier.id),
            emptier.description.hostname
        );
        Some(("tasks of a service are spread", found))
    }
}

/// Returns whether a task completed, failed or was rejected, rather than being shut down.
pub(super) fn exited_on_its_own(task: &Task) -> bool {
    matches!(
        task.status.state,
        TaskState::Complete | TaskState::Failed | TaskState::Rejected
    )
}

fn is_live(task: &Task) -> bool {
    task.desired <= TaskState::Complete
}

/// Whether the scheduler has tried to place the task and found no node.
fn is_unschedulable(task: &Task) -> bool {
    task.status.state == TaskState::Pending && !task.status.error.is_empty()
}

fn describe(task: &Arc<Task>) -> String {
    let status = &task.status;
    let created = task.meta.created_at;
    format!(
        "{}.{} {:?}/{:?} created {created:?} {:?}",
        task.slot, task.id, status.state, task.desired, status.timestamp
    )
}

/// Returns when a task first ran or exited on its own, or `None` if it has done neither.
pub(super) fn first_ran_at(task: &Task) -> Option<Timestamp> {
    task.status
        .running_since()
        .or_else(|| exited_on_its_own(task).then_some(task.status.timestamp))
}

/// Returns the configuration and start time of the service's update or rollback in progress, if any.
fn active_update(service: &Service) -> Option<(&UpdateConfig, Timestamp)> {
    let status = service.update_status.as_ref()?;
    match status.state {
        UpdateState::Updating => Some((&service.spec.update, status.started_at)),
        UpdateState::RollbackStarted => Some((&service.spec.rollback, status.started_at)),
        _ => None,
    }
}

/// Sorts before every real slot.
const FIRST_SLOT: Slot = Slot::Number(0);
