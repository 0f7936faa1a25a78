//! Watches a service until it converges or fails, or the user interrupts.
//!
//! This module polls and prints, and [`super::progress`] judges each poll. A *canary* runs a new spec beside the old
//! one, on a share of the traffic.

use std::collections::BTreeSet;

use shoal_api::types::{Node, NodeState, Task, TaskExplanation, TaskState};
use shoal_client::services::fetch;
use shoal_client::{Client, Filters, task_logs};
use shoal_console::error::{EXIT_SUCCESS, Error, Operation};
use shoal_console::follow::Follow;
use shoal_console::screen::{Line, Screen};
use shoal_console::streams::note;
use tokio::time::Instant;

use super::progress::{Goal, Progress, ServicePoll, Verdict, ended_tasks, scheduling_error, start_error};
use crate::failure::CommandError;

/// Watches a service that was created, changed or scaled.
pub(crate) async fn watch(client: &Client, service: &str, quiet: bool) -> Result<u8, Error> {
    watch_for(client, service, quiet, Goal::Update).await
}

/// Watches a service until it reaches `goal`. Ctrl-C stops the watch but not the operation.
pub(crate) async fn watch_for(client: &Client, service: &str, quiet: bool, goal: Goal) -> Result<u8, Error> {
    let mut watch = Watch::new(client, service, Screen::new(quiet), goal)?;
    watch.should_hint = !quiet;
    watch.run().await
}

/// Watches one of several services without progress lines, for which there is no room. Problems are still reported.
pub(crate) async fn watch_without_progress(client: &Client, service: &str, quiet: bool) -> Result<u8, Error> {
    let mut watch = Watch::new(client, service, Screen::Quiet, Goal::Update)?;
    watch.should_hint = !quiet;
    watch.reports_canary = !quiet;
    watch.run().await
}

/// Waits, without progress lines, until a service's tasks run. It does not verify that they are stable.
pub(crate) async fn watch_start(client: &Client, service: &str) -> Result<u8, Error> {
    let mut watch = Watch::new(client, service, Screen::Quiet, Goal::Start)?;
    watch.reports_canary = true;
    watch.run().await
}

/// What to do after a poll.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Next {
    Wait,
    /// Wait, even if the newest task has failed for good. It belongs to another run.
    WaitForRun,
    Finish,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum TaskScope {
    CurrentSpec,
    All,
}

struct Watch<'a> {
    client: &'a Client,
    service: &'a str,
    follow: Follow,
    progress: Progress,
    started: Instant,
    /// Whether the hint about a task that cannot start is wanted, and has not been shown yet.
    should_hint: bool,
    /// Whether to print each stage of a canary, because no progress line shows it.
    reports_canary: bool,
    /// The canary's stage that was printed last.
    canary_stage: String,
}

impl<'a> Watch<'a> {
    fn new(client: &'a Client, service: &'a str, screen: Screen, goal: Goal) -> Result<Self, Error> {
        Ok(Self {
            client,
            service,
            follow: Follow::new(
                Operation::Service {
                    service: service.to_owned(),
                },
                screen,
            )?,
            progress: Progress::new(goal),
            started: Instant::now(),
            should_hint: true,
            reports_canary: false,
            canary_stage: String::new(),
        })
    }

    /// Watches to the end, and returns the exit code. After a failed deployment, it prints the end of the logs.
    async fn run(mut self) -> Result<u8, Error> {
        let outcome = self.poll_until_done().await;
        drop(self.follow);
        match outcome {
            // Ctrl-C during the monitor period counts as success, because the tasks already run.
            Err(Error::Interrupted(_)) if self.progress.is_converged() => return Ok(EXIT_SUCCESS),
            Err(ref error) if is_failed_deployment(error) => task_logs::print_tail(self.client, self.service).await,
            _ => {}
        }
        outcome.map(|()| EXIT_SUCCESS)
    }

    async fn poll_until_done(&mut self) -> Result<(), Error> {
        loop {
            let scope = if self.progress.follows_forced_run() {
                TaskScope::All
            } else {
                TaskScope::CurrentSpec
            };
            let poll = self
                .follow
                .fetch(|| poll_service(self.client, self.service, scope))
                .await?;
            let outcome = self.process_poll(&poll);
            // Find out whether the tasks have ended for good, before waiting longer or reporting that the service keeps
            // trying. A task that has failed repeatedly may have used up its restart attempts.
            let may_have_ended = match &outcome {
                Ok(next) => *next == Next::Wait,
                Err(error) => matches!(error.downcast_ref(), Some(CommandError::NotConverged { .. })),
            };
            if may_have_ended && self.has_completed_for_good(&poll).await? {
                return Ok(());
            }
            if outcome? == Next::Finish {
                return Ok(());
            }
            self.follow.pause().await?;
        }
    }

