//! Describes a schedule's next and last run for the user.

use std::time::Duration;

use shoal_proto::model::{CronStatus, JobRun, RunOutcome, Service, Timestamp};

use super::Schedule;

/// Returns the schedule status of a service, or `None` if it has no schedule.
pub(crate) fn schedule_status(service: &Service) -> Option<CronStatus> {
    let state = service.cron_state.as_ref()?;
    let Ok(Some(schedule)) = Schedule::from_labels(&service.spec.labels) else {
        return None;
    };
    let has_been_reconciled = state.processed_until > Timestamp::default();
    let next = if has_been_reconciled {
        schedule.after(state.processed_until)
    } else {
        None
    };
    let next_text = match next {
        Some(at) => format!("next run {}", schedule.format_local(at)),
        None => "no next run".to_owned(),
    };
    let mut parts = vec![next_text];
    let last_run = state.runs.last();
    if let Some(run) = last_run {
        parts.push(describe_run(&schedule, run));
    }
    if let Some(skipped) = &state.last_skipped
        && last_run.is_none_or(|run| run.due < skipped.due)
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
