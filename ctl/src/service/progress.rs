//! Evaluates a service's convergence from API responses, producing progress lines and a verdict. This module is pure;
//! `watch` does the polling and the output.
//!
//! Task states are compared by their order in a task's life: the states before `Running` lead up to it, and those after
//! it, from `Complete` on, are the ways in which a task has ended. A task is *done* when it has reached its
//! [`target_state`].

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::types::{Service, ServiceMode, ServiceSpec, Task, TaskState, UpdateState, Version};
use shoal_client::limits::{FAILURES_MAX, STABLE_FOR};
use shoal_client::services::is_stopped;
use shoal_console::error::daemon_text;
use shoal_console::human::{ellipsis, short_id};
use shoal_console::screen::{COUNTDOWN, Line};
use shoal_syntax::human::counted;
use shoal_syntax::label::{SCHEDULE, SCHEDULE_HISTORY};
use shoal_syntax::reason::UpdateReason;

use crate::limits::{PROGRESS_ERROR_WIDTH, PROGRESS_LINES_MAX};

/// The state of a service at one poll.
#[derive(Debug)]
pub(crate) struct ServicePoll {
    pub(crate) service: Service,
    /// The tasks of its current spec, or all of them while [`Progress::follows_forced_run`].
    pub(crate) tasks: Vec<Task>,
    /// The nodes that are not down.
    pub(crate) nodes: BTreeSet<String>,
}

/// The user's goal, which determines what counts as failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// Reach the spec that was sent.
    Update,
    /// Like `Update`, and the run of a scheduled job that it starts must succeed. The value is the `ForceUpdate`
    /// counter of the spec that was sent.
    ForcedRun(u64),
    /// Like `Update`, without the monitor period.
    Start,
    /// Return to the previous spec, so a completed rollback is a success.
    Rollback,
}

impl Goal {
    /// Returns the goal of an update with `--force`. A job that is stopped or scaled to 0 skips the run.
    pub(crate) fn of_forced_update(spec: &ServiceSpec) -> Self {
        let completions = spec.mode.replicated_job.as_ref().and_then(|job| job.total_completions);
        if spec.labels.contains_key(SCHEDULE) && !is_stopped(spec) && completions != Some(0) {
            Self::ForcedRun(spec.task_template.force_update)
        } else {
            Self::Update
        }
    }

    fn is_forced_run(self) -> bool {
        matches!(self, Self::ForcedRun(_))
    }
}

/// The outcome of one poll.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Wait,
    /// The forced run is still in progress. The results of the job's other runs must be ignored.
    AwaitsRun,
    Converged,
    JobComplete,
    /// The label `shoal.stopped` keeps the job from running.
    JobStopped,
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
    /// The forced run has ended without success.
    RunFailed {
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
    /// Whether the service had converged, and has lost a task since.
    regressed: bool,
    /// The tasks that had already ended at the first check for failures, whose failures are ignored. `None` until then.
    already_ended: Option<BTreeSet<String>>,
    /// For each position, the IDs of the tasks that have failed since a task last ran or completed there.
    failures: BTreeMap<TaskPosition, BTreeSet<String>>,
    /// The first run of a scheduled job that was seen with a task of the current spec.
    awaited_run: Option<AwaitedRun>,
}

#[derive(Debug)]
struct AwaitedRun {
    iteration: Version,
    /// The job as it was when the run was first seen. A later update may scale it.
    job: Service,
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
    /// The number of positions whose task is running or, in a job, complete.
    done: usize,
    /// The desired number of tasks. Unknown while a global service has no tasks yet.
    desired: Option<usize>,
}

/// Whether a service has stayed converged for its monitor period.
enum Stability {
    NotConverged,
    /// The service had converged, and has lost a task since.
    Regressed,
    Verifying {
        left: Duration,
    },
    Stable,
}

impl Progress {
    pub(crate) fn new(goal: Goal) -> Self {
        Self {
            goal,
            converged_since: None,
            regressed: false,
            already_ended: None,
            failures: BTreeMap::new(),
            awaited_run: None,
        }
    }

    /// Returns whether the service is currently converged, even if the monitor period has not passed yet.
    pub(crate) fn is_converged(&self) -> bool {
        self.converged_since.is_some()
    }

    /// Returns whether a forced run has been seen. It continues with its own spec if the job is updated again.
    pub(crate) fn follows_forced_run(&self) -> bool {
        self.goal.is_forced_run() && self.awaited_run.is_some()
    }

