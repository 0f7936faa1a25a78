//! Evaluates a service's convergence from API responses, producing progress lines and a verdict. This module is pure;
//! `watch` does the polling and the output.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::types::{Service, ServiceMode, Task, TaskState, UpdateState};
use shoal_client::limits::{FAILURES_MAX, STABLE_FOR};
use shoal_client::services::is_stopped;
use shoal_console::error::daemon_text;
use shoal_console::human::{ellipsis, short_id};
use shoal_console::screen::{COUNTDOWN, Line};
use shoal_syntax::human::counted;
use shoal_syntax::reason::UpdateReason;

use crate::limits::{PROGRESS_ERROR_WIDTH, PROGRESS_LINES_MAX};

/// The state of a service at one poll.
#[derive(Debug)]
pub(crate) struct ServicePoll {
    pub(crate) service: Service,
    /// The tasks of its current spec.
    pub(crate) tasks: Vec<Task>,
    /// The nodes that are not down.
    pub(crate) nodes: BTreeSet<String>,
}

/// The user's goal, which determines what counts as failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Reach the spec that was sent.
    Update,
    /// Like `Update`, without the monitor period.
    Start,
    /// Return to the previous spec, so a completed rollback is a success.
    Rollback,
}

/// The outcome of one poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Wait,
    Converged,
    JobComplete,
    /// The new tasks of a blue-green release run, and the user decides.
    AwaitsPromotion,
    /// A cron job is waiting for its next run.
    Scheduled {
        message: String,
    },
    Paused {
        operation: &'static str,
        message: String,
    },
    RolledBack {
        message: String,
        had_canary: bool,
    },
    Failed {
        reason: String,
    },
    /// A global job has finished, but on some nodes it was stopped before it completed.
    JobInterrupted {
        reason: String,
    },
}

/// Tracks one service's convergence across polls.
#[derive(Debug)]
pub(crate) struct Progress {
    goal: Goal,
    converged_since: Option<Duration>,
    regressed: bool,
    /// Tasks that had already ended at the first poll, whose failures are ignored.
    already_ended: Option<BTreeSet<String>>,
    /// For each position, the tasks that have failed since one last ran there.
    failures: BTreeMap<TaskPosition, BTreeSet<String>>,
}

/// A task's position in its service: its slot, or its node in a global service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum TaskPosition {
    Slot(u64),
    Node(String),
}

/// The task counts of one poll.
struct TaskCounts<'a> {
    /// The most relevant task at each position.
    positions: BTreeMap<TaskPosition, &'a Task>,
    done: usize,
    /// The desired number of tasks. Unknown while a global service has no tasks yet.
    desired: Option<usize>,
}

impl Progress {
    pub(crate) fn new(goal: Goal) -> Self {
        Self {
            goal,
            converged_since: None,
            regressed: false,
            already_ended: None,
            failures: BTreeMap::new(),
        }
    }

    /// Returns whether the service is currently converged, even if the monitor period has not passed yet.
    pub(crate) fn is_converged(&self) -> bool {
        self.converged_since.is_some()
    }

