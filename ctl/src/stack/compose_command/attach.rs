//! A foreground `shoal compose up`: follows the containers' logs, reports their exits, and stops the services on Ctrl-C
//! or when an `--abort-on-container-*` flag asks for it. A *session* is one run of this command.
//!
//! The session learns of containers by polling the tasks. A new container's log is read from its start, so nothing is
//! lost between two polls, or while the release waits for dependencies.

mod logs;

use std::collections::BTreeSet;
use std::pin::pin;

use clap::Args;
use shoal_api::types::{Service, Task, TaskState};
use shoal_client::Client;
use shoal_console::error::{EXIT_INTERRUPTED, EXIT_SUCCESS, Error, Operation};
use shoal_console::follow::Follow;
use shoal_console::screen::Screen;
use shoal_console::streams::note;
use shoal_plan::Names;
use tokio::signal::unix::{SignalKind, signal};

use super::kill::kill_services;
use super::options::Options;
use crate::stack::containers::{Snapshot, State, exit_status, has_ended, has_started, service_key, stays_ended};
use crate::stack::members::stack_services;
use crate::stack::outline::SELECTING_KEYS;
use crate::stack::project::ProjectFlags;
use crate::stack::select;
use crate::stack::stop::{Ending, end_services};
use crate::stack::up::Selection;
use logs::{Format, Logs, Start};

#[derive(Args, Debug)]
pub(super) struct AttachFlags {
    /// Stop the services when a container exits, and return its exit code
    #[arg(long)]
    abort_on_container_exit: bool,
    /// Stop the services when a container fails, and return its exit code
    #[arg(long)]
    abort_on_container_failure: bool,
    /// Follow the logs of only this service
    #[arg(long, value_name = "list")]
    attach: Vec<String>,
    /// Also follow the logs of the named services' dependencies
    #[arg(long)]
    attach_dependencies: bool,
    /// Return the exit code of this service; implies --abort-on-container-exit
    #[arg(long, value_name = "string")]
    exit_code_from: Option<String>,
    /// Do not follow the logs of this service
    #[arg(long, value_name = "list")]
    no_attach: Vec<String>,
    /// Print the logs without colors
    #[arg(long)]
    no_color: bool,
    /// Do not print each line's container
    #[arg(long)]
    no_log_prefix: bool,
    /// Print each line's time
    #[arg(long)]
    timestamps: bool,
}

/// The exits that stop the services.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Abort {
    Never,
    OnExit,
    OnFailure,
}

/// What the session does with each service. The sets hold full service names, and may overlap.
pub(super) struct Services {
    /// The services whose logs are printed.
    attached: Names,
    /// The services whose exits are reported, and can end the session.
    watched: Names,
    /// The services that Ctrl-C or an abort stops.
    stopped_at_end: Names,
    /// The service whose exit code the command returns.
    exit_code_from: Option<String>,
}

impl AttachFlags {
    /// Returns whether a flag would have no meaning in the background.
    pub(super) fn needs_attachment(&self) -> bool {
        self.abort() != Abort::Never || !self.attach.is_empty() || self.attach_dependencies
    }

    /// Returns whether a flag asks for the logs even without a terminal.
    pub(super) fn is_requested(&self) -> bool {
        self.needs_attachment() || !self.no_attach.is_empty()
    }

    pub(super) fn check(&self) -> Result<(), Error> {
        let conflict = |flags| Err(Error::usage(format!("cannot combine {flags}"), "omit one of them"));
        if self.abort_on_container_exit && self.abort_on_container_failure {
            return conflict("--abort-on-container-exit and --abort-on-container-failure");
        }
        if !self.attach.is_empty() && self.attach_dependencies {
            return conflict("--attach and --attach-dependencies");
        }
        Ok(())
    }

    fn abort(&self) -> Abort {
        if self.abort_on_container_failure {
            Abort::OnFailure
        } else if self.abort_on_container_exit || self.exit_code_from.is_some() {
            Abort::OnExit
        } else {
            Abort::Never
        }
    }

