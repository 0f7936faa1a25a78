//! Exponential restart backoff for services that set no restart delay. The delay grows each time a task exits too soon.
//!
//! The delay is derived only from stored task data, so every leader computes the same value.

use std::time::Duration;

use shoal_proto::model::{Service, Task, Timestamp, Version};

use crate::limits::{BACKOFF_RESET_AFTER, COMPOSE_BACKOFF_RESET_AFTER, COMPOSE_RESTART_BACKOFF, RESTART_BACKOFF};
use crate::predicates::exited_on_its_own;
use crate::store::{Slot, Tables};

/// Returns the number of consecutive early exits in this slot, for a task created now. A new spec resets the count.
pub(crate) fn failures(tables: &Tables, service: &Service, slot: Slot, run: Option<Version>) -> u32 {
    let tasks = tables.slot_tasks((service.id, slot));
    let Some(previous) = tasks.iter().rfind(|task| task.job_iteration == run) else {
        return 0;
    };
    let (slot_spec, _) = service.slot_spec(slot.number());
    let exited_early = exited_on_its_own(previous) && !was_stable(previous);
    if !exited_early || *previous.spec != slot_spec.task {
        return 0;
    }
    if previous.has_compose_life_cycle() {
        // A task that never became healthy has no `ran_from`, so assume that it started when its delay ended.
        let started = previous
            .status
            .ran_from
            .unwrap_or(previous.meta.created_at + delay(previous));
        let ran_long_enough =
            previous.status.exit.is_some() && previous.status.timestamp.since(started) >= COMPOSE_BACKOFF_RESET_AFTER;
        return if ran_long_enough {
            0
        } else {
            previous.failures.saturating_add(1)
        };
    }
    // The delay does not grow during an atomic release, which is waiting for the task to become stable.
    if tables.watching_release(&service.spec).is_some() {
        previous.failures.max(1)
    } else {
        previous.failures.saturating_add(1)
    }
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
