//! Deletes tasks from the store: removed tasks once they have stopped, and a slot's oldest tasks beyond the history
//! limit.

use std::sync::Arc;

use shoal_proto::model::{Service, ServiceId, StackRevision, Task, TaskId, TaskState, WaitForVolumes};

use super::compose::holder_of_files;
use super::update;
use crate::limits::WATCHED_HISTORY;
use crate::plan::{Plan, Step, backoff};
use crate::predicates::{is_awaited, is_live};
use crate::store::{SlotKey, Tables};
use crate::volumes::records::last_started;
use crate::volumes::upgrade::may_have_written;
use crate::volumes::waiting::wait_policy;

/// Plans the cleanup of one slot.
#[must_use]
pub fn decide(tables: &Tables, slot: SlotKey) -> Plan {
    let (service_id, _) = slot;
    let tasks = tables.slot_tasks(slot);
    let service = tables.service(service_id).map(AsRef::as_ref);
    let cleanup = SlotCleanup {
        tables,
        slot,
        service,
        data_holder: data_holder(tables, &tasks),
        file_holder: service
            .and_then(|service| holder_of_files(service, &tasks))
            .map(|task| task.id),
        tasks,
    };
    let mut plan = Plan::default();
    cleanup.finish_tasks(&mut plan);
    cleanup.trim_history(&mut plan);
    plan
}

/// Returns the last task that may have written the slot's data, if the swarm has no volume records yet. The first
/// records are built from this task, so it must be kept, even while the slot is scaled away.
fn data_holder(tables: &Tables, tasks: &[&Arc<Task>]) -> Option<TaskId> {
    if tables.has_volume_records() {
        return None;
    }
    let last_writer = tasks
        .iter()
        .rfind(|task| task.status.state >= TaskState::Starting && may_have_written(task))?;
    Some(last_writer.id)
}

/// The facts about one slot that decide which of its tasks can be deleted.
struct SlotCleanup<'a> {
    tables: &'a Tables,
    slot: SlotKey,
    /// `None` if the service has been removed.
    service: Option<&'a Service>,
    /// The slot's tasks, oldest first.
    tasks: Vec<&'a Arc<Task>>,
    /// The task that shows where the slot's data is, if no volume record does.
    data_holder: Option<TaskId>,
    /// The task for which a node keeps the files of a Compose container.
    file_holder: Option<TaskId>,
}

