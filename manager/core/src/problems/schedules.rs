//! Finds the run of a scheduled job that keeps the following runs from starting, and advises on a run that keeps
//! retrying.

use std::time::Duration;

use shoal_proto::model::{CronState, Rule, RunOutcome, Service, Task, TaskState};
use shoal_syntax::label::{SCHEDULE_CONCURRENCY, STOPPED};

use super::check::Check;
use super::task_fixes::logs_command;
use crate::cron::{Concurrency, Schedule};
use crate::limits::{RUNS_AT_ONCE, STUCK_RUN};
use crate::names::utc;
use crate::predicates::{is_live, is_lost};

pub(super) fn check_blocked(check: &mut Check<'_>, service: &Service) {
    let Some(state) = &service.cron_state else { return };
    let Some(run) = state.runs.iter().rfind(|run| run.end.is_none()) else {
        return;
    };
    let Ok(Some(schedule)) = Schedule::from_labels(&service.spec.labels) else {
        return;
    };
    let policy = match schedule.concurrency {
        Concurrency::Forbid => "forbid",
        Concurrency::Allow if service.active_iterations().count() >= RUNS_AT_ONCE => "allow",
        Concurrency::Allow | Concurrency::Replace => return,
    };
    let Some(due) = schedule.after(run.started_at) else {
        return;
    };
    check.depends_on_time = true;
    let tables = check.tables;
    let now = check.now;
    if now < due + STUCK_RUN.max(longest_success(state) * 2) {
        return;
    }
    // A new run would not help a task that keeps failing, or waits for a node or a dependency.
    let is_stuck = |task: &Task| {
        let has_begun = task.status.state > TaskState::Pending && task.desired != TaskState::Ready;
        let is_active = is_live(task) && !task.status.state.is_terminal() && !is_lost(tables, task);
        has_begun && is_active && now.since(task.meta.created_at) >= STUCK_RUN
    };
    if !tables.service_tasks(service.id).any(|task| is_stuck(task)) {
        return;
    }
    let name = &service.spec.name;
    let title = format!("A run of job {name} blocks its schedule");
    let cause = format!(
        "It began at {} and has not ended, so the runs that were due since {} could not start.",
        utc(run.started_at),
        utc(due)
    );
    // Under any other policy, a forced run only waits for this one.
    let update = format!("shoal service update --detach --label-add {SCHEDULE_CONCURRENCY}");
    let fix = format!(
        "If it hangs, `{update}=replace --force {name}` stops it and starts a new run. Afterwards, \
         `{update}={policy} {name}` lets long runs finish again. {} shows what it is doing.",
        logs_command(name)
    );
    check.add(Rule::JobFailed, &title, &cause, &fix);
}

/// A forced run would follow the retry, and so repeat the job's work.
pub(super) fn retry_advice(name: &str) -> String {
    format!(
        "The run is retried by itself, each time from its beginning. If it must not repeat its work, stop the job with \
         `shoal service update --label-add {STOPPED}=true {name}`, and remove that label after the repair."
    )
}

fn longest_success(state: &CronState) -> Duration {
    let mut longest = Duration::ZERO;
    for run in &state.runs {
        if let Some(end) = run.end
            && end.outcome == RunOutcome::Complete
        {
            longest = longest.max(end.at.since(run.started_at));
        }
    }
    longest
}
