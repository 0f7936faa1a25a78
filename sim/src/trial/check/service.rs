//! How updates and runs of jobs end, and what a service keeps through all changes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_manager_core::schedule::CONCURRENCY;
use shoal_manager_core::store::Slot;
use shoal_proto::model::{
    FailureAction, JobRun, RunOutcome, Service, ServiceMode, Task, TaskState, Timestamp, UpdateState,
};

use super::Violation;
use super::claims::Claims;
use super::conduct::{ended_by_itself, reached};

/// Looks at a service that an entry has changed, once all changes of the entry are made.
pub(super) fn check(claims: &Claims, before: &Service, after: &Service) -> Result<(), Violation> {
    let found = keeps_addresses(before, after)
        .or_else(|| ends_its_update(claims, before, after))
        .or_else(|| ends_its_runs(claims, before, after));
    let Some((invariant, found)) = found else { return Ok(()) };
    Err(Violation { invariant, found: format!("service {}: {found}", after.spec.name) })
}

/// An invariant that did not hold, and what was found instead.
type Fault = Option<(&'static str, String)>;

/// Its address on a network stays, as long as it is there.
fn keeps_addresses(before: &Service, after: &Service) -> Fault {
    let changed = before.endpoint.virtual_ips.iter().find_map(|held| {
        let now = after.endpoint.virtual_ips.iter().find(|now| now.network == held.network);
        now.filter(|now| now.address != held.address).map(|now| (held, now))
    });
    changed.map(|(was, is)| ("a service keeps its address", format!("{was:?} became {is:?}")))
}

/// An update is done when its last tasks were watched for a while, and no more of them failed than it bears.
fn ends_its_update(claims: &Claims, before: &Service, after: &Service) -> Fault {
    let status = after.update_status.as_ref().filter(|status| before.update_status.as_ref() != Some(status))?;
    let config = match status.state {
        UpdateState::Completed => &after.spec.update,
        UpdateState::RollbackCompleted => &after.spec.rollback,
        _ => return None,
    };
    let is_of_it = |task: &&Arc<Task>| {
        task.service == after.id
            && task.spec_version == after.spec_version
            && task.meta.created_at >= status.started_at
            && task.desired <= TaskState::Shutdown
    };
    // What is left of a slot that is filled no more does not count.
    let is_filled = |task: &&Arc<Task>| {
        let mut others = claims.tasks.values().filter(|other| other.service == task.service);
        others.any(|other| Slot::of(other) == Slot::of(task) && other.desired <= TaskState::Complete)
    };
    let made = claims.tasks.values().filter(is_of_it).filter(is_filled);
    let end = status.completed_at?;
    // In each slot the first counts: what follows it is a restart.
    let mut firsts: BTreeMap<Slot, Timestamp> = BTreeMap::new();
    for (slot, at) in made.clone().filter_map(|task| Some((Slot::of(task), reached(task)?))) {
        firsts.entry(slot).and_modify(|first| *first = at.min(*first)).or_insert(at);
    }
    // The true first may have been forgotten after the decision.
    firsts.retain(|slot, _| !claims.conduct.trimmed.contains(&(after.id, *slot)));
    if let Some(last) = firsts.into_values().max()
        && end < last + config.monitor
    {
        let found = format!("{:?} of {:?}", end.since(last), config.monitor);
        return Some(("an update is watched before it is done", found));
    }
    let is_failure = |task: &&Arc<Task>| {
        let is_early = task.status.ran_from.is_none_or(|from| task.status.timestamp.since(from) < config.monitor);
        ended_by_itself(task) && is_early
    };
    let may_fail = config.failure_action == FailureAction::Continue
        // There is nothing to go back to.
        || (config.failure_action == FailureAction::Rollback && after.previous_spec.is_none());
    let slots: BTreeSet<Slot> =
        claims.tasks.values().filter(|task| task.service == after.id).map(|task| Slot::of(task)).collect();
    let borne = (f64::from(config.max_failure_ratio) * slots.len() as f64) as usize;
    let failed: BTreeMap<_, _> =
        made.filter(|_| !may_fail).filter(is_failure).map(|task| (Slot::of(task), task)).collect();
    let failed = failed.into_values().nth(borne)?;
    Some(("an update of which tasks fail is not completed", format!("task {} is {:?}", failed.id, failed.status.state)))
}

/// A run that ended well has all its completions, and no more runs go on than the service allows.
fn ends_its_runs(claims: &Claims, before: &Service, after: &Service) -> Fault {
    let (was, is) = (before.timetable.as_ref()?, after.timetable.as_ref()?);
    let is_over = |run: &&JobRun| run.end.is_some_and(|end| end.outcome == RunOutcome::Complete);
    let is_news = |run: &&JobRun| was.runs.iter().any(|known| known.iteration == run.iteration && known.end.is_none());
    if let ServiceMode::ReplicatedJob { total_completions, .. } = after.spec.mode {
        for run in is.runs.iter().filter(is_over).filter(is_news) {
            let is_done = |task: &&Arc<Task>| {
                task.service == after.id
                    && task.job_iteration == Some(run.iteration)
                    && task.status.state == TaskState::Complete
            };
            let done = claims.tasks.values().filter(is_done).count() as u64;
            if done < total_completions {
                return Some(("a run ends with all its completions", format!("{done} of {total_completions}")));
            }
        }
    }
    let allows = after.spec.labels.get(CONCURRENCY).is_some_and(|said| said == "allow");
    let under_way = is.runs.iter().filter(|run| run.end.is_none()).count();
    (under_way > 1 && !allows).then(|| ("one run goes on at a time", format!("{under_way} do")))
}
