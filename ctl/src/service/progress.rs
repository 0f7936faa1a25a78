//! What a service looks like while it converges, and when that has gone well or badly: pure decisions over what the
//! API answers. `watch` asks and shows; nothing here does either.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_api::types::{Service, ServiceMode, Task, TaskState, UpdateState};

use crate::limits::{FAILURES_MAX, PROGRESS_ERROR_WIDTH, PROGRESS_LINES_MAX, STABLE_FOR};
use crate::output::human::{ellipsis, short_id};
use crate::output::screen::Line;

/// One answer of the API about a service.
#[derive(Debug)]
pub(crate) struct Look {
    pub(crate) service: Service,
    /// The tasks of its present spec.
    pub(crate) tasks: Vec<Task>,
    /// The nodes that are not down.
    pub(crate) nodes: BTreeSet<String>,
}

/// What the user wanted, which decides what counts as failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Goal {
    /// The spec that was sent.
    Forward,
    /// The spec before it: here a completed rollback is success.
    Rollback,
}

/// What a look means.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Wait,
    Converged,
    JobComplete,
    /// A job waits for its time.
    Scheduled {
        message: String,
    },
    Paused {
        operation: &'static str,
        message: String,
    },
    RolledBack {
        message: String,
    },
    Failed {
        reason: String,
    },
    /// A global job has ended, but on some nodes it was stopped before its end.
    CutShort {
        reason: String,
    },
}

/// Follows one service from look to look.
#[derive(Debug)]
pub(crate) struct Progress {
    goal: Goal,
    converged_since: Option<Duration>,
    wavered: bool,
    /// Tasks that had ended before we began to look: their failures are not news.
    old: Option<BTreeSet<String>>,
    /// Tasks of each place that failed since it last ran.
    failures: BTreeMap<Place, BTreeSet<String>>,
}

/// Where a task stands: its slot, or its node in a global service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Place {
    Slot(u64),
    Node(String),
}

/// Tasks of one look, counted.
struct Survey<'a> {
    /// The task that matters at each place.
    places: BTreeMap<Place, &'a Task>,
    done: usize,
    /// Not known while a global service has no tasks yet.
    wanted: Option<usize>,
}

impl Progress {
    pub(crate) fn new(goal: Goal) -> Self {
        Self { goal, converged_since: None, wavered: false, old: None, failures: BTreeMap::new() }
    }

    /// Has the service what it should have, if not for long enough yet?
    pub(crate) fn is_converged(&self) -> bool {
        self.converged_since.is_some()
    }

    /// Takes one look into account. `now` counts from any fixed moment.
    pub(crate) fn observe(&mut self, now: Duration, look: &Look) -> (Vec<Line>, Verdict) {
        let survey = survey(look);
        let mut lines = lines(look, &survey);
        let job = look.service.job_status.as_ref();
        let status = look.service.update_status.as_ref();
        let state = status.and_then(|status| status.state);
        let message = || status.map(|status| status.message.clone()).unwrap_or_default();
        match state {
            Some(UpdateState::Paused) => {
                return (lines, Verdict::Paused { operation: "update", message: with_last_failure(message(), look) });
            }
            Some(UpdateState::RollbackPaused) => {
                return (lines, Verdict::Paused { operation: "rollback", message: with_last_failure(message(), look) });
            }
            Some(UpdateState::RollbackStarted) => lines.insert(0, Line::new("rollback", message())),
            Some(UpdateState::RollbackCompleted) if self.goal == Goal::Forward => {
                return (lines, Verdict::RolledBack { message: message() });
            }
            _ => {}
        }
        let is_under_way = matches!(state, None | Some(UpdateState::Updating));
        if !is_under_way && job.is_some_and(|job| job.next_execution.is_some()) {
            return (lines, Verdict::Scheduled { message: message() });
        }
        let has_all = survey.wanted == Some(survey.done);
        // Only the tasks tell of a job: it has nothing that would be rolled out or back step by step.
        if has_all && job.is_some() {
            return (lines, Verdict::JobComplete);
        }
        if let Some(reason) = cut_short(look, &survey) {
            return (lines, Verdict::CutShort { reason });
        }
        let converged = has_all && state != Some(UpdateState::RollbackStarted);
        let settled = matches!(state, Some(UpdateState::Completed | UpdateState::RollbackCompleted));
        let verdict = match self.settle(now, converged, monitor(&look.service), settled) {
            Ok(()) => Verdict::Converged,
            Err(verify) => {
                lines.extend(verify.map(|text| Line::new("verify", text)));
                self.failed(look, &survey)
            }
        };
        (lines, verdict)
    }

    /// Is it converged for long enough? If not, what the verify line says. An update that the manager itself calls
    /// completed has been watched by it already.
    fn settle(
        &mut self,
        now: Duration,
        converged: bool,
        monitor: Duration,
        settled: bool,
    ) -> Result<(), Option<String>> {
        if !converged {
            self.wavered |= self.converged_since.take().is_some();
            return Err(self.wavered.then(|| "Detected task failure".to_owned()));
        }
        self.wavered = false;
        let since = *self.converged_since.get_or_insert(now);
        let left = monitor.saturating_sub(now.saturating_sub(since));
        if settled || left.is_zero() {
            return Ok(());
        }
        // The second that is running counts whole.
        let seconds = left.as_nanos().div_ceil(1_000_000_000);
        Err(Some(format!("Waiting {seconds} seconds to verify that tasks are stable...")))
    }