    /// Decides which services the session attaches to, watches and stops. `has_names` is true if the command line names
    /// services.
    pub(super) fn services(
        &self,
        selection: &Selection,
        has_names: bool,
        project: &ProjectFlags,
    ) -> Result<Services, Error> {
        let Selection { stack, named, selected } = selection;
        let among_selected = |keys: &[String]| select::resolve(&stack.name, keys, selected);
        let mut attached = if self.attach_dependencies {
            selected.clone()
        } else {
            named.clone()
        };
        if !self.attach.is_empty() {
            attached = among_selected(&self.attach)?;
        } else if let Some(outline) = project.outline(&[], &SELECTING_KEYS)? {
            attached.retain(|name| outline.is_attached(name));
        }
        if !self.no_attach.is_empty() {
            let unwanted = select::named(stack, &self.no_attach)?;
            attached.retain(|name| !unwanted.contains(name));
        }
        // Without named services, the session ends with the containers whose logs it prints, if there are any.
        let mut watched = if has_names || attached.is_empty() {
            named.clone()
        } else {
            attached.clone()
        };
        let mut exit_code_from = None;
        if let Some(key) = &self.exit_code_from {
            exit_code_from = among_selected(std::slice::from_ref(key))?.into_iter().next();
            if let Some(name) = &exit_code_from {
                watched.insert(name.clone());
            }
        }
        Ok(Services {
            attached,
            watched,
            stopped_at_end: named.clone(),
            exit_code_from,
        })
    }
}

/// Why the session ends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    AllExited,
    Aborted,
    Interrupted,
}

/// One foreground `up`, from before its release until its containers have stopped.
pub(super) struct Session<'a> {
    client: &'a Client,
    stack: &'a str,
    services: Services,
    abort: Abort,
    stop_seconds: Option<u32>,
    logs: Logs<'a>,
    /// The tasks that ran before the command. Only their new output is printed.
    preexisting_tasks: BTreeSet<String>,
    /// The tasks whose logs have been opened.
    followed_tasks: BTreeSet<String>,
    /// The tasks whose ends have been reported, or that ended before this command followed them.
    finished_tasks: BTreeSet<String>,
    /// The exit code of the container that has aborted the session.
    abort_code: Option<u8>,
    /// The first exit code of the service of `--exit-code-from`.
    chosen_service_code: Option<u8>,
}

impl<'a> Session<'a> {
    /// Creates the session. Call this before the release, so that the session can tell the new containers from the old
    /// ones.
    pub(super) async fn new(
        client: &'a Client,
        stack: &'a str,
        services: Services,
        flags: &AttachFlags,
        options: &Options,
        stop_seconds: Option<u32>,
    ) -> Result<Self, Error> {
        let format = Format {
            has_color: options.allows_color() && !flags.no_color,
            has_prefix: !flags.no_log_prefix,
            has_timestamps: flags.timestamps,
        };
        let tasks = Snapshot::fetch(client, stack).await?.tasks;
        let preexisting_tasks = tasks.iter().map(|task| task.id.clone()).collect();
        let finished_tasks = tasks.into_iter().filter(has_ended).map(|task| task.id).collect();
        Ok(Self {
            client,
            stack,
            services,
            abort: flags.abort(),
            stop_seconds,
            logs: Logs::new(client, format),
            preexisting_tasks,
            followed_tasks: BTreeSet::new(),
            finished_tasks,
            abort_code: None,
            chosen_service_code: None,
        })
    }