    /// Processes one poll. `now` is measured from any fixed point in time.
    pub(crate) fn observe(&mut self, now: Duration, poll: &ServicePoll) -> (Vec<Line>, Verdict) {
        let counts = count_tasks(poll);
        let mut lines = lines(poll, &counts);
        let job = poll.service.job_status.as_ref();
        let status = poll.service.update_status.as_ref();
        let state = status.and_then(|status| status.state);
        let message = || status.map(|status| status.message.clone()).unwrap_or_default();
        let reason = status.and_then(daemon_text::update_reason);
        if let Some(canary) = &poll.service.canary
            && counts.desired != Some(0)
        {
            let awaits_user = canary.percent == 0.0 && canary.stage == "ready";
            // Once the canary gets traffic, the message has its counts.
            let line = Line {
                changes_often: canary.stage != "starting" && !awaits_user,
                ..Line::new("update", message())
            };
            return (
                vec![line],
                if awaits_user {
                    Verdict::AwaitsPromotion
                } else {
                    Verdict::Wait
                },
            );
        }
        match state {
            Some(UpdateState::Paused) => {
                return (
                    lines,
                    Verdict::Paused {
                        operation: "update",
                        message: with_last_failure(message(), poll),
                    },
                );
            }
            Some(UpdateState::RollbackPaused) => {
                return (
                    lines,
                    Verdict::Paused {
                        operation: "rollback",
                        message: with_last_failure(message(), poll),
                    },
                );
            }
            Some(UpdateState::Updating)
                if poll.service.canary.is_some() || reason == Some(UpdateReason::CanaryPromoted) =>
            {
                lines.insert(0, Line::new("update", message()))
            }
            Some(UpdateState::RollbackStarted) => lines.insert(0, Line::new("rollback", message())),
            Some(UpdateState::RollbackCompleted) if self.goal != Goal::Rollback => {
                let had_canary = reason == Some(UpdateReason::CanaryFailed);
                return (
                    lines,
                    Verdict::RolledBack {
                        message: message(),
                        had_canary,
                    },
                );
            }
            _ => {}
        }
        let is_in_progress = matches!(state, None | Some(UpdateState::Updating));
        if !is_in_progress && job.is_some_and(|job| job.next_execution.is_some()) {
            return (lines, Verdict::Scheduled { message: message() });
        }
        let has_all = counts.desired == Some(counts.done);
        // A job has no rolling update or rollback, so only its tasks indicate completion.
        if has_all && job.is_some() {
            return (lines, Verdict::JobComplete);
        }
        if let Some(reason) = job_interruption(poll, &counts) {
            return (lines, Verdict::JobInterrupted { reason });
        }
        let converged = has_all && state != Some(UpdateState::RollbackStarted);
        let settled =
            self.goal == Goal::Start || matches!(state, Some(UpdateState::Completed | UpdateState::RollbackCompleted));
        let verdict = match self.check_stable(now, converged, monitor(&poll.service), settled) {
            Ok(()) => Verdict::Converged,
            Err(verify) => {
                lines.extend(verify.map(|text| Line::new("verify", text)));
                self.check_failures(poll, &counts)
            }
        };
        (lines, verdict)
    }

    /// Returns `Ok` if the service has been converged for the monitor period, and otherwise the text of the verify
    /// line. The managers have already monitored an update that they report as completed.
    fn check_stable(
        &mut self,
        now: Duration,
        converged: bool,
        monitor: Duration,
        settled: bool,
    ) -> Result<(), Option<String>> {
        if !converged {
            self.regressed |= self.converged_since.take().is_some();
            return Err(self.regressed.then(|| "Detected task failure".to_owned()));
        }
        self.regressed = false;
        let since = *self.converged_since.get_or_insert(now);
        let left = monitor.saturating_sub(now.saturating_sub(since));
        if settled || left.is_zero() {
            return Ok(());
        }
        // Round up to whole seconds.
        let seconds = left.as_nanos().div_ceil(1_000_000_000);
        Err(Some(format!(
            "{COUNTDOWN}{seconds} seconds to verify that tasks are stable..."
        )))
    }

    /// Returns `Failed` if tasks have failed repeatedly at one position, and otherwise `Wait`.
    fn check_failures(&mut self, poll: &ServicePoll, counts: &TaskCounts<'_>) -> Verdict {
        let ended = |task: &Task| task.status.state > TaskState::Running;
        let old = self.already_ended.get_or_insert_with(|| {
            poll.tasks
                .iter()
                .filter(|task| ended(task))
                .map(|task| task.id.clone())
                .collect()
        });
        for task in poll.tasks.iter().filter(|task| !old.contains(&task.id)) {
            if matches!(task.status.state, TaskState::Failed | TaskState::Rejected) {
                self.failures
                    .entry(task_position(&poll.service, task))
                    .or_default()
                    .insert(task.id.clone());
            }
        }
        for (position, task) in &counts.positions {
            if matches!(task.status.state, TaskState::Running | TaskState::Complete) {
                self.failures.remove(position);
            }
        }
        let exceeds_limit = |ids: &BTreeSet<String>| ids.len() >= FAILURES_MAX;
        let Some((position, ids)) = self.failures.iter().find(|(_, ids)| exceeds_limit(ids)) else {
            return Verdict::Wait;
        };
        let last = poll
            .tasks
            .iter()
            .filter(|task| ids.contains(&task.id))
            .max_by_key(|task| task.created_at);
        let desired = counts.desired.unwrap_or(0);
        let text = last.map(failure_text).unwrap_or_default();
        let reason = format!(
            "{} of {} running; {position} failed {} times, most recently with: {text}",
            counts.done,
            counted(desired, "task"),
            ids.len(),
        );
        Verdict::Failed { reason }
    }
}

impl std::fmt::Display for TaskPosition {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Slot(slot) => write!(out, "slot {slot}"),
            Self::Node(node) => write!(out, "the task on node {}", short_id(node)),
        }
    }
}