    /// Gives up on a service whose tasks fail over and over at one place, or that has nothing left to start.
    fn failed(&mut self, look: &Look, survey: &Survey<'_>) -> Verdict {
        let ended = |task: &Task| task.status.state > TaskState::Running;
        let old = self
            .old
            .get_or_insert_with(|| look.tasks.iter().filter(|task| ended(task)).map(|task| task.id.clone()).collect());
        for task in look.tasks.iter().filter(|task| !old.contains(&task.id)) {
            if matches!(task.status.state, TaskState::Failed | TaskState::Rejected) {
                self.failures.entry(place(&look.service, task)).or_default().insert(task.id.clone());
            }
        }
        for (place, task) in &survey.places {
            if matches!(task.status.state, TaskState::Running | TaskState::Complete) {
                self.failures.remove(place);
            }
        }
        let count = |ids: &BTreeSet<String>| ids.len() >= FAILURES_MAX;
        let Some((place, ids)) = self.failures.iter().find(|(_, ids)| count(ids)) else { return Verdict::Wait };
        let last = look.tasks.iter().filter(|task| ids.contains(&task.id)).max_by_key(|task| task.created_at);
        let wanted = survey.wanted.unwrap_or(0);
        let text = last.map(failure_text).unwrap_or_default();
        let reason = format!(
            "{} of {wanted} tasks running; {place} failed {} times, the last time because: {text}",
            survey.done,
            ids.len(),
        );
        Verdict::Failed { reason }
    }
}

impl std::fmt::Display for Place {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Slot(slot) => write!(out, "slot {slot}"),
            Self::Node(node) => write!(out, "the task on node {}", short_id(node)),
        }
    }
}

/// Where a global job's tasks were stopped, once the others are done: none follows them.
fn cut_short(look: &Look, survey: &Survey<'_>) -> Option<String> {
    look.service.spec.mode.global_job.as_ref()?;
    let is_stopped = |task: &Task| {
        task.desired_state >= TaskState::Shutdown
            && !matches!(task.status.state, TaskState::Complete | TaskState::Failed | TaskState::Rejected)
    };
    let stopped: Vec<&str> =
        survey.places.values().filter(|task| is_stopped(task)).map(|task| short_id(&task.node_id)).collect();
    let (done, wanted) = (survey.done, survey.places.len());
    (!stopped.is_empty() && done + stopped.len() == wanted).then(|| {
        format!(
            "{done} out of {wanted} complete: it was cut short where a node was drained or lost: {}",
            stopped.join(", ")
        )
    })
}

/// Desired and actual state of a task, and its error.
fn failure_text(task: &Task) -> String {
    let error = if task.status.err.is_empty() { &task.status.message } else { &task.status.err };
    format!(
        "{error} (task {}, desired {}, actual {})",
        short_id(&task.id),
        task.desired_state.as_str(),
        task.status.state.as_str()
    )
}

/// What the manager says, and the task that failed last, if one did.
fn with_last_failure(message: String, look: &Look) -> String {
    let failed = |task: &&Task| matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
    match look.tasks.iter().filter(failed).max_by_key(|task| task.created_at) {
        Some(task) => format!("{message}: {}", failure_text(task)),
        None => message,
    }
}

/// Why a task that waits has no node, if one does.
pub(crate) fn unplaceable(look: &Look) -> Option<&str> {
    let waits = |task: &&Task| task.status.state == TaskState::Pending && !task.status.err.is_empty();
    look.tasks.iter().find(waits).map(|task| task.status.err.as_str())
}

/// Tasks that ended by themselves while the service lacks some.
#[derive(Debug)]
pub(crate) struct Ended<'a> {
    /// The newest of its place; one that failed, if any did.
    pub(crate) task: &'a Task,
    /// Whether all that is lacking has ended, and nothing is still on its way.
    pub(crate) is_all: bool,
}

/// What has ended. Whether others take its place depends on the restart policy, which the managers know how to read.
pub(crate) fn ended(look: &Look) -> Option<Ended<'_>> {
    let (service, job) = (&look.service, is_job(&look.service));
    let state = service.update_status.as_ref().and_then(|status| status.state);
    if !job && matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted)) {
        // The update sees the failure, and decides what it leads to.
        return None;
    }
    let survey = survey(look);
    let wanted = survey.wanted?;
    let last = if job { TaskState::Complete } else { TaskState::Running };
    let stands = |task: &&&Task| task.status.state <= last && task.desired_state <= last;
    if survey.places.values().filter(stands).count() >= wanted {
        return None;
    }
    let mut newest: BTreeMap<Place, &Task> = BTreeMap::new();
    for task in look.tasks.iter().filter(|task| counts(look, task, job)) {
        let known = newest.entry(place(service, task)).or_insert(task);
        if task.created_at > known.created_at {
            *known = task;
        }
    }
    newest.retain(|_, task| match task.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        state => state == TaskState::Complete && !job,
    });
    let is_all = survey.done + newest.len() >= wanted;
    // A failure is a later state than a good end.
    newest.into_values().max_by_key(|task| task.status.state).map(|task| Ended { task, is_all })
}