    /// Processes one poll. `now` is measured from any fixed point in time.
    pub(crate) fn observe(&mut self, now: Duration, poll: &ServicePoll) -> (Vec<Line>, Verdict) {
        let counts = count_tasks(poll);
        // A canary runs the new spec beside the old one, on a share of the traffic. Meanwhile the managers' message
        // replaces the task lines, unless the service wants no tasks.
        if let Some(canary) = &poll.service.canary
            && counts.desired != Some(0)
        {
            // A canary without a share of the traffic is a blue-green release, which the user must promote.
            let awaits_user = canary.percent == 0.0 && canary.stage == "ready";
            // Once the canary gets traffic, the message includes request counts, which change with every poll.
            let line = Line {
                changes_often: canary.stage != "starting" && !awaits_user,
                ..Line::new("update", update_message(&poll.service))
            };
            let verdict = if awaits_user {
                Verdict::AwaitsPromotion
            } else {
                Verdict::Wait
            };
            return (vec![line], verdict);
        }
        let mut lines = Vec::new();
        if let Some(line) = update_line(&poll.service) {
            lines.push(line);
        }
        lines.extend(task_lines(poll, &counts));
        if let Some(verdict) = self
            .update_verdict(poll)
            .or_else(|| self.withdrawn_run_verdict(poll))
            .or_else(|| self.overtaken_run_verdict(poll))
            .or_else(|| job_verdict(poll, &counts, self.goal))
        {
            return (lines, verdict);
        }
        match self.check_stable(now, &poll.service, &counts) {
            Stability::Stable => return (lines, Verdict::Converged),
            Stability::NotConverged => {}
            Stability::Regressed => lines.push(Line::new("verify", "Detected task failure")),
            Stability::Verifying { left } => {
                let seconds = left.as_nanos().div_ceil(1_000_000_000);
                let text = format!("{COUNTDOWN}{seconds} seconds to verify that tasks are stable...");
                lines.push(Line::new("verify", text));
            }
        }
        self.record_failures(poll, &counts);
        (lines, self.failure_verdict(poll, &counts))
    }

    /// Returns the verdict if the managers have paused the update, or rolled it back against the goal.
    fn update_verdict(&self, poll: &ServicePoll) -> Option<Verdict> {
        let service = &poll.service;
        let paused = |operation| Verdict::Paused {
            operation,
            message: with_last_failure(update_message(service), poll),
        };
        match update_state(service)? {
            UpdateState::Paused => Some(paused("update")),
            UpdateState::RollbackPaused => Some(paused("rollback")),
            UpdateState::RollbackCompleted if self.goal != Goal::Rollback => Some(Verdict::RolledBack {
                message: update_message(service),
                had_canary: update_reason(service) == Some(UpdateReason::CanaryFailed),
            }),
            UpdateState::Updating
            | UpdateState::Completed
            | UpdateState::RollbackStarted
            | UpdateState::RollbackCompleted => None,
        }
    }

    /// Returns a failure if the job has changed so that its forced run, which may wait for an earlier one, cannot begin.
    fn withdrawn_run_verdict(&self, poll: &ServicePoll) -> Option<Verdict> {
        let Goal::ForcedRun(requested) = self.goal else {
            return None;
        };
        if self.awaited_run.is_some() {
            return None;
        }
        let reason = if poll.service.spec.task_template.force_update < requested {
            "the job was rolled back before this run began, and runs with its earlier spec instead"
        } else if desired_tasks(&poll.service, 0) == Some(0) {
            "the job was stopped or scaled to 0 before this run began; the run may still begin if that is undone"
        } else {
            return None;
        };
        let reason = reason.to_owned();
        Some(Verdict::RunFailed { reason })
    }

    /// Returns the verdict once another run has followed the awaited run of a scheduled job, or the job has been scaled.
    /// A job whose runs follow each other without a gap never waits for its next run.
    fn overtaken_run_verdict(&mut self, poll: &ServicePoll) -> Option<Verdict> {
        let status = poll.service.job_status.as_ref()?;
        let tasks_of = |run| Vec::from_iter(poll.tasks.iter().filter(|task| task.job_iteration == Some(run)));
        if self.awaited_run.is_none() && status.next_execution.is_some() && !tasks_of(status.job_iteration).is_empty() {
            self.awaited_run = Some(AwaitedRun {
                iteration: status.job_iteration,
                job: poll.service.clone(),
            });
        }
        let run = self.awaited_run.as_ref()?;
        let tasks = tasks_of(run.iteration);
        let is_forced = self.goal.is_forced_run();
        // Later runs have pushed the result out of a short history.
        if tasks.is_empty() {
            self.awaited_run = None;
            let reason = format!(
                "the run's result is unknown, because a later run has removed it: if the job is still scheduled, raise \
                 {SCHEDULE_HISTORY}"
            );
            return is_forced.then_some(Verdict::RunFailed { reason });
        }
        let was_scaled = desired_tasks(&run.job, 0) != desired_tasks(&poll.service, 0);
        if run.iteration == status.job_iteration && !was_scaled {
            return None;
        }
        // If runs may overlap, a later one can succeed although the forced one fails.
        if tasks.iter().any(|task| task.status.state <= TaskState::Running) {
            return is_forced.then_some(Verdict::AwaitsRun);
        }
        if is_forced && let Some(reason) = run_failure(&run.job, &tasks) {
            return Some(Verdict::RunFailed { reason });
        }
        let message = update_message(&poll.service);
        Some(Verdict::Scheduled { message })
    }