impl SlotCleanup<'_> {
    /// Ends the tasks that have no worker to report their end, and deletes the removed tasks that have stopped.
    fn finish_tasks(&self, plan: &mut Plan) {
        for task in &self.tasks {
            let state = task.status.state;
            let is_unassigned = state < TaskState::Assigned;
            // A task that never reached a node has no worker to report its shutdown.
            if task.desired >= TaskState::Shutdown && is_unassigned {
                plan.push(Step::SetObserved {
                    task: task.id,
                    state: TaskState::Shutdown,
                    message: "shutdown before placement",
                });
            }
            let node_is_gone = task.node.is_some_and(|node| self.tables.node(node).is_none());
            if node_is_gone && !is_unassigned && !state.is_terminal() {
                plan.push(Step::SetObserved {
                    task: task.id,
                    state: TaskState::Orphaned,
                    message: "its node was removed",
                });
            }
            let is_over = state.is_terminal() && !self.pins_slot(task);
            let can_delete = is_over || is_unassigned || node_is_gone;
            if task.desired == TaskState::Remove && can_delete {
                plan.push(Step::DeleteTask { task: task.id });
            }
        }
    }

    /// Returns whether the slot needs the task to find its data or its container's files again.
    fn pins_slot(&self, task: &Task) -> bool {
        let waits_for_data = |service| wait_policy(self.tables, service, &task.spec) != WaitForVolumes::No;
        let holds_data = Some(task.id) == self.data_holder && self.service.is_some_and(waits_for_data);
        holds_data || Some(task.id) == self.file_holder
    }

    /// Deletes the oldest tasks beyond the history limit.
    fn trim_history(&self, plan: &mut Plan) {
        let Some(service) = self.service else { return };
        let Some(mut limit) = self.history_limit(service) else {
            return;
        };
        // A release (a stack deployment) that monitors the service finds failed tasks in the history.
        let release = self.tables.watching_release(&service.spec).map(AsRef::as_ref);
        if release.is_some() {
            limit = limit.max(WATCHED_HISTORY);
        }
        // For a job, only the attempts of the latest run count. Earlier runs are removed as a whole.
        let run = self.tasks.last().and_then(|task| task.job_iteration);
        let history: Vec<_> = self
            .tasks
            .iter()
            .filter(|task| task.desired != TaskState::Remove && task.job_iteration == run)
            .collect();
        let excess = history.len().saturating_sub(limit);
        // Always keep the newest task, because it shows that the slot was filled.
        let older = &history[..history.len().saturating_sub(1)];
        let needed = self.needed_tasks(service, release);
        let deletable = older
            .iter()
            .filter(|task| is_history(task) && Some(task.id) != self.data_holder);
        for task in deletable.take(excess) {
            if !needed.contains(&task.id) {
                plan.push(Step::DeleteTask { task: task.id });
            }
        }
    }

    /// Returns how many tasks the slot keeps, or `None` if it keeps all.
    fn history_limit(&self, service: &Service) -> Option<usize> {
        let (_, slot) = self.slot;
        let (spec, _) = service.slot_spec(slot.number());
        let attempts = spec.task.restart.max_attempts;
        // The restart policy counts attempts in the history, so keep the first task and every allowed restart.
        if attempts > 0 {
            return Some(usize::try_from(attempts.saturating_add(1)).unwrap_or(usize::MAX));
        }
        // A negative limit means unlimited history. It fails the conversion, which gives `None`.
        usize::try_from(self.tables.cluster()?.spec.task_history_retention_limit).ok()
    }

    /// Returns the tasks that stay beyond the history limit, because other decisions read them.
    fn needed_tasks(&self, service: &Service, release: Option<&StackRevision>) -> Vec<TaskId> {
        let mut needed = update::tasks_to_retain(service, &self.tasks);
        needed.extend(self.file_holder);
        if let Some(release) = release {
            // The last task from before the release shows whether the release has broken the slot.
            needed.extend(self.newest(|task| task.meta.created_at < release.meta.created_at));
            // The last stable task tells a revert that the new image has written data.
            needed.extend(self.newest(backoff::was_stable));
        }
        if release.is_some() || service.skips_tasks() {
            // The last completed task tells a revert that the command must not run again.
            needed.extend(self.newest(|task| task.status.state == TaskState::Complete));
        }
        // The last started task ties the slot to its host paths on a node in maintenance.
        if let Some(task) = last_started(self.tables, self.slot)
            && let Some(node) = task.node.and_then(|id| self.tables.node(id))
            && is_awaited(node)
        {
            needed.push(task.id);
        }
        needed
    }

    fn newest(&self, is_match: impl Fn(&Task) -> bool) -> Option<TaskId> {
        self.tasks.iter().rfind(|task| is_match(task)).map(|task| task.id)
    }
}

/// Plans the removal of all tasks of a removed service.
#[must_use]
pub fn decide_removed(tables: &Tables, service: ServiceId, steps_max: usize) -> Plan {
    let steps = tables.service_tasks(service).filter_map(|task| {
        if task.desired < TaskState::Remove {
            Some(Step::SetDesired {
                task: task.id,
                state: TaskState::Remove,
            })
        } else if task.status.state.is_terminal() {
            Some(Step::DeleteTask { task: task.id })
        } else {
            None
        }
    });
    Plan {
        steps: steps.take(steps_max).collect(),
        wake: None,
    }
}

/// Returns whether the task is only history. Completed job tasks are not, because they count toward the job's total.
fn is_history(task: &Task) -> bool {
    let is_completion = task.job_iteration.is_some() && task.status.state == TaskState::Complete;
    let cannot_run = task.status.state.is_terminal() || task.status.state < TaskState::Assigned;
    !is_live(task) && !is_completion && cannot_run
}
