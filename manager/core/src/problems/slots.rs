//! Sums up a service's slots: which run, which wait, and how often their tasks have exited.
//!
//! It reads only the stored tasks, so a new leader reaches the same result.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{RestartCondition, Service, Task, TaskReason, TaskState, Timestamp};
use shoal_syntax::human::counted;

use super::check::Key;
use super::nodes::loss;
use crate::explain::logged_errors;
use crate::limits::{BACKOFF_RESET_AFTER, CRASH_LOOP_WINDOW, LONG_RUN};
use crate::names::node_name;
use crate::predicates::{
    has_failed, has_run_for, is_current, is_live, is_lost, is_stopping, last_logged_error, must_evacuate,
};
use crate::reconcile::readiness::has_closed_route;
use crate::reconcile::scheduler::NoHome;
use crate::store::{Slot, Tables};
use crate::volumes::backed_up::switch_of;

/// Returns whether the task has ended on its own, in a way for which its restart policy replaces it.
#[must_use]
pub fn is_restarted(task: &Task) -> bool {
    has_failed(task) && task.spec.restart.condition != RestartCondition::None
}

/// A task that should run and does not.
pub(super) struct Blocked<'a> {
    pub(super) task: &'a Task,
    /// The problem of the lost node on which the slot last ran, or for whose report it waits.
    pub(super) lost_node: Option<Key>,
}

/// The summary of one service's slots.
#[derive(Default)]
pub(super) struct Slots<'a> {
    /// How many slots have a running task.
    pub(super) running: usize,
    /// How many other slots have a task that runs, but is unhealthy or cannot serve the service's routes.
    pub(super) unready: usize,
    /// How many slots have a task that has exited with 0 and is not replaced.
    pub(super) completed: usize,
    /// One of those tasks seems meant to keep running.
    pub(super) has_quit: bool,
    /// Some slot runs a task that is not merely between two crashes.
    pub(super) has_steady_task: bool,
    pub(super) blocked: Vec<Blocked<'a>>,
    /// The tasks that are starting without any sign of trouble.
    pub(super) starting: Vec<&'a Task>,
    /// The number of recent exits of tasks with the current spec, in all slots together.
    pub(super) exits: usize,
    /// The highest number of such exits in one slot.
    pub(super) slot_exits: usize,
    pub(super) last_exit: Timestamp,
    /// The tasks with the current spec that have failed, at any time.
    pub(super) failed: Vec<&'a Task>,
    /// Exits before this time are not counted.
    counts_from: Timestamp,
}

impl<'a> Slots<'a> {
    pub(super) fn of(tables: &'a Tables, service: &Service, now: Timestamp) -> Self {
        Self::counting_from(tables, service, Timestamp::default(), now)
    }

    /// Like [`Self::of`], but leaves out the exits before `counts_from`.
    pub(super) fn counting_from(tables: &'a Tables, service: &Service, counts_from: Timestamp, now: Timestamp) -> Self {
        let mut slots = Self {
            counts_from,
            ..Self::default()
        };
        for (slot, tasks) in tables.service_slots(service.id) {
            // Prefer the newest live task to the newest one. A replacement is shut down again if the node of the
            // original task returns.
            let Some(newest) = tasks.iter().rfind(|task| is_live(task)).or(tasks.last()).copied() else {
                continue;
            };
            let is_evacuated = matches!(slot, Slot::Node(node) if must_evacuate(tables, node));
            if newest.desired == TaskState::Remove || is_evacuated {
                continue;
            }
            let exits = slots.count_exits(tables, service, &tasks, now);
            let runs = |task: &Task| task.status.effective_state() == TaskState::Running && !is_lost(tables, task);
            let running = tasks.iter().find(|task| runs(task) && !is_unready(tables, task));
            if running.is_none() && runs(newest) {
                slots.unready += 1;
                slots.blocked.push(Blocked {
                    task: newest,
                    lost_node: None,
                });
                continue;
            }
            if let Some(task) = running {
                slots.running += 1;
                // The exits are those of the current spec, and say nothing about the task that it should replace.
                let is_sound_predecessor =
                    task.failures == 0 && !is_stopping(tables, task) && !is_current(tables, service, task);
                slots.has_steady_task |=
                    exits == 0 || is_sound_predecessor || has_run_for(task, BACKOFF_RESET_AFTER, now);
            }
            let holds_up_update = service.is_updating() && newest.status.state <= TaskState::Pending;
            let is_draining = running
                .and_then(|task| task.node)
                .is_some_and(|node| must_evacuate(tables, node));
            let holds_up_drain = is_draining && newest.status.state <= TaskState::Pending;
            if running.is_none() || holds_up_update || holds_up_drain {
                slots.add_missing(tables, service, newest, &tasks);
            }
        }
        slots
    }