    /// Records whether the service has all its tasks, and returns how long it must still keep them.
    fn check_stable(&mut self, now: Duration, service: &Service, counts: &TaskCounts<'_>) -> Stability {
        let state = update_state(service);
        let is_converged = counts.has_all() && state != Some(UpdateState::RollbackStarted);
        if !is_converged {
            self.regressed |= self.is_converged();
            self.converged_since = None;
            return if self.regressed {
                Stability::Regressed
            } else {
                Stability::NotConverged
            };
        }
        self.regressed = false;
        let since = *self.converged_since.get_or_insert(now);
        let left = monitor_period(service).saturating_sub(now.saturating_sub(since));
        // The managers have already monitored an update that they report as completed.
        let was_monitored = matches!(state, Some(UpdateState::Completed | UpdateState::RollbackCompleted));
        if self.goal == Goal::Start || was_monitored || left.is_zero() {
            Stability::Stable
        } else {
            Stability::Verifying { left }
        }
    }

    /// Adds the newly failed tasks to `self.failures`, and clears the positions that have recovered.
    fn record_failures(&mut self, poll: &ServicePoll, counts: &TaskCounts<'_>) {
        let already_ended = self.already_ended.get_or_insert_with(|| ids_of_ended_tasks(poll));
        for task in poll.tasks.iter().filter(|task| !already_ended.contains(&task.id)) {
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
    }

    /// Returns `Failed` if tasks have failed repeatedly at one position, and otherwise `Wait`.
    fn failure_verdict(&self, poll: &ServicePoll, counts: &TaskCounts<'_>) -> Verdict {
        let exceeds_limit = |ids: &BTreeSet<String>| ids.len() >= FAILURES_MAX;
        let Some((position, ids)) = self.failures.iter().find(|(_, ids)| exceeds_limit(ids)) else {
            return Verdict::Wait;
        };
        let last_failure = poll
            .tasks
            .iter()
            .filter(|task| ids.contains(&task.id))
            .max_by_key(|task| task.created_at);
        let desired = counts.desired.unwrap_or(0);
        let text = last_failure.map(failure_text).unwrap_or_default();
        let reason = format!(
            "{} of {} running; {position} failed {} times, most recently with: {text}",
            counts.done,
            counted(desired, "task"),
            ids.len(),
        );
        Verdict::Failed { reason }
    }
}

impl TaskCounts<'_> {
    fn has_all(&self) -> bool {
        self.desired == Some(self.done)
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

fn ids_of_ended_tasks(poll: &ServicePoll) -> BTreeSet<String> {
    let ended = poll.tasks.iter().filter(|task| task.status.state > TaskState::Running);
    ended.map(|task| task.id.clone()).collect()
}

fn update_state(service: &Service) -> Option<UpdateState> {
    service.update_status.as_ref()?.state
}

fn update_reason(service: &Service) -> Option<UpdateReason> {
    daemon_text::update_reason(service.update_status.as_ref()?)
}

fn update_message(service: &Service) -> String {
    let status = service.update_status.as_ref();
    status.map(|status| status.message.clone()).unwrap_or_default()
}

/// Returns the line with the managers' message during a rollback, or during an update that involves a canary.
fn update_line(service: &Service) -> Option<Line> {
    let involves_canary = service.canary.is_some() || update_reason(service) == Some(UpdateReason::CanaryPromoted);
    match update_state(service) {
        Some(UpdateState::Updating) if involves_canary => Some(Line::new("update", update_message(service))),
        Some(UpdateState::RollbackStarted) => Some(Line::new("rollback", update_message(service))),
        _ => None,
    }
}

/// Returns the verdict for a job that waits for its next run, has completed, or was interrupted.
fn job_verdict(poll: &ServicePoll, counts: &TaskCounts<'_>, goal: Goal) -> Option<Verdict> {
    let service = &poll.service;
    if let Some(job) = &service.job_status {
        let is_in_progress = matches!(update_state(service), None | Some(UpdateState::Updating));
        if !is_in_progress && job.next_execution.is_some() {
            let message = update_message(service);
            let is_failure = |task: &Task| task.status.state > TaskState::Complete;
            let has_failed = !counts.has_all() && poll.tasks.iter().any(is_failure);
            if goal.is_forced_run() && has_failed {
                return Some(Verdict::Failed { reason: message });
            }
            return Some(Verdict::Scheduled { message });
        }
        // A job has no rolling update or rollback, so only its tasks indicate completion.
        if counts.has_all() && is_stopped(&service.spec) {
            return Some(Verdict::JobStopped);
        }
        if counts.has_all() {
            return Some(Verdict::JobComplete);
        }
    }
    job_interruption(poll, counts).map(|reason| Verdict::JobInterrupted { reason })
}

/// Returns a failure reason unless the tasks of an ended run show that it has succeeded.
fn run_failure(service: &Service, tasks: &[&Task]) -> Option<String> {
    let position = |task: &&Task| task_position(service, task);
    let positions: BTreeSet<TaskPosition> = tasks.iter().map(position).collect();
    let complete = tasks.iter().filter(|task| task.status.state == TaskState::Complete);
    let done: BTreeSet<TaskPosition> = complete.map(position).collect();
    if desired_tasks(service, positions.len()).is_some_and(|desired| done.len() as u64 >= desired) {
        return None;
    }
    let unfinished = tasks.iter().filter(|task| !done.contains(&position(task)));
    Some(match unfinished.max_by_key(|task| task.created_at) {
        Some(task) if task.status.state != TaskState::Shutdown => format!("the run failed: {}", failure_text(task)),
        Some(_) | None => "the run was stopped before it finished".to_owned(),
    })
}

/// Returns a failure reason if a global job cannot finish: the managers have stopped some of its tasks, and all others
/// are complete. A global job's stopped tasks are not replaced, so waiting would not help.
fn job_interruption(poll: &ServicePoll, counts: &TaskCounts<'_>) -> Option<String> {
    let is_global_job = poll.service.spec.mode.global_job.is_some();
    if !is_global_job {
        return None;
    }
    let was_interrupted = |task: &Task| {
        task.desired_state >= TaskState::Shutdown
            && !matches!(
                task.status.state,
                TaskState::Complete | TaskState::Failed | TaskState::Rejected
            )
    };
    let stopped: Vec<&str> = counts
        .positions
        .values()
        .filter(|task| was_interrupted(task))
        .map(|task| short_id(&task.node_id))
        .collect();
    let done = counts.done;
    let desired = counts.positions.len();
    if stopped.is_empty() || done + stopped.len() != desired {
        return None;
    }
    Some(format!(
        "{done} out of {desired} complete: the job was interrupted on drained or lost nodes: {}",
        stopped.join(", ")
    ))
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
    let service = &poll.service;
    let job = is_job(service);
    let state = update_state(service);
    if !job && matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted)) {
        // The rolling update detects the failure and applies its failure action.
        return None;
    }
    let counts = count_tasks(poll);
    let desired = counts.desired?;
    let target = target_state(job);
    let is_live = |task: &Task| task.status.state <= target && task.desired_state <= target;
    if counts.positions.values().filter(|task| is_live(task)).count() >= desired {
        return None;
    }
    let mut newest = newest_tasks(poll);
    // Keep the positions whose newest task has exited on its own. For a job, completing is the goal, and does not
    // count.
    newest.retain(|_, task| match task.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        TaskState::Complete => !job,
        _ => false,
    });
    let all_ended = counts.done + newest.len() >= desired;
    // Failed states sort after Complete, so this prefers a failure.
    newest
        .into_values()
        .max_by_key(|task| task.status.state)
        .map(|task| EndedTasks { task, all_ended })
}

