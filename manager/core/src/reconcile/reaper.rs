//! Deletes tasks from the store: removed tasks once they have stopped, and a slot's oldest tasks beyond the history
//! limit.

use shoal_proto::model::{ServiceId, Task, TaskState, WaitForVolumes};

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
    let mut plan = Plan::default();
    let tasks = tables.slot_tasks(slot);
    let service = tables.service(slot.0);
    // Until the swarm has volume records, they are built from this task, even while the slot is scaled away.
    let data_holder = if tables.has_volume_records() {
        None
    } else {
        tasks
            .iter()
            .rfind(|task| task.status.state >= TaskState::Starting && may_have_written(task))
            .map(|task| task.id)
    };
    let waits = |task: &Task| service.is_some_and(|it| wait_policy(tables, it, &task.spec) != WaitForVolumes::No);
    let file_holder = service
        .and_then(|service| holder_of_files(service, &tasks))
        .map(|task| task.id);
    let pins_slot = |task: &Task| (Some(task.id) == data_holder && waits(task)) || Some(task.id) == file_holder;
    for task in &tasks {
        let state = task.status.state;
        // A task that never reached a node has no worker to report its shutdown.
        if task.desired >= TaskState::Shutdown && state < TaskState::Assigned {
            plan.push(Step::SetObserved {
                task: task.id,
                state: TaskState::Shutdown,
                message: "shutdown before placement",
            });
        }
        let node_is_gone = task.node.is_some_and(|node| tables.node(node).is_none());
        if node_is_gone && state >= TaskState::Assigned && !state.is_terminal() {
            plan.push(Step::SetObserved {
                task: task.id,
                state: TaskState::Orphaned,
                message: "its node was removed",
            });
        }
        let is_over = state.is_terminal() && !pins_slot(task);
        if task.desired == TaskState::Remove && (is_over || state < TaskState::Assigned || node_is_gone) {
            plan.push(Step::DeleteTask { task: task.id });
        }
    }
    let Some(service) = service else { return plan };
    let retention = tables
        .cluster()
        .map_or(-1, |cluster| cluster.spec.task_history_retention_limit);
    let attempts = service.slot_spec(slot.1.number()).0.task.restart.max_attempts;
    let limit = if attempts > 0 {
        usize::try_from(attempts.saturating_add(1)).unwrap_or(usize::MAX)
    } else if let Ok(limit) = usize::try_from(retention) {
        limit
    } else {
        return plan;
    };
    // A release must see a task that failed.
    let release = tables.watching_release(&service.spec);
    let limit = if release.is_some() {
        limit.max(WATCHED_HISTORY)
    } else {
        limit
    };
    // For a job, only the attempts of the latest run count. Earlier runs are removed as a whole.
    let run = tasks.last().and_then(|task| task.job_iteration);
    let kept: Vec<_> = tasks
        .iter()
        .filter(|task| task.desired != TaskState::Remove && task.job_iteration == run)
        .collect();
    let excess = kept.len().saturating_sub(limit);
    // Always keep the newest task, because it shows that the slot was filled.
    let older = &kept[..kept.len().saturating_sub(1)];
    let mut counted = update::tasks_to_retain(service, &tasks);
    counted.extend(file_holder);
    if let Some(release) = release {
        // It shows whether the release has broken the slot.
        counted.extend(
            tasks
                .iter()
                .rfind(|task| task.meta.created_at < release.meta.created_at)
                .map(|task| task.id),
        );
        // It shows a revert that the new image has written data.
        counted.extend(tasks.iter().rfind(|task| backoff::was_stable(task)).map(|task| task.id));
    }
    if release.is_some() || service.skips_tasks() {
        // It shows a revert that the command must not run again.
        counted.extend(
            tasks
                .iter()
                .rfind(|task| task.status.state == TaskState::Complete)
                .map(|task| task.id),
        );
    }
    // It ties the slot to its host paths on a node in maintenance.
    let has_awaited_node = |task: &Task| {
        task.node
            .and_then(|id| tables.node(id))
            .is_some_and(|node| is_awaited(node))
    };
    counted.extend(
        last_started(tables, slot)
            .filter(|task| has_awaited_node(task))
            .map(|task| task.id),
    );
    let oldest = older
        .iter()
        .filter(|task| is_history(task) && Some(task.id) != data_holder)
        .take(excess);
    for task in oldest.filter(|task| !counted.contains(&task.id)) {
        plan.push(Step::DeleteTask { task: task.id });
    }
    plan
}

/// Plans the removal of all tasks of a removed service.
#[must_use]
pub fn decide_removed(tables: &Tables, service: ServiceId, steps_max: usize) -> Plan {
    let steps = tables.service_tasks(service).filter_map(|task| {
        if task.desired < TaskState::Remove {
            return Some(Step::SetDesired {
                task: task.id,
                state: TaskState::Remove,
            });
        }
        task.status
            .state
            .is_terminal()
            .then_some(Step::DeleteTask { task: task.id })
    });
    Plan {
        steps: steps.take(steps_max).collect(),
        wake: None,
    }
}

/// Returns whether the task is only history. Completed job tasks are not, because they count toward the job's total.
fn is_history(task: &Task) -> bool {
    let is_completion = task.job_iteration.is_some() && task.status.state == TaskState::Complete;
    !is_live(task) && !is_completion && (task.status.state.is_terminal() || task.status.state < TaskState::Assigned)
}
