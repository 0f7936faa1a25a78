//! Describes a schedule's next and last run for the user.

use std::time::Duration;

use shoal_proto::model::{CronStatus, JobRun, RunOutcome, Service, Timestamp};

use super::Schedule;

/// Returns the schedule status of a service, or `None` if it has no schedule.
pub(crate) fn schedule_status(service: &Service) -> Option<CronStatus> {
    let state = service.cron_state.as_ref()?;
    let schedule = Schedule::from_labels(&service.spec.labels).ok().flatten()?;
    let is_known = state.processed_until > Timestamp::default();
    let next = if is_known {
        schedule.after(state.processed_until)
    } else {
        None
    };
    let mut parts = vec![next.map_or_else(
        || "no next run".to_owned(),
        |at| format!("next run {}", schedule.format_local(at)),
    )];
    let last = state.runs.last();
    parts.extend(last.map(|run| describe_run(&schedule, run)));
    if let Some(skipped) = &state.last_skipped
        && last.is_none_or(|last| last.due < skipped.due)
    {
        let due = schedule.format_local(skipped.due);
        parts.push(format!("run of {due} skipped: {}", skipped.reason));
    }
    Some(CronStatus {
        next,
        message: parts.join("; "),
    })
}

fn describe_run(schedule: &Schedule, run: &JobRun) -> String {
    let due = schedule.format_local(run.due);
    let Some(end) = run.end else {
        return format!("run of {due} in progress");
    };
    let outcome = match end.outcome {
        RunOutcome::Complete => "complete",
        RunOutcome::Failed => "failed",
        RunOutcome::Replaced => "replaced by the next",
    };
    format!(
        "last run {due}: {outcome} after {}",
        format_duration(end.at.since(run.started_at))
    )
}

pub(crate) fn format_duration(time: Duration) -> String {
    match time.as_secs() {
        seconds @ ..120 => format!("{seconds} s"),
        seconds @ ..7200 => format!("{} min", seconds / 60),
        seconds => format!("{} h", seconds / 3600),
    }
}