/// Returns the most recently created task at each position.
fn newest_tasks(poll: &ServicePoll) -> BTreeMap<TaskPosition, &Task> {
    let job = is_job(&poll.service);
    let mut by_position: BTreeMap<TaskPosition, &Task> = BTreeMap::new();
    for task in poll.tasks.iter().filter(|task| is_relevant(poll, task, job)) {
        let newest = by_position.entry(task_position(&poll.service, task)).or_insert(task);
        if task.created_at > newest.created_at {
            *newest = task;
        }
    }
    by_position
}

/// Returns how long the service must stay converged.
fn monitor_period(service: &Service) -> Duration {
    let Some(config) = &service.spec.update_config else {
        return STABLE_FOR;
    };
    match u64::try_from(config.monitor) {
        Ok(0) | Err(_) => STABLE_FOR,
        Ok(nanoseconds) => Duration::from_nanos(nanoseconds),
    }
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

/// Returns the state that a task is meant to reach.
fn target_state(job: bool) -> TaskState {
    if job { TaskState::Complete } else { TaskState::Running }
}

fn count_tasks(poll: &ServicePoll) -> TaskCounts<'_> {
    let job = is_job(&poll.service);
    let mut positions: BTreeMap<TaskPosition, &Task> = BTreeMap::new();
    for task in poll.tasks.iter().filter(|task| is_relevant(poll, task, job)) {
        let current = positions.entry(task_position(&poll.service, task)).or_insert(task);
        if is_more_current(task, current, job) {
            *current = task;
        }
    }
    let done = positions.values().filter(|task| is_done(task, job)).count();
    let desired = desired_tasks(&poll.service, positions.len());
    TaskCounts {
        positions,
        done,
        desired: desired.map(|desired| usize::try_from(desired).unwrap_or(usize::MAX)),
    }
}