/// Returns a failure reason once a global job's tasks are all complete or stopped and some were stopped, because those
/// are not replaced.
fn job_interruption(poll: &ServicePoll, counts: &TaskCounts<'_>) -> Option<String> {
    poll.service.spec.mode.global_job.as_ref()?;
    let is_stopped = |task: &Task| {
        task.desired_state >= TaskState::Shutdown
            && !matches!(
                task.status.state,
                TaskState::Complete | TaskState::Failed | TaskState::Rejected
            )
    };
    let stopped: Vec<&str> = counts
        .positions
        .values()
        .filter(|task| is_stopped(task))
        .map(|task| short_id(&task.node_id))
        .collect();
    let (done, desired) = (counts.done, counts.positions.len());
    (!stopped.is_empty() && done + stopped.len() == desired).then(|| {
        format!(
            "{done} out of {desired} complete: the job was interrupted on drained or lost nodes: {}",
            stopped.join(", ")
        )
    })
}

/// Formats a task's error with its desired and actual state.
fn failure_text(task: &Task) -> String {
    let error = if task.status.err.is_empty() {
        &task.status.message
    } else {
        &task.status.err
    };
    format!(
        "{error} (task {}, desired {}, actual {})",
        short_id(&task.id),
        task.desired_state.as_str(),
        task.status.state.as_str()
    )
}

/// Appends the most recent task failure, if any, to the managers' message.
fn with_last_failure(message: String, poll: &ServicePoll) -> String {
    let failed = |task: &&Task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
    match poll.tasks.iter().filter(failed).max_by_key(|task| task.created_at) {
        Some(task) => format!("{message}: {}", failure_text(task)),
        None => message,
    }
}

/// Returns the scheduling error of a pending task, if there is one.
pub(crate) fn scheduling_error(poll: &ServicePoll) -> Option<&str> {
    let is_unschedulable = |task: &&Task| task.status.state == TaskState::Pending && !task.status.err.is_empty();
    poll.tasks
        .iter()
        .find(is_unschedulable)
        .map(|task| task.status.err.as_str())
}

/// Returns why a started task is not ready, such as a closed port.
pub(crate) fn start_error(poll: &ServicePoll) -> Option<&str> {
    let is_held_up = |task: &&Task| task.status.state == TaskState::Starting && !task.status.err.is_empty();
    poll.tasks.iter().find(is_held_up).map(|task| task.status.err.as_str())
}

/// Describes tasks that exited on their own while the service is short of tasks.
#[derive(Debug)]
pub(crate) struct EndedTasks<'a> {
    /// A task that is the newest at its position, preferring one that failed.
    pub(crate) task: &'a Task,
    /// Whether every missing task has ended and none is still starting.
    pub(crate) all_ended: bool,
}

/// Finds tasks that exited on their own. Whether they are replaced depends on the restart policy, which the managers
/// evaluate.
pub(crate) fn ended_tasks(poll: &ServicePoll) -> Option<EndedTasks<'_>> {
    let (service, job) = (&poll.service, is_job(&poll.service));
    let state = service.update_status.as_ref().and_then(|status| status.state);
    if !job && matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted)) {
        // The rolling update detects the failure and applies its failure action.
        return None;
    }
    let counts = count_tasks(poll);
    let desired = counts.desired?;
    let last = if job { TaskState::Complete } else { TaskState::Running };
    let is_live = |task: &&&Task| task.status.state <= last && task.desired_state <= last;
    if counts.positions.values().filter(is_live).count() >= desired {
        return None;
    }
    let mut newest: BTreeMap<TaskPosition, &Task> = BTreeMap::new();
    for task in poll.tasks.iter().filter(|task| is_relevant(poll, task, job)) {
        let known = newest.entry(task_position(service, task)).or_insert(task);
        if task.created_at > known.created_at {
            *known = task;
        }
    }
    newest.retain(|_, task| match task.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        state => state == TaskState::Complete && !job,
    });
    let all_ended = counts.done + newest.len() >= desired;
    // Failed states sort after Complete, so this prefers a failure.
    newest
        .into_values()
        .max_by_key(|task| task.status.state)
        .map(|task| EndedTasks { task, all_ended })
}

fn monitor(service: &Service) -> Duration {
    let monitor = service
        .spec
        .update_config
        .as_ref()
        .and_then(|config| u64::try_from(config.monitor).ok());
    monitor
        .filter(|nanoseconds| *nanoseconds > 0)
        .map_or(STABLE_FOR, Duration::from_nanos)
}

fn task_position(service: &Service, task: &Task) -> TaskPosition {
    if is_by_node(&service.spec.mode) {
        TaskPosition::Node(task.node_id.clone())
    } else {
        TaskPosition::Slot(task.slot)
    }
}