    /// Runs the release, and follows its containers to the end. Returns the command's exit code.
    pub(super) async fn run(mut self, release: impl Future<Output = Result<(), Error>>) -> Result<u8, Error> {
        let mut terminate = signal(SignalKind::terminate()).map_err(|source| Error::Signals { source })?;
        let release_and_follow = async {
            release.await?;
            self.follow().await
        };
        let outcome = tokio::select! {
            outcome = release_and_follow => outcome,
            _ = terminate.recv() => Ok(End::Interrupted),
        };
        let end = match outcome {
            Err(Error::Interrupted(_)) => End::Interrupted,
            outcome => outcome?,
        };
        if end != End::AllExited {
            let message = if end == End::Aborted {
                "Aborting on container exit..."
            } else {
                "Stopping; press Ctrl-C again to kill"
            };
            note(message);
            self.stop().await?;
        }
        self.logs.drain_all().await?;
        let has_chosen_service_failed = self.chosen_service_code.is_some_and(|code| code != EXIT_SUCCESS);
        if end == End::Interrupted && !has_chosen_service_failed {
            return Ok(EXIT_INTERRUPTED);
        }
        Ok(self.chosen_service_code.or(self.abort_code).unwrap_or(EXIT_SUCCESS))
    }

    /// Polls the tasks and prints their logs, until all have exited or one aborts the session.
    async fn follow(&mut self) -> Result<End, Error> {
        let mut follow = Follow::new(Operation::Project, Screen::Quiet)?;
        let client = self.client;
        let stack = self.stack;
        let mut is_first = true;
        loop {
            let (services, snapshot) = self.logs.during(pin!(follow.fetch(|| poll(client, stack)))).await?;
            if is_first {
                is_first = false;
                self.ignore_replaced_tasks(&services, &snapshot);
                self.announce_containers(&services, &snapshot)?;
            }
            self.observe(&services, &snapshot).await?;
            if self.abort_code.is_some() {
                return Ok(End::Aborted);
            }
            if self.have_all_exited(&services, &snapshot).await? {
                return Ok(End::AllExited);
            }
            self.logs.during(pin!(follow.pause())).await?;
        }
    }

    /// Marks the old tasks that the release has ended as finished, so that their exits are not reported.
    fn ignore_replaced_tasks(&mut self, services: &[Service], snapshot: &Snapshot) {
        let containers = snapshot.containers(services);
        for task in &snapshot.tasks {
            let is_over = has_ended(task) || task.desired_state >= TaskState::Shutdown;
            // A container that the release has left running may have exited since. That exit counts.
            let has_exited = matches!(task.status.state, TaskState::Complete | TaskState::Failed);
            let is_exit_of_current_container =
                has_exited && containers.iter().any(|container| container.task.id == task.id);
            if self.preexisting_tasks.contains(&task.id) && is_over && !is_exit_of_current_container {
                self.finished_tasks.insert(task.id.clone());
            }
        }
    }

    /// Prints the names of the containers whose logs will follow.
    fn announce_containers(&self, services: &[Service], snapshot: &Snapshot) -> Result<(), Error> {
        let mut containers = snapshot.containers(services);
        containers.retain(|container| self.services.attached.contains(&container.service.spec.name));
        let names: Vec<String> = containers
            .iter()
            .map(|container| self.name(container.service, snapshot, &container.task))
            .collect();
        self.logs.announce(&names)
    }

    /// Returns a container's name as Compose prints it, such as `web-1`.
    fn name(&self, service: &Service, snapshot: &Snapshot, task: &Task) -> String {
        format!("{}-{}", service_key(self.stack, service), snapshot.index(service, task))
    }

