//! Migrates running tasks start-first: a replacement starts on another node, and the original stops once the
//! replacement is running.
//!
//! This is how tasks leave a drained node, a node in maintenance, or a node that `scheduler::rebalance` has found a better
//! alternative to. A service migrates as many slots at once as its update parallelism allows. If the replacement cannot be
//! scheduled, the original keeps running, because stopping it before its host stops would gain nothing. The replacement's
//! status gives the reason, and the node's status lists the remaining tasks.
//!
//! Tasks on an unreachable node are replaced the same way, but all at once: see `unreachable`.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{
    Availability, Node, NodeStatus, Service, ServiceId, ServiceMode, Task, TaskState, Timestamp, UpdateState,
};
use shoal_syntax::reason::READY_TO_REBOOT;

use super::restart_policy::is_finished;
use super::scheduler::is_pinned_by_data;
use super::unreachable::{is_presumed_running, replacement_due, unreachable_since};
use crate::limits::DRAIN_BLOCKED_NAMES;
use crate::plan::{Plan, Step, backoff};
use crate::predicates::{
    exited_on_its_own, initial_desired_state, is_current, is_in_maintenance, is_live, is_lost, may_start_first,
    update_state,
};
use crate::store::mounts::writes_local_data;
use crate::store::{Slot, Tables, occupies};
use crate::volumes::records;

/// Plans the migrations of one service, slot by slot.
pub(super) struct Migrations<'a> {
    tables: &'a Tables,
    service: &'a Service,
    now: Timestamp,
    /// The number of migrations whose replacement does not run yet.
    in_progress: u64,
    /// The slots whose migration should start.
    waiting: Vec<Slot>,
}

impl<'a> Migrations<'a> {
    pub(super) fn new(tables: &'a Tables, service: &'a Service, now: Timestamp) -> Self {
        Self {
            tables,
            service,
            now,
            in_progress: 0,
            waiting: Vec::new(),
        }
    }

    /// Reconciles one slot, given its tasks oldest first. Completes a migration whose replacement is running, cancels
    /// one that is no longer needed, and queues one that should start.
    pub(super) fn reconcile_slot(&mut self, slot: Slot, tasks: &[&Arc<Task>], plan: &mut Plan) {
        let Self { tables, service, .. } = *self;
        let mut live = tasks.iter().rev().filter(|task| is_live(task));
        let Some(newest) = live.next() else { return };
        // During a migration, `newest` is the replacement, and `earlier` has the original.
        let mut earlier = live.peekable();
        if earlier.peek().is_none() {
            self.consider_migration(slot, tasks, newest, plan);
            return;
        }
        if service.spec.mode.is_job() || !is_current(tables, service, newest) {
            return;
        }
        for task in earlier {
            if newest.node == task.node && newest.shares_container_with(task) {
                // Its node starts the newest task only after this one has stopped.
                plan.push(Step::SetDesired {
                    task: task.id,
                    state: TaskState::Shutdown,
                });
                continue;
            }
            let is_leaving = should_migrate(tables, service, task);
            let unreachable = is_replaceable_unreachable(tables, service, task);
            let can_stay = !is_leaving && !unreachable;
            if can_stay && !is_current(tables, service, task) && !is_paused(service) {
                // The updater handles this task.
                continue;
            }
            if newest.status.state == TaskState::Running {
                plan.push(Step::SetDesired {
                    task: task.id,
                    state: TaskState::Shutdown,
                });
            } else if is_leaving || (can_stay && is_progressing(newest)) {
                // The replacement of a task that is only unreachable does not count against the parallelism.
                self.in_progress += 1;
            } else if can_stay {
                // The original need not leave any more, and its replacement is stuck, so cancel the migration.
                plan.push(Step::SetDesired {
                    task: newest.id,
                    state: TaskState::Shutdown,
                });
            }
        }
    }

