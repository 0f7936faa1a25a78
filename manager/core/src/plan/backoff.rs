//! Exponential restart backoff for services that set no restart delay. The delay grows each time a task exits too soon.
//!
//! The delay is derived only from stored task data, so every leader computes the same value.

use std::time::Duration;

use shoal_proto::model::{Service, Task, Timestamp, Version};

use crate::limits::{
    BACKOFF_RESET_AFTER, COMPOSE_BACKOFF_RESET_AFTER, COMPOSE_RESTART_DELAY, COMPOSE_RESTART_DELAY_MAX, RESTART_DELAY,
    RESTART_DELAY_MAX,
};
use crate::predicates::exited_on_its_own;
use crate::store::{Slot, Tables};

/// Returns the number of consecutive early exits in this slot, for a task created now. A new spec resets the count.
pub(crate) fn failures(tables: &Tables, service: &Service, slot: Slot, run: Option<Version>) -> u32 {
    let tasks = tables.slot_tasks((service.id, slot));
    let same = |task: &Task| *task.spec == service.slot_spec(slot.number()).0.task;
    let last = tasks.iter().rfind(|task| task.job_iteration == run);
    let last = last.filter(|last| exited_on_its_own(last) && !was_stable(last) && same(last));
    let Some(last) = last else { return 0 };
    if last.has_compose_life_cycle() {
        // A task that never became healthy has no `ran_from`.
        let started = last.status.ran_from.unwrap_or(last.meta.created_at + delay(last));
        let ran_long =
            last.status.exit.is_some() && last.status.timestamp.since(started) >= COMPOSE_BACKOFF_RESET_AFTER;
        return if ran_long { 0 } else { last.failures.saturating_add(1) };
    }
    // The delay does not grow while a release waits for the task.
    if tables.watching_release(&service.spec).is_some() {
        last.failures.max(1)
    } else {
        last.failures.saturating_add(1)
    }
}

/// Returns the delay between the creation of `task` and its start. Jitter derived from the task ID shortens it by up to
/// 25%, so that tasks that failed together do not restart together.
pub(crate) fn delay(task: &Task) -> Duration {
    let doublings = task.failures.saturating_sub(1).min(DOUBLINGS_MAX);
    let full = if task.has_compose_life_cycle() {
        COMPOSE_RESTART_DELAY
            .saturating_mul(1 << doublings)
            .min(COMPOSE_RESTART_DELAY_MAX)
    } else {
        RESTART_DELAY.saturating_mul(1 << doublings).min(RESTART_DELAY_MAX)
    };
    let share = u32::from(task.id.bits().to_be_bytes()[0]);
    full - full / 4 * share / u32::from(u8::MAX)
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

/// With this many doublings, any initial delay exceeds the maximum.
const DOUBLINGS_MAX: u32 = 16;