    /// Adds one slot's failures to the summary, and returns how often it has exited recently.
    fn count_exits(&mut self, tables: &Tables, service: &Service, tasks: &[&'a Arc<Task>], now: Timestamp) -> usize {
        let counts_from = self.counts_from;
        let is_counted = |exit: Timestamp| exit >= counts_from && now.since(exit) < CRASH_LOOP_WINDOW;
        let mut exits = 0;
        for task in tasks.iter().copied() {
            if !has_failed(task) || is_lost(tables, task) || !is_current(tables, service, task) {
                continue;
            }
            self.failed.push(task);
            if is_restarted(task) && is_counted(task.status.timestamp) {
                exits += 1;
                self.last_exit = self.last_exit.max(task.status.timestamp);
            }
        }
        // The stored history may be too short to show all exits, so also use the failure count of the replacement. It
        // was created at the last exit. While it still waits for its restart delay, that exit counts as recent.
        if let Some(next) = tasks.last().filter(|task| task.failures > 0 && is_live(task)) {
            let exit = if next.desired == TaskState::Ready {
                now
            } else {
                next.meta.created_at
            };
            if is_counted(exit) && is_current(tables, service, next) {
                exits = exits.max(next.failures as usize);
                self.last_exit = self.last_exit.max(exit);
            }
        }
        self.exits += exits;
        self.slot_exits = self.slot_exits.max(exits);
        exits
    }

    /// Lists a slot's newest task as blocked or starting, unless nothing is expected of it now.
    fn add_missing(&mut self, tables: &Tables, service: &Service, task: &'a Task, tasks: &[&Arc<Task>]) {
        let is_moving = tables
            .move_holding(task)
            .is_some_and(|object| !object.phase.is_outcome());
        let has_ended_for_good = has_failed(task) && is_current(tables, service, task);
        let should_run = is_live(task) || has_ended_for_good;
        let has_completed = task.status.state == TaskState::Complete && !has_failed(task);
        self.completed += usize::from(has_completed);
        self.has_quit |= has_completed && (was_long_running(task) || has_lost_restarts(service, task));
        if !should_run || has_completed {
            return;
        }
        // A move, a restore or a failover stops the slot on purpose.
        if is_moving || switch_of(tables, &task.service_name, task.slot).is_some() {
            return;
        }
        let mut placed = tasks.iter().filter(|other| other.node.is_some());
        let last_started = placed.rfind(|other| other.status.state >= TaskState::Running || is_lost(tables, other));
        let has_crashed = last_started.is_some_and(|last| has_failed(last) && last.spec_version == task.spec_version);
        // An error does not count while a task of the slot is stopping, because this one may only be waiting for it.
        let is_obstructed = !task.status.error.is_empty() && !tasks.iter().any(|other| is_stopping(tables, other));
        let has_failures = has_crashed || has_ended_for_good || task.failures > 0;
        if has_failures || is_obstructed || is_lost(tables, task) {
            let last_node = last_started.and_then(|last| last.node);
            let lost_node = last_node
                .and_then(|node| loss(tables, node))
                .or_else(|| awaited_loss(tables, task));
            self.blocked.push(Blocked { task, lost_node });
        } else if !service.is_held {
            self.starting.push(task);
        }
    }

    /// Returns whether some slot has only a container that runs but fails its health check.
    pub(super) fn has_unhealthy(&self, tables: &Tables) -> bool {
        let mut tasks = self.blocked.iter().map(|blocked| blocked.task);
        tasks.any(|task| task.status.is_unhealthy() && !is_lost(tables, task))
    }

    pub(super) fn last_failed(&self) -> Option<&'a Task> {
        self.failed.iter().copied().max_by_key(|task| task.status.timestamp)
    }
}