/// Returns whether `task` represents its position better than `other`. The task with the earlier state does, because a
/// task that is further along is being replaced. Outside jobs, the desired state is compared first.
fn is_more_current(task: &Task, other: &Task, job: bool) -> bool {
    if job {
        task.status.state < other.status.state
    } else {
        (task.desired_state, task.status.state) < (other.desired_state, other.status.state)
    }
}

/// Returns whether a job's task is complete, or another task is running and is not being stopped.
fn is_done(task: &Task, job: bool) -> bool {
    if job {
        task.status.state == TaskState::Complete
    } else {
        task.status.state == TaskState::Running && task.desired_state <= TaskState::Running
    }
}

/// Returns how many tasks the service should have, or `None` for a global service that has no tasks yet.
fn desired_tasks(service: &Service, positions_with_task: usize) -> Option<u64> {
    let mode = &service.spec.mode;
    if is_stopped(&service.spec) {
        Some(0)
    } else if let Some(replicated) = &mode.replicated {
        Some(replicated.replicas.unwrap_or(1))
    } else if let Some(job) = &mode.replicated_job {
        Some(job.total_completions.unwrap_or(1))
    } else if !is_by_node(mode) {
        // A spec without a mode means one replica.
        Some(1)
    } else if positions_with_task == 0 {
        None
    } else {
        // All tasks of a global service are created at once, so the existing ones give the desired count.
        Some(positions_with_task as u64)
    }
}

/// Returns whether a task reflects the current state. Tasks of an earlier job run do not. Nor do tasks on a down node,
/// unless they are job tasks that no other task will replace.
fn is_relevant(poll: &ServicePoll, task: &Task, job: bool) -> bool {
    let is_discarded = |state: TaskState| matches!(state, TaskState::Remove | TaskState::Orphaned);
    if is_discarded(task.desired_state) || is_discarded(task.status.state) {
        return false;
    }
    let is_on_down_node = !task.node_id.is_empty() && !poll.nodes.contains(&task.node_id);
    if !job {
        return !is_on_down_node;
    }
    let is_never_replaced = is_by_node(&poll.service.spec.mode) || task.status.state == TaskState::Complete;
    let will_be_replaced = is_on_down_node && !is_never_replaced;
    let iteration = poll.service.job_status.as_ref().map(|status| status.job_iteration);
    !will_be_replaced && task.job_iteration == iteration
}

/// Returns the line with the total, and one for each position unless there are too many.
fn task_lines(poll: &ServicePoll, counts: &TaskCounts<'_>) -> Vec<Line> {
    let job = is_job(&poll.service);
    let rolls_back = update_state(&poll.service) == Some(UpdateState::RollbackStarted);
    let head = if job { "job progress" } else { "overall progress" };
    let Some(desired) = counts.desired else {
        return vec![Line::new(head, "waiting for new tasks")];
    };
    let done = counts.done;
    let text = if job {
        format!("{done} out of {desired} complete")
    } else if rolls_back {
        format!("rolling back update: {done} out of {desired} tasks")
    } else {
        format!("{done} out of {desired} tasks")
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
    let target = target_state(job);
    // The bar has one step for each state up to the target. A task that is past the target has no bar.
    let bar = if task.status.state <= target {
        Some((task.status.state as u64 + 1, target as u64 + 1))
    } else {
        None
    };
    Line {
        bar,
        ..Line::new(id, task.status.state.as_str())
    }
}

#[cfg(test)]
#[path = "progress/tests.rs"]
mod tests;