    /// Opens the logs of the containers that have started, and reports the exits in their order.
    async fn observe(&mut self, services: &[Service], snapshot: &Snapshot) -> Result<(), Error> {
        let exists = |id: &String| snapshot.tasks.iter().any(|task| task.id == *id);
        self.followed_tasks.retain(exists);
        self.finished_tasks.retain(exists);
        let mut ended = Vec::new();
        for service in services {
            let is_attached = self.services.attached.contains(&service.spec.name);
            let is_watched = self.services.watched.contains(&service.spec.name);
            for task in snapshot.tasks_of(service) {
                if self.finished_tasks.contains(&task.id) {
                    continue;
                }
                if is_attached && has_started(task) && !self.followed_tasks.contains(&task.id) {
                    self.followed_tasks.insert(task.id.clone());
                    let start = if self.preexisting_tasks.contains(&task.id) {
                        Start::Now
                    } else {
                        Start::Beginning
                    };
                    self.logs.open(self.name(service, snapshot, task), task, start);
                }
                let has_run_or_failed = has_started(task) || exit_status(task) != 0;
                if is_watched && has_ended(task) && has_run_or_failed {
                    ended.push((service, task));
                }
            }
        }
        ended.sort_by_key(|(_, task)| task.status.timestamp);
        for (service, task) in ended {
            self.finished_tasks.insert(task.id.clone());
            self.report_exit(service, snapshot, task).await?;
        }
        Ok(())
    }

    /// Prints the rest of an ended task's log and its exit, and records the exit code if a flag asks for it.
    async fn report_exit(&mut self, service: &Service, snapshot: &Snapshot, task: &Task) -> Result<(), Error> {
        let code = exit_status(task);
        let mut text = format!("exited with code {code}");
        if !has_started(task) {
            text = format!("did not start: {}", task.status.err);
        } else if task.status.state != TaskState::Shutdown && !stays_ended(self.client, service, task).await? {
            text += " (restarting)";
        }
        self.logs.drain(&task.id).await?;
        self.logs.print_status(&self.name(service, snapshot, task), &text)?;
        if self.services.exit_code_from.as_ref() == Some(&service.spec.name) {
            self.chosen_service_code.get_or_insert(code);
        }
        let aborts = match self.abort {
            Abort::Never => false,
            Abort::OnExit => true,
            Abort::OnFailure => code != 0,
        };
        if aborts {
            self.abort_code.get_or_insert(code);
        }
        Ok(())
    }

    /// Returns whether all watched containers have exited, and none of them will be restarted.
    async fn have_all_exited(&self, services: &[Service], snapshot: &Snapshot) -> Result<bool, Error> {
        let mut containers = snapshot.containers(services);
        containers.retain(|container| self.services.watched.contains(&container.service.spec.name));
        // A container that was only created has no task.
        containers.retain(|container| !container.task.id.is_empty());
        if containers.iter().any(|container| container.state != State::Exited) {
            return Ok(false);
        }
        for container in &containers {
            if !stays_ended(self.client, container.service, &container.task).await? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// Stops the services while their logs go on. Another Ctrl-C kills them.
    async fn stop(&mut self) -> Result<(), Error> {
        let client = self.client;
        let stack = self.stack;
        let mut services = stack_services(client, stack).await?;
        services.retain(|service| self.services.stopped_at_end.contains(&service.spec.name));
        let stop = pin!(end_services(
            client,
            stack,
            services.clone(),
            Ending::Stop,
            self.stop_seconds
        ));
        match self.logs.during(stop).await {
            Err(Error::Interrupted(_)) => kill_services(client, stack, &services, "SIGKILL").await?,
            outcome => outcome?,
        }
        let (services, snapshot) = poll(client, stack).await?;
        // If the release was interrupted, `ignore_replaced_tasks` has not run. The old tasks whose logs were never
        // opened are marked as finished here, so that `observe` does not report them.
        let unfollowed = snapshot
            .tasks
            .iter()
            .filter(|task| self.preexisting_tasks.contains(&task.id) && !self.followed_tasks.contains(&task.id));
        self.finished_tasks.extend(unfollowed.map(|task| task.id.clone()));
        self.observe(&services, &snapshot).await
    }
}

async fn poll(client: &Client, stack: &str) -> Result<(Vec<Service>, Snapshot), Error> {
    let services = stack_services(client, stack).await?;
    let snapshot = Snapshot::fetch(client, stack).await?;
    Ok((services, snapshot))
}