/// Tells a server from a migration that is retried until it succeeds, which has the same restart condition.
fn was_long_running(task: &Task) -> bool {
    let is_retried = task.spec.restart.condition == RestartCondition::OnFailure;
    is_retried && task.job_iteration.is_none() && run_time(task) >= LONG_RUN
}

/// Returns whether the last update has turned off the restarts of a program that runs steadily. For one that ends at
/// once, that update is the repair.
fn has_lost_restarts(service: &Service, task: &Task) -> bool {
    let previous = service.previous_spec.as_deref();
    let was_restarted = previous.is_some_and(|spec| spec.task.restart.condition == RestartCondition::Any);
    let is_turned_off = task.spec.restart.condition == RestartCondition::None;
    was_restarted && is_turned_off && task.job_iteration.is_none() && run_time(task) >= BACKOFF_RESET_AFTER
}

/// Returns how long a task that has ended had run.
pub(super) fn run_time(task: &Task) -> Duration {
    let status = &task.status;
    status
        .running_since()
        .map_or(Duration::ZERO, |since| status.timestamp.since(since))
}

/// Returns the loss of the node for whose volume report the task waits. Only the task's error stores which that is.
fn awaited_loss(tables: &Tables, task: &Task) -> Option<Key> {
    if task.status.reason() != Some(TaskReason::NoHome) {
        return None;
    }
    for node in tables.nodes() {
        if let Some(key) = loss(tables, node.id)
            && let NoHome::NoReport(error) = NoHome::no_report(tables, node.id)
            && error == task.status.error
        {
            return Some(key);
        }
    }
    None
}

/// Returns whether a running task is unhealthy, or a route of its service cannot use it.
fn is_unready(tables: &Tables, task: &Task) -> bool {
    task.status.is_unhealthy() || (tables.route_spec(task.service).is_some() && has_closed_route(tables, task))
}

/// Says how a task failed, and which known error it logged.
pub(super) fn describe_failure(tables: &Tables, task: &Task) -> String {
    let ending = describe_ending(tables, task);
    match last_logged_error(task) {
        Some(error) => format!("{ending} Its log reports {}.", logged_errors::describe(error)),
        None => ending,
    }
}

/// The error of a failed health check is left out, because it quotes the check's output.
fn describe_ending(tables: &Tables, task: &Task) -> String {
    let node = node_of(tables, task);
    match (task.status.state, task.status.exit) {
        (TaskState::Rejected, _) if may_quote_environment(task) => format!("A task could not start on {node}."),
        (TaskState::Rejected, _) => format!("A task could not start on {node}: {}.", task.status.error),
        (_, Some(exit)) if exit.oom_killed => "A task ran out of memory.".to_owned(),
        _ if task.status.has_failed_health_check() => describe_health_failure(&task.status.error),
        _ if was_stopped_by_worker(task) => format!(
            "A task failed on {node}: {}.",
            task.status.error.trim_start_matches("task: ")
        ),
        (TaskState::Complete, _) => "A task exited with code 0, although it should keep running.".to_owned(),
        (_, Some(exit)) => describe_exit_code(exit.code),
        (_, None) => "A task failed.".to_owned(),
    }
}

/// Describes the exit of a deleted task, given a text that quotes its error.
pub(super) fn describe_quoted_exit(text: &str) -> Option<String> {
    let (_, rest) = text.split_once("task: non-zero exit (")?;
    let (code, detail) = rest.split_once(')')?;
    if detail.starts_with(": out of memory") {
        return Some("A task ran out of memory.".to_owned());
    }
    if detail.starts_with(": dockerexec: unhealthy container") {
        return Some(describe_health_failure(detail));
    }
    Some(describe_exit_code(code.parse().ok()?))
}

