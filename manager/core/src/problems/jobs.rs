//! Reports a job whose run has failed. `schedules` reports a run that blocks the following ones.

use shoal_proto::model::{Rule, RunEnd, RunOutcome, Service, Task, TaskState};
use shoal_syntax::label::SCHEDULE_CONCURRENCY;

use super::check::{Check, Subject, Suspect};
use super::last_failure::LastFailure;
use super::slots::describe_failure;
use super::{releases, rollbacks, schedules, task_fixes};
use crate::explain::remedies;
use crate::predicates::{has_failed, is_live};
use crate::reconcile::job;
use crate::store::Tables;

/// Returns the end of a scheduled job's last finished run, if its history has one.
#[must_use]
pub fn last_run(service: &Service) -> Option<RunEnd> {
    service
        .cron_state
        .as_ref()?
        .runs
        .iter()
        .filter_map(|run| run.end)
        .max_by_key(|end| end.at)
}

/// Reports a job whose last run has failed or was replaced, or whose tasks keep failing.
pub(super) fn check(check: &mut Check<'_>, failure: LastFailure<'_>) {
    let LastFailure { service, slots, .. } = failure;
    let name = service.spec.name.as_str();
    let outcome = match (&service.cron_state, service.job_iteration) {
        (None, Some(run)) => job::outcome(check.tables, service, run),
        _ => last_run(service).map(|end| end.outcome),
    };
    let is_retrying = |task: &Task| {
        // A retry that is rejected while it is prepared has ended long before its restart delay.
        let is_in_open_run = service.active_iterations().any(|run| Some(run) == task.job_iteration);
        let is_unfinished = !task.status.state.is_terminal() || (has_failed(task) && is_in_open_run);
        is_live(task) && is_unfinished && task.failures > 1 && !slots.failed.is_empty()
    };
    let mut tasks = check.tables.service_tasks(service.id);
    // `slots` has only the failures of the current spec.
    let precedes_update = outcome == Some(RunOutcome::Failed) && slots.failed.is_empty();
    let (title, mut cause) = match outcome {
        Some(RunOutcome::Failed) if precedes_update => (
            format!("The last run of job {name} failed"),
            describe_earlier_failure(check.tables, service),
        ),
        Some(RunOutcome::Failed) => (
            format!("The last run of job {name} failed"),
            failure.describe(check.tables),
        ),
        Some(RunOutcome::Replaced) => (
            format!("The last run of job {name} did not finish"),
            "The next run replaced it.".to_owned(),
        ),
        _ if tasks.any(|task| is_retrying(task)) => (
            format!("The tasks of job {name} keep failing"),
            failure.describe(check.tables),
        ),
        // A run in progress does not hide the previous failure.
        None if service.active_iterations().next().is_some() => {
            check.unknown.push(Rule::JobFailed);
            return;
        }
        None | Some(RunOutcome::Complete) => return,
    };
    let still_replaces = service
        .spec
        .labels
        .get(SCHEDULE_CONCURRENCY)
        .is_some_and(|policy| policy == "replace");
    let mut fix = if outcome == Some(RunOutcome::Replaced) && still_replaces {
        let keep = remedies::in_compose_file(&service.spec, "deploy.labels", "include that label");
        format!(
            "To let long runs finish, run `shoal service update --detach --label-add {SCHEDULE_CONCURRENCY}=forbid \
                 {name}`{keep}. {} shows how far it got.",
            task_fixes::logs_command(name)
        )
    } else {
        failure.advice(check.tables)
    };
    if outcome == Some(RunOutcome::Failed) && !precedes_update && has_completed_task(check.tables, service) {
        cause += " An earlier task succeeded with the same image and settings.";
    }
    if let Some((suspicion, cleanup)) = task_fixes::for_interrupted_run(&service.spec, &slots.failed) {
        cause = format!("{cause} {suspicion}");
        fix = format!("{fix} {cleanup}");
    }
    let has_scheduled_retry =
        service.cron_state.is_some() && check.tables.service_tasks(service.id).any(|task| is_retrying(task));
    if job::is_scaled_to_zero(&service.spec) {
        let scale = remedies::one_replica(&service.spec);
        fix = format!("{fix} It is scaled to 0, so before it can run again, {scale}.");
    }
    if has_scheduled_retry {
        fix = format!("{fix} {}", schedules::retry_advice(name));
    } else if !task_fixes::has_retry(&fix, name) {
        fix = format!("{fix} {}", rerun_advice(name));
    }
    let since = slots.last_failed().map_or(check.now, |task| task.status.timestamp);
    let finding = check.add(Rule::JobFailed, &title, &cause, &fix);
    finding.is_over = precedes_update;
    if precedes_update {
        // The update may be the revert of a release that has failed because of this run.
        let release = Suspect::possible(Subject::Service(service.id), Rule::ReleaseFailed);
        finding.suspects.push(release);
    }
    finding.problem.since = since;
}

/// Returns whether a stored task of the job has succeeded with its present spec.
pub(super) fn has_completed_task(tables: &Tables, job: &Service) -> bool {
    let mut tasks = tables.service_tasks(job.id);
    tasks.any(|task| task.status.state == TaskState::Complete && *task.spec == job.spec.task)
}

/// Returns whether the service is a job, and has a successful task that began after the release of another service.
pub(super) fn has_succeeded_since(tables: &Tables, service: &Service, release: &rollbacks::Suspicion) -> bool {
    let Some(rolled_out_at) = release.rolled_out_at else {
        return false;
    };
    let mut tasks = tables.service_tasks(service.id);
    service.spec.mode.is_job()
        && tasks.any(|task| task.status.state == TaskState::Complete && task.meta.created_at > rolled_out_at)
}

/// Returns whether the job's open problem has not blamed this release. The run that succeeded after it may since have
/// left the history.
pub(super) fn was_cleared(tables: &Tables, job: &Service, release: &rollbacks::Suspicion) -> bool {
    let record = tables.newest_problem_record(&format!("{}:{}", Rule::JobFailed, job.id));
    record.is_some_and(|record| {
        let is_announced = record.end.is_none() && record.problem.caused_by.is_none();
        let follows_release = !releases::has_release_since(tables, &job.spec.name, record.meta.created_at);
        is_announced && follows_release && !record.problem.cause.contains(&release.cause)
    })
}

/// Describes the job's last failed task, whatever its spec, or else the one that was stopped.
fn describe_earlier_failure(tables: &Tables, job: &Service) -> String {
    let failed = tables.service_tasks(job.id).filter(|task| has_failed(task));
    match failed.max_by_key(|task| task.status.timestamp) {
        Some(task) => format!(
            "{} That was before the job's last update.",
            describe_failure(tables, task)
        ),
        None if tables
            .service_tasks(job.id)
            .any(|task| task.status.state == TaskState::Shutdown) =>
        {
            "Its task was stopped before it had finished.".to_owned()
        }
        None => "Its task is no longer stored.".to_owned(),
    }
}

pub(super) fn rerun_advice(name: &str) -> String {
    format!("`shoal service update --force {name}` runs the job again.")
}