    /// Handles a slot whose only live task is `task`. Queues a migration if the task must leave its node, or replaces
    /// it if its node is unreachable.
    fn consider_migration(&mut self, slot: Slot, tasks: &[&Arc<Task>], task: &Task, plan: &mut Plan) {
        let Self { tables, service, .. } = *self;
        let failed_replacement = tasks
            .last()
            .filter(|last| last.id != task.id && exited_on_its_own(last));
        if should_migrate(tables, service, task) {
            // A failed migration is retried according to the restart policy.
            let retry_at = failed_replacement
                .filter(|last| is_current(tables, service, last))
                .map(|last| backoff::retry_at(last));
            match retry_at {
                // The policy allows no further attempt.
                Some(_) if is_finished(service, tasks) => {}
                Some(due) if self.now < due => plan.wake_at(due),
                _ => self.waiting.push(slot),
            }
        } else if is_replaceable_unreachable(tables, service, task) {
            // Only the first replacement is created here. If it fails, the restart policy decides about the next.
            let is_first_attempt =
                failed_replacement.is_none_or(|last| last.meta.created_at < unreachable_since(tables, task));
            if is_first_attempt {
                self.replace_unreachable(slot, task, plan);
            }
        }
    }

    fn replace_unreachable(&self, slot: Slot, task: &Task, plan: &mut Plan) {
        let due = replacement_due(self.tables, self.service, task);
        if self.now < due {
            plan.wake_at(due);
        } else {
            plan.push(Step::Create {
                service: self.service.id,
                slot,
                run: None,
                desired: TaskState::Running,
            });
        }
    }

    /// Starts as many queued migrations as the update parallelism allows.
    pub(super) fn start_queued(self, plan: &mut Plan) {
        let limit = match self.service.spec.update.parallelism {
            // A parallelism of 0 means no limit.
            0 => usize::MAX,
            limit => usize::try_from(limit.saturating_sub(self.in_progress)).unwrap_or(usize::MAX),
        };
        let desired = initial_desired_state(self.service, TaskState::Running);
        for slot in self.waiting.into_iter().take(limit) {
            plan.push(Step::Create {
                service: self.service.id,
                slot,
                run: None,
                desired,
            });
        }
    }
}

/// Returns whether the task must leave its node, and keeps running until its replacement runs.
///
/// On a drained node, that holds for a running task that may overlap with its replacement, and for a task whose
/// replacement waits for the data on that node. All other tasks are stopped at once.
///
/// On a node in maintenance, it holds for a running task that may overlap and has no local data. All other tasks stay
/// until the host shuts down.
pub(super) fn should_migrate(tables: &Tables, service: &Service, task: &Task) -> bool {
    let Some(node) = task.node.and_then(|node| tables.node(node)) else {
        return false;
    };
    let is_running = task.status.state == TaskState::Running;
    let leaves = if node.spec.availability == Availability::Drain {
        let moves_start_first = is_running && may_start_first(service, &task.spec);
        moves_start_first || is_pinned_by_data(tables, service, task)
    } else {
        is_running && is_in_maintenance(node) && leaves_before_reboot(tables, service, task)
    };
    leaves
        && is_live(task)
        && !is_lost(tables, task)
        && matches!(service.spec.mode, ServiceMode::Replicated { .. })
        && tables.move_holding(task).is_none()
}

/// Returns whether the task can start elsewhere first, and leaves no data behind.
fn leaves_before_reboot(tables: &Tables, service: &Service, task: &Task) -> bool {
    may_start_first(service, &task.spec) && !has_local_data(tables, service, task)
}

/// Returns whether the task waits for its node during a reboot, because it has data there.
pub(crate) fn has_local_data(tables: &Tables, service: &Service, task: &Task) -> bool {
    let reads_data_here = records::node_of_read_data(tables, task).is_some_and(|node| task.node == Some(node));
    service.spec.has_home()
        || writes_local_data(&task.spec)
        || reads_data_here
        || !records::needed_by(tables, task).is_empty()
}

/// Keeps the tasks that a reboot must wait for: those that are stopping, and those that another node can take.
fn retain_leaving(tables: &Tables, tasks: &mut Vec<&Arc<Task>>) {
    let has_no_room = |task: &Task| {
        let slot_tasks = tables.slot_tasks((task.service, Slot::of(task)));
        slot_tasks.last().is_some_and(|next| is_unplaceable(next))
    };
    // If one replacement cannot be placed, the service's other slots are queued behind it, so none of them will leave.
    let stuck: BTreeSet<ServiceId> = tasks
        .iter()
        .filter(|task| has_no_room(task))
        .map(|task| task.service)
        .collect();
    tasks.retain(|task| {
        let leaves = tables
            .service(task.service)
            .is_some_and(|service| leaves_before_reboot(tables, service, task));
        let can_migrate = leaves && !stuck.contains(&task.service);
        !is_live(task) || can_migrate
    });
}

