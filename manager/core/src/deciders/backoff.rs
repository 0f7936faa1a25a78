//! How long a slot waits for its next task when its service names no delay: longer each time that one ends too soon.
//!
//! All of it follows from what is stored with the tasks, so that every leader waits alike.

use std::time::Duration;

use shoal_proto::model::{Service, Task, Timestamp, Version};

use super::condition::ended_by_itself;
use crate::limits::{RESTART_DELAY, RESTART_DELAY_MAX, RUN_WELL};
use crate::store::{Slot, Tables};

/// How many tasks ended too soon, one after the other, before one that is made in this slot now. A new spec begins anew.
pub(super) fn failures(tables: &Tables, service: &Service, slot: Slot, run: Option<Version>) -> u32 {
    let tasks = tables.slot_tasks((service.id, slot));
    let same = |task: &Task| *task.spec == service.spec.task;
    let last = tasks.iter().rfind(|task| task.job_iteration == run);
    let last = last.filter(|last| ended_by_itself(last) && !ran_well(last) && same(last));
    last.map_or(0, |last| last.failures.saturating_add(1))
}

/// From the making of `task` to its start. Those that failed together do not come back together: each waits up to a
/// quarter less, by its identity.
pub(super) fn delay(task: &Task) -> Duration {
    let doublings = task.failures.saturating_sub(1).min(DOUBLINGS_MAX);
    let full = RESTART_DELAY.saturating_mul(1 << doublings).min(RESTART_DELAY_MAX);
    let share = u32::from(task.id.bits().to_be_bytes()[0]);
    full - full / 4 * share / u32::from(u8::MAX)
}

/// When a move that has failed with this task may be tried again.
pub(super) fn retry_at(failed: &Task) -> Timestamp {
    failed.status.timestamp + failed.spec.restart.delay.unwrap_or_else(|| delay(failed))
}

/// Whether a task that ended had been healthy, or had run for a while.
fn ran_well(task: &Task) -> bool {
    task.status.was_healthy || task.status.ran_from.is_some_and(|from| task.status.timestamp.since(from) >= RUN_WELL)
}

/// Beyond which any first delay is above the longest.
const DOUBLINGS_MAX: u32 = 16;