    /// Displays one poll. Fails if the service will not reach its goal.
    fn process_poll(&mut self, poll: &ServicePoll) -> Result<Next, Error> {
        let (lines, verdict) = self.progress.observe(self.started.elapsed(), poll);
        self.follow.screen.replace(&lines)?;
        let service = || self.service.to_owned();
        match verdict {
            Verdict::Wait => {
                self.report_canary_stage(poll);
                self.hint_once(poll);
                Ok(Next::Wait)
            }
            Verdict::AwaitsRun => {
                self.hint_once(poll);
                Ok(Next::WaitForRun)
            }
            Verdict::Converged => self.finish_with_line(
                lines,
                Line::new("verify", format!("Service {} converged", self.service)),
            ),
            Verdict::AwaitsPromotion => {
                self.report_canary_stage(poll);
                self.hint_once(poll);
                Ok(Next::Finish)
            }
            Verdict::JobComplete => self.finish_with_line(lines, Line::new("job", "complete")),
            Verdict::JobStopped => self.finish_with_line(lines, Line::new("job", "stopped")),
            Verdict::Scheduled { message } => self.finish_with_line(lines, Line::new("schedule", message)),
            Verdict::Paused { operation, message } => Err(CommandError::Paused {
                service: service(),
                operation,
                message,
            }
            .into()),
            Verdict::RolledBack { message, had_canary } => Err(CommandError::RolledBack {
                service: service(),
                message,
                had_canary,
            }
            .into()),
            Verdict::Failed { reason } => Err(CommandError::NotConverged {
                service: service(),
                reason,
            }
            .into()),
            Verdict::RunFailed { reason } => Err(CommandError::TasksExited {
                service: service(),
                reason,
                remedy: format!("`shoal service logs {}` shows the output of its runs", self.service),
            }
            .into()),
            Verdict::JobInterrupted { reason } => {
                let remedy = format!(
                    "`shoal service update --force {}` runs it again on all nodes",
                    self.service
                );
                Err(CommandError::TasksExited {
                    service: service(),
                    reason,
                    remedy,
                }
                .into())
            }
        }
    }

    /// Returns whether the service's tasks have completed successfully and will not be restarted. Fails if a task ended
    /// in another way and the managers report that it will not be replaced.
    async fn has_completed_for_good(&mut self, poll: &ServicePoll) -> Result<bool, Error> {
        let Some(ended) = ended_tasks(poll) else {
            return Ok(false);
        };
        let call = self
            .client
            .get(format!("/shoal/tasks/{}/explain", ended.task.id), "explain the task");
        // dockerd has no explain endpoint. In that case keep watching, as the Docker CLI does.
        let Ok(explanation) = call.fetch::<TaskExplanation>().await else {
            return Ok(false);
        };
        if !explanation.is_final {
            return Ok(false);
        }
        let reason = format!("{} {}", explanation.name, explanation.reason);
        if ended.task.status.state != TaskState::Complete {
            return Err(CommandError::TasksExited {
                service: self.service.to_owned(),
                reason,
                remedy: explanation.remedy,
            }
            .into());
        }
        if ended.all_ended {
            self.follow.screen.show(&Line::new("verify", reason))?;
        }
        Ok(ended.all_ended)
    }

    fn finish_with_line(&mut self, mut lines: Vec<Line>, last: Line) -> Result<Next, Error> {
        lines.push(last);
        self.follow.screen.replace(&lines)?;
        Ok(Next::Finish)
    }

    /// Prints the managers' message whenever the canary enters another stage, if no progress line shows it.
    fn report_canary_stage(&mut self, poll: &ServicePoll) {
        let (Some(canary), Some(status)) = (&poll.service.canary, &poll.service.update_status) else {
            return;
        };
        if self.reports_canary && canary.stage != self.canary_stage {
            self.canary_stage.clone_from(&canary.stage);
            note(&format!("service {}: {}", poll.service.spec.name, status.message));
        }
    }

    /// Prints a one-time hint on why a task is unschedulable or not ready. The watch continues, as that may change.
    fn hint_once(&mut self, poll: &ServicePoll) {
        if self.should_hint
            && let Some(reason) = scheduling_error(poll)
        {
            self.should_hint = false;
            let name = &poll.service.spec.name;
            note(&format!(
                "hint: service {name}: {reason}: change the service or add a suitable node; Ctrl-C stops watching"
            ));
        }
        if self.should_hint
            && let Some(reason) = start_error(poll)
        {
            self.should_hint = false;
            note(&format!(
                "hint: service {}: a task is not ready: {reason}",
                poll.service.spec.name
            ));
        }
    }
}

async fn poll_service(client: &Client, name: &str, scope: TaskScope) -> Result<ServicePoll, Error> {
    let service = fetch(client, name).await?;
    let only_value = |value: &str| [(value.to_owned(), true)].into();
    let mut filters = Filters::from([("service".to_owned(), only_value(&service.id))]);
    if scope == TaskScope::CurrentSpec {
        filters.insert("_up-to-date".to_owned(), only_value("true"));
    }
    let tasks: Vec<Task> = client.get("/tasks", "list the tasks").filters(&filters).fetch().await?;
    let nodes: Vec<Node> = client.get("/nodes", "list the nodes").fetch().await?;
    // A disconnected node's replicas still count, but a global service does not wait for that node's task.
    let is_global = service.spec.mode.global.is_some();
    let counted_nodes = nodes.into_iter().filter(|node| match node.status.state {
        NodeState::Down => false,
        NodeState::Disconnected => !is_global,
        NodeState::Ready | NodeState::Unknown => true,
    });
    Ok(ServicePoll {
        service,
        tasks,
        nodes: counted_nodes.map(|node| node.id).collect::<BTreeSet<_>>(),
    })
}

fn is_failed_deployment(error: &Error) -> bool {
    matches!(
        error.downcast_ref(),
        Some(
            CommandError::Paused { .. }
                | CommandError::RolledBack { .. }
                | CommandError::NotConverged { .. }
                | CommandError::TasksExited { .. }
        )
    )
}