fn monitor(service: &Service) -> Duration {
    let monitor = service.spec.update_config.as_ref().and_then(|config| u64::try_from(config.monitor).ok());
    monitor.filter(|nanoseconds| *nanoseconds > 0).map_or(STABLE_FOR, Duration::from_nanos)
}

fn place(service: &Service, task: &Task) -> Place {
    if is_by_node(&service.spec.mode) { Place::Node(task.node_id.clone()) } else { Place::Slot(task.slot) }
}

/// Whether there is a task for each node, and not for each slot.
pub(crate) fn is_by_node(mode: &ServiceMode) -> bool {
    mode.global.is_some() || mode.global_job.is_some()
}

fn is_job(service: &Service) -> bool {
    service.spec.mode.replicated_job.is_some() || service.spec.mode.global_job.is_some()
}

fn survey(look: &Look) -> Survey<'_> {
    let mode = &look.service.spec.mode;
    let job = is_job(&look.service);
    let mut places: BTreeMap<Place, &Task> = BTreeMap::new();
    for task in look.tasks.iter().filter(|task| counts(look, task, job)) {
        let entry = places.entry(place(&look.service, task)).or_insert(task);
        // The lower states win: what is still to come matters, not what was.
        let rank = |task: &Task| {
            if job { (task.status.state, task.status.state) } else { (task.desired_state, task.status.state) }
        };
        if rank(task) < rank(entry) {
            *entry = task;
        }
    }
    let finished = |task: &&&Task| match job {
        true => task.status.state == TaskState::Complete,
        false => task.status.state == TaskState::Running && task.desired_state <= TaskState::Running,
    };
    let done = places.values().filter(finished).count();
    let wanted = match (&mode.replicated, &mode.replicated_job) {
        (Some(replicated), _) => Some(replicated.replicas.unwrap_or(1)),
        (_, Some(job)) => Some(job.total_completions.unwrap_or(1)),
        // All tasks of a global service are made at once, so that those there are tell how many it should have.
        _ if !is_by_node(mode) => Some(1),
        _ => (!places.is_empty()).then_some(places.len() as u64),
    };
    Survey { places, done, wanted: wanted.map(|wanted| usize::try_from(wanted).unwrap_or(usize::MAX)) }
}

/// Does a task say anything about the present state? Not one of an earlier run, nor one on a node that is down, unless no
/// other does its part of a job.
fn counts(look: &Look, task: &Task, job: bool) -> bool {
    let known = |state: TaskState| state <= TaskState::Rejected;
    let is_last = job && (is_by_node(&look.service.spec.mode) || task.status.state == TaskState::Complete);
    let active = is_last || task.node_id.is_empty() || look.nodes.contains(&task.node_id);
    let iteration = look.service.job_status.as_ref().map(|status| status.job_iteration);
    known(task.desired_state) && known(task.status.state) && active && (!job || task.job_iteration == iteration)
}

fn lines(look: &Look, survey: &Survey<'_>) -> Vec<Line> {
    let job = is_job(&look.service);
    let rolls_back =
        look.service.update_status.as_ref().and_then(|status| status.state) == Some(UpdateState::RollbackStarted);
    let head = if job { "job progress" } else { "overall progress" };
    let Some(wanted) = survey.wanted else { return vec![Line::new(head, "waiting for new tasks")] };
    let done = survey.done;
    let text = match (job, rolls_back) {
        (true, _) => format!("{done} out of {wanted} complete"),
        (false, true) => format!("rolling back update: {done} out of {wanted} tasks"),
        (false, false) => format!("{done} out of {wanted} tasks"),
    };
    let mut lines = vec![Line::new(head, text)];
    if wanted > PROGRESS_LINES_MAX {
        return lines;
    }
    for (index, (place, task)) in survey.places.iter().enumerate().take(wanted) {
        let id = match place {
            Place::Slot(_) => format!("{}/{wanted}", index + 1),
            Place::Node(node) => short_id(node).to_owned(),
        };
        lines.push(task_line(id, task, job));
    }
    for index in survey.places.len()..wanted {
        lines.push(Line::new(format!("{}/{wanted}", index + 1), ""));
    }
    lines
}

fn task_line(id: String, task: &Task, job: bool) -> Line {
    if !task.status.err.is_empty() {
        let text = ellipsis(&task.status.err.replace('\n', " "), PROGRESS_ERROR_WIDTH);
        return Line { id, text, bar: None };
    }
    let last = if job { TaskState::Complete } else { TaskState::Running };
    let bar = (task.status.state <= last).then_some((task.status.state as u64 + 1, last as u64 + 1));
    Line { id, text: task.status.state.as_str().to_owned(), bar }
}

#[cfg(test)]
#[path = "progress/tests.rs"]
mod tests;
