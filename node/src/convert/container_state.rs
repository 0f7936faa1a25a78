//! Describes a container's state and health in Docker's terms, for inspect and for the container list.

use shoal_api::types::{ContainerHealth, ContainerState, HealthLogEntry};
use shoal_engine::{ContainerView, ExitInfo, Health, HealthResult, HealthStatus, RunState};
use shoal_proto::model::Timestamp;

use super::validation::timestamp;

/// Returns Docker's status for a container: created, running, paused, restarting, removing, exited or dead.
#[must_use]
pub fn container_status(view: &ContainerView) -> &'static str {
    if view.removing {
        return "removing";
    }
    if view.restarting.is_some() {
        return "restarting";
    }
    match &view.state {
        RunState::Created { .. } => "created",
        RunState::Running { .. } if view.paused => "paused",
        RunState::Running { .. } => "running",
        RunState::Exited(exit) if failed_to_start(exit) => "created",
        RunState::Exited(_) => "exited",
        RunState::Lost | RunState::Removed { .. } => "dead",
    }
}

/// Returns whether the command could not be run, which Docker reports with the exit codes 126 to 128. Docker keeps the
/// status `created` then, along with the exit code.
fn failed_to_start(exit: &ExitInfo) -> bool {
    exit.started_at == Timestamp::default() && (126..=128).contains(&exit.code)
}

pub(super) fn api_state(view: &ContainerView, health: Health) -> ContainerState {
    let state = ContainerState {
        status: container_status(view).to_owned(),
        running: view.is_active(),
        paused: view.paused,
        restarting: view.restarting.is_some(),
        health: api_health(health),
        ..ContainerState::default()
    };
    match (&view.restarting, &view.state) {
        (Some(exit), _) | (None, RunState::Exited(exit)) => with_exit(state, exit),
        (None, RunState::Created { .. }) => state,
        (None, RunState::Running { pid, started_at }) => ContainerState {
            pid: i64::from(*pid),
            started_at: timestamp(*started_at),
            ..state
        },
        (None, RunState::Lost | RunState::Removed { .. }) => ContainerState {
            dead: true,
            exit_code: i64::from(view.state.exit_code()),
            ..state
        },
    }
}

fn with_exit(state: ContainerState, exit: &ExitInfo) -> ContainerState {
    ContainerState {
        oom_killed: exit.oom_killed,
        exit_code: i64::from(exit.code),
        error: exit.error.clone(),
        // A container that never started keeps the default, which the API shows as Go's zero time.
        started_at: if exit.started_at.0 == 0 {
            state.started_at
        } else {
            timestamp(exit.started_at)
        },
        finished_at: timestamp(exit.finished_at),
        ..state
    }
}

/// Returns Docker's name for the health status.
#[must_use]
pub fn health_status(health: &Health) -> &'static str {
    match health.status {
        HealthStatus::None => "none",
        HealthStatus::Starting => "starting",
        HealthStatus::Healthy => "healthy",
        HealthStatus::Unhealthy => "unhealthy",
    }
}

fn api_health(health: Health) -> Option<ContainerHealth> {
    if health.status == HealthStatus::None {
        return None;
    }
    let status = health_status(&health).to_owned();
    let entry = |result: HealthResult| HealthLogEntry {
        start: timestamp(result.start),
        end: timestamp(result.end),
        exit_code: i64::from(result.exit_code),
        output: result.output,
    };
    let log = health.log.into_iter().map(entry).collect();
    Some(ContainerHealth {
        status,
        failing_streak: i64::from(health.failing_streak),
        log,
    })
}

/// Returns Docker's status text, such as `Up 5 minutes (healthy)` or `Exited (0) 2 hours ago`.
pub(super) fn status_text(view: &ContainerView, health: &Health, now: Timestamp) -> String {
    if view.removing {
        return "Removal In Progress".to_owned();
    }
    let code_and_age = |exit: &ExitInfo| format!("({}) {} ago", exit.code, human_duration(now, exit.finished_at));
    if let Some(exit) = &view.restarting {
        return format!("Restarting {}", code_and_age(exit));
    }
    let health_suffix = match health.status {
        HealthStatus::None => "",
        HealthStatus::Starting => " (health: starting)",
        HealthStatus::Healthy => " (healthy)",
        HealthStatus::Unhealthy => " (unhealthy)",
    };
    let suffix = if view.paused { " (Paused)" } else { health_suffix };
    match &view.state {
        RunState::Created { .. } => "Created".to_owned(),
        RunState::Running { started_at, .. } => format!("Up {}{suffix}", human_duration(now, *started_at)),
        RunState::Exited(exit) if failed_to_start(exit) => "Created".to_owned(),
        RunState::Exited(exit) => format!("Exited {}", code_and_age(exit)),
        RunState::Lost | RunState::Removed { .. } => "Dead".to_owned(),
    }
}

/// Formats a duration the way Docker does.
fn human_duration(now: Timestamp, then: Timestamp) -> String {
    let seconds = now.since(then).as_secs();
    // Only the hours are rounded.
    let minutes = seconds / 60;
    let hours = (seconds + 1800) / 3600;
    let days = hours / 24;
    match seconds {
        0 => "Less than a second".to_owned(),
        1 => "1 second".to_owned(),
        2..=59 => format!("{seconds} seconds"),
        60..=119 => "About a minute".to_owned(),
        _ if minutes < 60 => format!("{minutes} minutes"),
        _ if hours < 2 => "About an hour".to_owned(),
        _ if hours < 48 => format!("{hours} hours"),
        _ if days < 14 => format!("{days} days"),
        _ if days < 60 => format!("{} weeks", days / 7),
        _ if days < 730 => format!("{} months", days / 30),
        _ => format!("{} years", days / 365),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_durations_like_docker() {
        let ago = |seconds: i64| human_duration(Timestamp(seconds * 1_000_000_000), Timestamp(0));
        assert_eq!(ago(0), "Less than a second");
        assert_eq!(ago(59), "59 seconds");
        assert_eq!(ago(61), "About a minute");
        assert_eq!(ago(300), "5 minutes");
        assert_eq!(ago(3700), "About an hour");
        assert_eq!(ago(5400), "2 hours");
        assert_eq!(ago(86_400 * 3), "3 days");
        assert_eq!(ago(86_400 * 20), "2 weeks");
    }
}
