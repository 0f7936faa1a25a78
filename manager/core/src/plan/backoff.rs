//! Exponential restart backoff for services that set no restart delay. The delay grows each time a task exits too soon.
//!
//! The delay is derived only from stored task data, so every leader computes the same value.

use std::time::Duration;

use shoal_proto::model::{Service, Task, Timestamp, Version};

use crate::limits::{
    BACKOFF_RESET_AFTER, COMPOSE_BACKOFF_RESET_AFTER, COMPOSE_RESTART_BACKOFF, FULL_DISK_RESTART_DELAY, RESTART_BACKOFF,
};
use crate::predicates::exited_on_its_own;
use crate::store::{Slot, Tables};

/// Returns the number of consecutive early exits in this slot, for a task created now. A new spec resets the count.
pub(crate) fn failures(tables: &Tables, service: &Service, slot: Slot, job_iteration: Option<Version>) -> u32 {
    let tasks = tables.slot_tasks((service.id, slot));
    let Some(previous) = tasks.iter().rfind(|task| task.job_iteration == job_iteration) else {
        return 0;
    };
    let (slot_spec, _) = service.slot_spec(slot.number());
    let spec_changed = *previous.spec != slot_spec.task;
    if spec_changed || !exited_on_its_own(previous) || resets_backoff(previous) {
        return 0;
    }
    // The delay does not grow during an atomic release, which is waiting for the task to become stable.
    let holds_delay = !previous.has_compose_life_cycle() && tables.watching_release(&service.spec).is_some();
    // Nor does it grow long on a full disk, so that the task starts soon after the repair.
    let node = previous.node.and_then(|node| tables.node(node));
    let awaits_space =
        delay(previous) >= FULL_DISK_RESTART_DELAY && node.is_some_and(|node| node.status.pressure.disk_space);
    if holds_delay || awaits_space {
        previous.failures.max(1)
    } else {
        previous.failures.saturating_add(1)
    }
}

/// Returns whether an exited task resets the backoff. A stable task always does. Compose's life cycle adds Docker's
/// rule: a shorter run is enough, whether or not the task became healthy.
fn resets_backoff(task: &Task) -> bool {
    was_stable(task) || (task.has_compose_life_cycle() && process_ran_for(task, COMPOSE_BACKOFF_RESET_AFTER))
}

/// Returns whether the process of an exited task ran for at least `duration`.
fn process_ran_for(task: &Task, duration: Duration) -> bool {
    // A task can end before it has a process, for example if it is rejected.
    let had_process = task.status.exit.is_some();
    // `ran_from` is missing if the task was never seen running, as when its health check never passed. Assume that such
    // a task started when its delay ended.
    let started = task.status.ran_from.unwrap_or(task.meta.created_at + delay(task));
    had_process && task.status.timestamp.since(started) >= duration
}

/// Returns the delay between the creation of `task` and its start. Jitter derived from the task ID shortens it by up to
/// 25%, so that tasks that failed together do not restart together.
pub(crate) fn delay(task: &Task) -> Duration {
    let backoff = if task.has_compose_life_cycle() {
        COMPOSE_RESTART_BACKOFF
    } else {
        RESTART_BACKOFF
    };
    let full = backoff.delay(task.failures.saturating_sub(1));
    let random_byte = u32::from(task.id.bits().to_be_bytes()[0]);
    let jitter = full / 4 * random_byte / u32::from(u8::MAX);
    full - jitter
}

/// Returns when a migration may be retried after this replacement task failed.
pub(crate) fn retry_at(failed: &Task) -> Timestamp {
    failed.status.timestamp + failed.spec.restart.delay.unwrap_or_else(|| delay(failed))
}

/// Returns whether an exited task had been healthy or had run long enough to reset the backoff.
pub(crate) fn was_stable(task: &Task) -> bool {
    task.status.was_healthy
        || task
            .status
            .ran_from
            .is_some_and(|from| task.status.timestamp.since(from) >= BACKOFF_RESET_AFTER)
}