/// Recognizes the errors of the runtime and of common shells in the check's output.
fn describe_health_failure(error: &str) -> String {
    let is_error_of_shell = |line: &str| {
        let is_not_found = line.ends_with(": not found") || line.ends_with(": command not found");
        line.contains("sh: ") && is_not_found
    };
    let detail = if error.contains("executable file not found") || error.lines().any(is_error_of_shell) {
        " The image lacks a program that the check runs."
    } else if error.contains("Health check exceeded timeout") {
        " The check did not end within its timeout."
    } else {
        ""
    };
    format!("A task failed its health check.{detail}")
}

fn describe_exit_code(code: i32) -> String {
    format!("A task failed with exit code {code}{}.", exit_code_note(code))
}

pub(super) fn node_of(tables: &Tables, task: &Task) -> String {
    task.node
        .map_or_else(|| "its node".to_owned(), |node| node_name(tables, node))
}

/// Continues a sentence with the meaning of a shell's exit code, or of one that is 128 plus a signal's number.
fn exit_code_note(code: i32) -> &'static str {
    match code {
        126 => ", by which a shell says that a command is not executable, or has too many arguments",
        127 => ", which usually means that a command is missing or cannot be started",
        132 => " (SIGILL): the node's CPU may lack an instruction that the image needs",
        134 => " (SIGABRT): the program aborted",
        137 => " (SIGKILL): it was killed, and the kernel reported no lack of memory",
        139 => " (SIGSEGV): the program crashed",
        143 => " (SIGTERM): something told it to stop",
        _ => "",
    }
}

/// Says why the restart policy does not replace a failed task.
pub(super) fn describe_final_exit(task: &Task) -> String {
    let policy = &task.spec.restart;
    match policy.condition {
        RestartCondition::None => "Its restart condition is none.".to_owned(),
        RestartCondition::OnFailure | RestartCondition::Any => {
            format!(
                "It has used up the {} that max_attempts allows.",
                counted(policy.max_attempts, "restart")
            )
        }
    }
}

/// Returns whether the task's command is missing or not executable. A failed exec may or may not have an exit code.
pub(super) fn lacks_command(task: &Task) -> bool {
    let status = &task.status;
    let has_code = status.exit.is_some_and(|exit| matches!(exit.code, 126 | 127));
    !status.has_failed_health_check() && (has_code || status.error.contains("exec: "))
}

/// Returns whether the task's error may quote its environment, as the error of a template in it would.
pub(super) fn may_quote_environment(task: &Task) -> bool {
    task.spec.container.env.iter().any(|entry| entry.contains("{{"))
}

/// Returns whether the task has one of the worker's own errors, which say more than its exit code.
pub(super) fn was_stopped_by_worker(task: &Task) -> bool {
    let error = &task.status.error;
    let is_own_exit = error.is_empty() || error.contains("non-zero exit") || error.contains("unknown status");
    task.status.state == TaskState::Failed && !is_own_exit && !may_quote_environment(task)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_health_check_is_classified_without_its_output() {
        let missing = " The image lacks a program that the check runs.";
        for (output, detail) in [
            ("exec: \"curl\": executable file not found in $PATH", missing),
            ("/bin/sh: 1: curl: not found\n", missing),
            ("bash: line 1: curl: command not found", missing),
            (
                "Health check exceeded timeout (3s)",
                " The check did not end within its timeout.",
            ),
            ("wget: server returned error: HTTP/1.1 404 Not Found", ""),
            ("table users: not found", ""),
        ] {
            let error = format!("task: non-zero exit (137): dockerexec: unhealthy container: {output}");
            let expected = format!("A task failed its health check.{detail}");
            assert_eq!(describe_quoted_exit(&error), Some(expected));
        }
    }
}
