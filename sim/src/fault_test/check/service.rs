//! Service invariants: how updates and job runs end, and what stays stable across changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_manager_core::store::Slot;
use shoal_proto::model::{
    FailureAction, JobRun, RunOutcome, SCHEDULE_CONCURRENCY, Service, ServiceMode, Task, TaskState, Timestamp,
    UpdateConfig, UpdateState,
};

use super::Violation;
use super::allocations::CommittedState;
use super::task_invariants::{exited_on_its_own, first_ran_at};

/// Checks a service that an entry changed, once all changes of the entry have been applied.
pub(super) fn check(committed: &CommittedState, before: &Service, after: &Service) -> Result<(), Violation> {
    let found = check_stable_addresses(before, after)
        .or_else(|| check_update_completion(committed, before, after))
        .or_else(|| check_runs(committed, before, after));
    let Some((invariant, found)) = found else { return Ok(()) };
    Err(Violation {
        invariant,
        found: format!("service {}: {found}", after.spec.name),
    })
}

/// A violated invariant and what was found instead, if any.
type Finding = Option<(&'static str, String)>;

/// Checks that a service's virtual IP on a network does not change while it is attached.
fn check_stable_addresses(before: &Service, after: &Service) -> Finding {
    for old in &before.endpoint.virtual_ips {
        if let Some(new) = after.endpoint.virtual_ips.iter().find(|new| new.network == old.network)
            && new.address != old.address
        {
            return Some(("a service keeps its address", format!("{old:?} became {new:?}")));
        }
    }
    None
}

/// Checks that an update completes only after the monitor period, and with no more failures than its ratio allows.
fn check_update_completion(committed: &CommittedState, before: &Service, after: &Service) -> Finding {
    let status = after.update_status.as_ref()?;
    if before.update_status.as_ref() == Some(status) {
        return None;
    }
    let config = match status.state {
        UpdateState::Completed => &after.spec.update,
        UpdateState::RollbackCompleted => &after.spec.rollback,
        _ => return None,
    };
    let is_from_update = |task: &&Arc<Task>| {
        task.service == after.id
            && task.spec_version == after.spec_version
            && task.meta.created_at >= status.started_at
            && task.desired <= TaskState::Shutdown
    };
    // Ignore the remaining tasks of a slot that is no longer filled.
    let is_filled = |task: &&Arc<Task>| {
        let mut others = committed.tasks.values().filter(|other| other.service == task.service);
        others.any(|other| Slot::of(other) == Slot::of(task) && other.desired <= TaskState::Complete)
    };
    let created: Vec<&Arc<Task>> = committed
        .tasks
        .values()
        .filter(is_from_update)
        .filter(is_filled)
        .collect();
    let end = status.completed_at?;
    check_monitor_period(committed, after, config, &created, end)
        .or_else(|| check_failure_ratio(committed, after, config, &created))
}

/// Checks that an update that completed at `end` had monitored the tasks that it `created` for long enough.
fn check_monitor_period(
    committed: &CommittedState,
    service: &Service,
    config: &UpdateConfig,
    created: &[&Arc<Task>],
    end: Timestamp,
) -> Finding {
    // Only the first task in each slot counts. Later ones are restarts.
    let mut first_starts: BTreeMap<Slot, Timestamp> = BTreeMap::new();
    for task in created {
        if let Some(ran_at) = first_ran_at(task) {
            let earliest = first_starts.entry(Slot::of(task)).or_insert(ran_at);
            *earliest = ran_at.min(*earliest);
        }
    }
    // Skip the slots from which this entry deletes a task, because that may have been the first one.
    first_starts.retain(|slot, _| !committed.task_invariants.trimmed.contains(&(service.id, *slot)));
    if let Some(latest_start) = first_starts.into_values().max()
        && end < latest_start + config.monitor
    {
        let found = format!("{:?} of {:?}", end.since(latest_start), config.monitor);
        return Some(("an update completes only after its monitor period", found));
    }
    None
}

/// Checks that no more slots failed during their monitor period than a completed update may tolerate.
fn check_failure_ratio(
    committed: &CommittedState,
    service: &Service,
    config: &UpdateConfig,
    created: &[&Arc<Task>],
) -> Finding {
    let is_failure = |task: &&Arc<Task>| {
        let is_early = task
            .status
            .ran_from
            .is_none_or(|from| task.status.timestamp.since(from) < config.monitor);
        exited_on_its_own(task) && is_early
    };
    let cannot_roll_back = config.failure_action == FailureAction::Rollback && service.previous_spec.is_none();
    if config.failure_action == FailureAction::Continue || cannot_roll_back {
        return None;
    }
    let slots: BTreeSet<Slot> = committed
        .tasks
        .values()
        .filter(|task| task.service == service.id)
        .map(|task| Slot::of(task))
        .collect();
    let tolerated = (f64::from(config.max_failure_ratio) * slots.len() as f64) as usize;
    let failed_by_slot: BTreeMap<_, _> = created
        .iter()
        .copied()
        .filter(is_failure)
        .map(|task| (Slot::of(task), task))
        .collect();
    // The first failure beyond the tolerated number, if there is one.
    let failed = failed_by_slot.into_values().nth(tolerated)?;
    Some((
        "an update with too many failures does not complete",
        format!("task {} is {:?}", failed.id, failed.status.state),
    ))
}

/// Checks that a completed run has all its completions, and that runs overlap only if the service allows it.
fn check_runs(committed: &CommittedState, before: &Service, after: &Service) -> Finding {
    let old_runs = &before.cron_state.as_ref()?.runs;
    let new_runs = &after.cron_state.as_ref()?.runs;
    let is_complete = |run: &&JobRun| run.end.is_some_and(|end| end.outcome == RunOutcome::Complete);
    let just_ended = |run: &&JobRun| {
        old_runs
            .iter()
            .any(|known| known.iteration == run.iteration && known.end.is_none())
    };
    if let ServiceMode::ReplicatedJob { total_completions, .. } = after.spec.mode {
        for run in new_runs.iter().filter(is_complete).filter(just_ended) {
            let is_done = |task: &&Arc<Task>| {
                task.service == after.id
                    && task.job_iteration == Some(run.iteration)
                    && task.status.state == TaskState::Complete
            };
            let done = committed.tasks.values().filter(is_done).count() as u64;
            if done < total_completions {
                return Some((
                    "a run ends with all its completions",
                    format!("{done} of {total_completions}"),
                ));
            }
        }
    }
    let allows_overlap = after
        .spec
        .labels
        .get(SCHEDULE_CONCURRENCY)
        .is_some_and(|value| value == "allow");
    let running = new_runs.iter().filter(|run| run.end.is_none()).count();
    (running > 1 && !allows_overlap).then(|| ("runs do not overlap", format!("{running} are running")))
}