fn is_unplaceable(task: &Task) -> bool {
    is_live(task) && task.status.state < TaskState::Assigned && !task.status.error.is_empty()
}

/// Returns whether the task's node is unreachable and a replacement may run alongside it.
fn is_replaceable_unreachable(tables: &Tables, service: &Service, task: &Task) -> bool {
    matches!(service.spec.mode, ServiceMode::Replicated { .. }) && is_presumed_running(tables, service, task)
}

/// Returns whether an update or rollback is paused until the user acts.
pub(crate) fn is_paused(service: &Service) -> bool {
    matches!(
        update_state(service),
        Some(UpdateState::Paused | UpdateState::RollbackPaused)
    )
}

/// Describes the progress of a drain or of the preparation for a reboot, or returns `None` if there is neither.
/// `is_handing_over` says that the node has yet to pass a floating address to another node.
pub(super) fn drain_status(tables: &Tables, node: &Node, is_handing_over: bool) -> Option<String> {
    if node.spec.availability != Availability::Drain && !is_in_maintenance(node) {
        return None;
    }
    let mut remaining: Vec<&Arc<Task>> = tables.node_tasks(node.id).filter(|task| occupies(task)).collect();
    let mut finished_message = NodeStatus::DRAINED;
    if is_in_maintenance(node) {
        retain_leaving(tables, &mut remaining);
        finished_message = READY_TO_REBOOT;
    }
    let progress = match remaining.len() {
        0 if is_handing_over => "draining: handing over a floating address".to_owned(),
        0 => return Some(finished_message.to_owned()),
        1 => "draining: 1 task left".to_owned(),
        count => format!("draining: {count} tasks left"),
    };
    let stuck: Vec<(&Task, String)> = remaining
        .iter()
        .filter_map(|task| Some((task.as_ref(), migration_blocker(tables, task)?)))
        .collect();
    let Some((_, reason)) = stuck.first() else {
        return Some(progress);
    };
    let named = stuck
        .iter()
        .take(DRAIN_BLOCKED_NAMES)
        .map(|(task, _)| format!("{}.{}", task.service_name, task.slot));
    let names = named.collect::<Vec<_>>().join(", ");
    let unnamed_count = stuck.len().saturating_sub(DRAIN_BLOCKED_NAMES);
    let more = if unnamed_count > 0 {
        format!(" and {unnamed_count} more")
    } else {
        String::new()
    };
    Some(format!(
        "{progress}; no other node can run {names}{more}, left running until this node stops: {reason}"
    ))
}

/// Explains why a migrating task has no replacement. Returns `None` if it has or will have one.
fn migration_blocker(tables: &Tables, task: &Task) -> Option<String> {
    if let Some(failed) = tables.move_holding(task).filter(|object| object.phase.is_outcome()) {
        return Some(format!("moving its volumes failed: {}", failed.error));
    }
    let tasks = tables.slot_tasks((task.service, Slot::of(task)));
    let next = tasks.last().filter(|next| next.id != task.id && is_live(task))?;
    if is_unplaceable(next) {
        return Some(next.status.error.clone());
    }
    // A task whose desired state is `Ready` is waiting out the restart delay, so also look at the attempt before it.
    let attempt_count = if next.desired == TaskState::Ready { 2 } else { 1 };
    let recent_attempts = tasks.iter().rev().take(attempt_count);
    let failed = recent_attempts
        .take_while(|tried| tried.id != task.id)
        .find(|tried| exited_on_its_own(tried))?;
    let why = if failed.status.error.is_empty() {
        "it exited"
    } else {
        &failed.status.error
    };
    Some(format!("replacement task {} failed: {why}", failed.id))
}

/// Returns whether the task is assigned, or is waiting to be scheduled without an error.
fn is_progressing(task: &Task) -> bool {
    let is_placed = task.status.state >= TaskState::Assigned && !task.status.state.is_terminal();
    let is_being_placed = task.status.state < TaskState::Assigned && task.status.error.is_empty();
    is_placed || is_being_placed
}
