//! Watches a service until it converged, failed, or the user has seen enough.

use std::collections::BTreeSet;

use shoal_api::types::{Node, NodeState, Task, TaskExplanation, TaskState};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::time::{Instant, sleep};

use super::api::fetch;
use super::last_words;
use super::progress::{Goal, Look, Progress, Verdict, ended, unplaceable};
use crate::error::{EXIT_DONE, Error};
use crate::limits::{POLL_INTERVAL, TROUBLE_MAX};
use crate::output::console::note;
use crate::output::screen::{Line, Screen};
use crate::transport::{Client, Filters};

/// Watches a service that was created, changed or scaled.
pub(crate) async fn watch(client: &Client, service: &str, quiet: bool) -> Result<u8, Error> {
    watch_for(client, service, quiet, Goal::Forward).await
}

/// Watches a service on its way to a goal. Ctrl-C ends the watch, never the operation.
pub(crate) async fn watch_for(client: &Client, service: &str, quiet: bool, goal: Goal) -> Result<u8, Error> {
    Watch::new(client, service, quiet, goal).finish().await
}

/// Watches a service that is one of several, whose progress has no room on the screen; troubles are told.
pub(crate) async fn watch_beside(client: &Client, service: &str, quiet: bool) -> Result<u8, Error> {
    Watch { hinted: quiet, ..Watch::new(client, service, true, Goal::Forward) }.finish().await
}

struct Watch<'a> {
    client: &'a Client,
    service: &'a str,
    screen: Screen,
    progress: Progress,
    started: Instant,
    /// When the daemon last answered sensibly.
    heard: Instant,
    /// Has the user been told that a task finds no node?
    hinted: bool,
}

impl<'a> Watch<'a> {
    fn new(client: &'a Client, service: &'a str, quiet: bool, goal: Goal) -> Self {
        Self {
            client,
            service,
            screen: Screen::new(quiet),
            progress: Progress::new(goal),
            started: Instant::now(),
            heard: Instant::now(),
            hinted: quiet,
        }
    }

    async fn finish(mut self) -> Result<u8, Error> {
        let mut interrupt = signal(SignalKind::interrupt()).map_err(|source| Error::Signals { source })?;
        let outcome = self.run(&mut interrupt).await;
        self.screen.close();
        if let Err(Error::Paused { .. } | Error::RolledBack { .. } | Error::NotConverged { .. } | Error::Ended { .. }) =
            outcome
        {
            last_words::tell(self.client, self.service).await;
        }
        outcome.map(|()| EXIT_DONE)
    }

    async fn run(&mut self, interrupt: &mut Signal) -> Result<(), Error> {
        loop {
            let look = tokio::select! {
                look = look(self.client, self.service) => look,
                _ = interrupt.recv() => return self.interrupted(),
            };
            match look {
                Ok(look) => {
                    self.heard = Instant::now();
                    let taken = self.take(&look);
                    // What has failed often may have done so for the last time.
                    let may_end = matches!(taken, Ok(false) | Err(Error::NotConverged { .. }));
                    if (may_end && self.has_ended(&look).await?) || taken? {
                        return Ok(());
                    }
                }
                Err(error) if passes(&error) && self.heard.elapsed() < TROUBLE_MAX => {}
                Err(error) => return Err(error),
            }
            tokio::select! {
                () = sleep(POLL_INTERVAL) => {}
                _ = interrupt.recv() => return self.interrupted(),
            }
        }
    }

    /// Shows one look; true when there is nothing more to wait for.
    fn take(&mut self, look: &Look) -> Result<bool, Error> {
        let (lines, verdict) = self.progress.observe(self.started.elapsed(), look);
        self.screen.replace(&lines)?;
        let service = || self.service.to_owned();
        match verdict {
            Verdict::Wait => {
                self.hint(look);
                Ok(false)
            }
            Verdict::Converged => {
                self.last_line(lines, Line::new("verify", format!("Service {} converged", self.service)))
            }
            Verdict::JobComplete => self.last_line(lines, Line::new("job", "complete")),
            Verdict::Scheduled { message } => self.last_line(lines, Line::new("schedule", message)),
            Verdict::Paused { operation, message } => Err(Error::Paused { service: service(), operation, message }),
            Verdict::RolledBack { message } => Err(Error::RolledBack { service: service(), message }),
            Verdict::Failed { reason } => Err(Error::NotConverged { service: service(), reason }),
            Verdict::CutShort { reason } => {
                let remedy = format!("`shoal service update --force {}` runs it again on all nodes", self.service);
                Err(Error::Ended { service: service(), reason, remedy })
            }
        }
    }

    /// Whether the service has ended well, and for good. It fails when a task ended otherwise and the managers say that no
    /// other takes its place.
    async fn has_ended(&mut self, look: &Look) -> Result<bool, Error> {
        let Some(ended) = ended(look) else { return Ok(false) };
        let call = self.client.get(format!("/shoal/tasks/{}/explain", ended.task.id), "explain the task");
        // Docker's daemon has no explanations; then the watch goes on, as docker's own does.
        let Ok(told) = call.fetch::<TaskExplanation>().await else { return Ok(false) };
        if !told.is_final {
            return Ok(false);
        }
        let reason = format!("{} {}", told.name, told.reason);
        if ended.task.status.state != TaskState::Complete {
            return Err(Error::Ended { service: self.service.to_owned(), reason, remedy: told.remedy });
        }
        if ended.is_all {
            self.screen.show(&Line::new("verify", reason))?;
        }
        Ok(ended.is_all)
    }

    fn last_line(&mut self, mut lines: Vec<Line>, last: Line) -> Result<bool, Error> {
        lines.push(last);
        self.screen.replace(&lines).map(|()| true)
    }

    /// Says once why a task waits for a node and what would help; the watch goes on, since a node may come.
    fn hint(&mut self, look: &Look) {
        if !self.hinted
            && let Some(reason) = unplaceable(look)
        {
            self.hinted = true;
            let name = &look.service.spec.name;
            note(&format!(
                "hint: service {name}: {reason}: change the service or add a node that fits; Ctrl-C stops watching"
            ));
        }
    }

    fn interrupted(&self) -> Result<(), Error> {
        if self.progress.is_converged() { Ok(()) } else { Err(Error::Interrupted { service: self.service.to_owned() }) }
    }
}

/// Does an error speak of the daemon's state of the moment, not of the service?
pub(crate) fn passes(error: &Error) -> bool {
    match error {
        Error::Api { status, .. } => *status >= 500,
        Error::Transport { .. } | Error::Body { .. } | Error::Connect { .. } | Error::Handshake { .. } => true,
        _ => false,
    }
}

async fn look(client: &Client, name: &str) -> Result<Look, Error> {
    let service = fetch(client, name).await?;
    let one = |value: &str| [(value.to_owned(), true)].into();
    let filters = Filters::from([
        ("service".to_owned(), one(&service.id)),
        // The daemon's own word for tasks of the present spec.
        ("_up-to-date".to_owned(), one("true")),
    ]);
    let tasks: Vec<Task> = client.get("/tasks", "list the tasks").filters(&filters).fetch().await?;
    let nodes: Vec<Node> = client.get("/nodes", "list the nodes").fetch().await?;
    let up = nodes.into_iter().filter(|node| node.status.state != NodeState::Down);
    Ok(Look { service, tasks, nodes: up.map(|node| node.id).collect::<BTreeSet<_>>() })
}