/// Returns whether the mode runs one task per node instead of one per slot.
pub(crate) fn is_by_node(mode: &ServiceMode) -> bool {
    mode.global.is_some() || mode.global_job.is_some()
}

fn is_job(service: &Service) -> bool {
    service.spec.mode.replicated_job.is_some() || service.spec.mode.global_job.is_some()
}

fn count_tasks(poll: &ServicePoll) -> TaskCounts<'_> {
    let mode = &poll.service.spec.mode;
    let job = is_job(&poll.service);
    let mut positions: BTreeMap<TaskPosition, &Task> = BTreeMap::new();
    for task in poll.tasks.iter().filter(|task| is_relevant(poll, task, job)) {
        let entry = positions.entry(task_position(&poll.service, task)).or_insert(task);
        // Lower states win, because the current task matters more than finished ones.
        let rank = |task: &Task| {
            if job {
                (task.status.state, task.status.state)
            } else {
                (task.desired_state, task.status.state)
            }
        };
        if rank(task) < rank(entry) {
            *entry = task;
        }
    }
    let finished = |task: &&&Task| match job {
        true => task.status.state == TaskState::Complete,
        false => task.status.state == TaskState::Running && task.desired_state <= TaskState::Running,
    };
    let done = positions.values().filter(finished).count();
    let desired = match (&mode.replicated, &mode.replicated_job) {
        _ if is_stopped(&poll.service.spec) => Some(0),
        (Some(replicated), _) => Some(replicated.replicas.unwrap_or(1)),
        (_, Some(job)) => Some(job.total_completions.unwrap_or(1)),
        // All tasks of a global service are created at once, so the existing ones give the desired count.
        _ if !is_by_node(mode) => Some(1),
        _ => (!positions.is_empty()).then_some(positions.len() as u64),
    };
    TaskCounts {
        positions,
        done,
        desired: desired.map(|desired| usize::try_from(desired).unwrap_or(usize::MAX)),
    }
}

/// Returns whether a task reflects the current state. Tasks of an earlier job run do not. Nor do tasks on a down node,
/// unless they are job tasks that no other task will replace.
fn is_relevant(poll: &ServicePoll, task: &Task, job: bool) -> bool {
    let known = |state: TaskState| state <= TaskState::Rejected;
    let is_last = job && (is_by_node(&poll.service.spec.mode) || task.status.state == TaskState::Complete);
    let active = is_last || task.node_id.is_empty() || poll.nodes.contains(&task.node_id);
    let iteration = poll.service.job_status.as_ref().map(|status| status.job_iteration);
    known(task.desired_state) && known(task.status.state) && active && (!job || task.job_iteration == iteration)
}

fn lines(poll: &ServicePoll, counts: &TaskCounts<'_>) -> Vec<Line> {
    let job = is_job(&poll.service);
    let rolls_back =
        poll.service.update_status.as_ref().and_then(|status| status.state) == Some(UpdateState::RollbackStarted);
    let head = if job { "job progress" } else { "overall progress" };
    let Some(desired) = counts.desired else {
        return vec![Line::new(head, "waiting for new tasks")];
    };
    let done = counts.done;
    let text = match (job, rolls_back) {
        (true, _) => format!("{done} out of {desired} complete"),
        (false, true) => format!("rolling back update: {done} out of {desired} tasks"),
        (false, false) => format!("{done} out of {desired} tasks"),
    };
    let mut lines = vec![Line::new(head, text)];
    if desired > PROGRESS_LINES_MAX {
        return lines;
    }
    for (index, (position, task)) in counts.positions.iter().enumerate().take(desired) {
        let id = match position {
            TaskPosition::Slot(_) => format!("{}/{desired}", index + 1),
            TaskPosition::Node(node) => short_id(node).to_owned(),
        };
        lines.push(task_line(id, task, job));
    }
    for index in counts.positions.len()..desired {
        lines.push(Line::new(format!("{}/{desired}", index + 1), ""));
    }
    lines
}

fn task_line(id: String, task: &Task, job: bool) -> Line {
    if !task.status.err.is_empty() {
        let text = ellipsis(&task.status.err.replace('\n', " "), PROGRESS_ERROR_WIDTH);
        return Line::new(id, text);
    }
    let last = if job { TaskState::Complete } else { TaskState::Running };
    let bar = (task.status.state <= last).then_some((task.status.state as u64 + 1, last as u64 + 1));
    Line {
        bar,
        ..Line::new(id, task.status.state.as_str())
    }
}

#[cfg(test)]
#[path = "progress/tests.rs"]
mod tests;
