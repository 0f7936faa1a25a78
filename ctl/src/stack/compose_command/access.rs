//! `shoal compose logs`, `exec` and `cp`, which reach the tasks of services on any node.

use clap::Args;
use futures_util::{StreamExt, stream};
use shoal_api::types::Service;
use shoal_client::Client;
use shoal_console::error::{EXIT_FAILED, EXIT_SUCCESS, Error};
use shoal_console::streams::{is_terminal, note};
use shoal_console::terminal::stdin_is_terminal;

use super::deployed::Deployed;
use crate::container::{CopyFlags, ExecFlags, Transfer};
use crate::flags::LogFlags;
use crate::flags::pair::variable;
use crate::service::{copy_with_tasks, exec_in_task, print_logs};
use crate::stack::containers::{Snapshot, State, container_id};
use crate::stack::edits;
use crate::stack::project::ProjectFlags;

#[derive(Args, Debug)]
pub(super) struct LogsArgs {
    #[command(flatten)]
    log: LogFlags,
    /// Only the replica in this slot, or on this node in a global service
    #[arg(long, value_name = "int")]
    index: Option<String>,
    /// Print no colors; this is the default
    #[arg(long = "no-color")]
    _no_color: bool,
    /// Do not print each line's task
    #[arg(long)]
    no_log_prefix: bool,
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
}

/// The flags that `exec` shares with `run`.
#[derive(Args, Debug)]
pub(super) struct ProcessFlags {
    /// Set environment variables
    #[arg(short, long, value_name = "list", value_parser = variable)]
    pub(super) env: Vec<String>,
    /// Pass STDIN to the command (default true)
    #[arg(short, long)]
    interactive: Option<bool>,
    /// Allocate no pseudo-TTY (default: one if STDIN and STDOUT are terminals)
    #[arg(short = 'T', long, alias = "no-TTY")]
    no_tty: Option<bool>,
    /// Allocate a pseudo-TTY, unless the command reads STDIN and that is no terminal
    #[arg(short, long, hide = true)]
    tty: Option<bool>,
    /// Username or UID (format: "NAME|UID[:GROUP|GID]")
    #[arg(short, long, value_name = "string")]
    pub(super) user: Option<String>,
    /// Working directory inside the container
    #[arg(short, long, value_name = "string")]
    pub(super) workdir: Option<String>,
}

impl ProcessFlags {
    pub(super) fn is_interactive(&self) -> bool {
        self.interactive.unwrap_or(true)
    }

    pub(super) fn has_tty(&self) -> bool {
        match (self.no_tty, self.tty) {
            (Some(no_tty), _) => !no_tty,
            // Scripts for Compose pass `-it` whether or not they have a terminal.
            (None, Some(tty)) => tty && (stdin_is_terminal() || !self.is_interactive()),
            (None, None) => stdin_is_terminal() && is_terminal(),
        }
    }
}

#[derive(Args, Debug)]
pub(super) struct ExecArgs {
    #[command(flatten)]
    process: ProcessFlags,
    /// Run the command in the background
    #[arg(short, long)]
    detach: bool,
    /// The replica's slot, or its node in a global service (default: the first that runs)
    #[arg(long, value_name = "int")]
    index: Option<String>,
    /// Give extended privileges to the command
    #[arg(long)]
    privileged: bool,
    /// A service; then the command and its arguments
    #[arg(required = true, num_args = 2.., trailing_var_arg = true, value_names = ["SERVICE", "COMMAND"])]
    service_and_command: Vec<String>,
}

#[derive(Args, Debug)]
pub(super) struct CopyArgs {
    #[command(flatten)]
    flags: CopyFlags,
    /// The replica's slot, or its node in a global service (default: from the first that runs, and to all)
    #[arg(long, value_name = "int")]
    index: Option<String>,
    /// SERVICE:PATH, a local path, or - for a tar archive on STDIN
    #[arg(value_name = "SOURCE")]
    source: String,
    /// SERVICE:PATH, a local path, or - for a tar archive on STDOUT
    #[arg(value_name = "DESTINATION")]
    destination: String,
}

/// Prints the services' logs one after another, or all at once with `--follow`. If the daemon refuses one service's
/// logs, the others are still printed.
pub(super) async fn logs(args: LogsArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let deployed = Deployed::fetch(client, project, &args.services).await?;
    let mut services = deployed.selected();
    if let Some(index) = &args.index {
        let selected = deployed.require()?.selected();
        let ([_one_name], [service]) = (args.services.as_slice(), selected.as_slice()) else {
            return Err(Error::usage(
                "--index requires one service to be selected",
                "name one service",
            ));
        };
        return replica_logs(client, &project.name()?, service, index, &args).await;
    }
    if args.services.is_empty() {
        services.retain(has_logs);
        if let Some(outline) = &deployed.outline {
            services.retain(|service| outline.is_attached(&service.spec.name));
        }
    }
    let at_once = if args.log.follow { services.len().max(1) } else { 1 };
    let streams = services
        .iter()
        .map(|service| print_logs(client, service, None, args.log.clone(), args.no_log_prefix));
    let mut outcomes = stream::iter(streams).buffer_unordered(at_once);
    let mut code = EXIT_SUCCESS;
    while let Some(outcome) = outcomes.next().await {
        match outcome {
            Ok(_) => {}
            Err(error @ Error::Api { .. }) => {
                note(error.report().trim_end());
                code = EXIT_FAILED;
            }
            Err(error) => return Err(error),
        }
    }
    Ok(code)
}

fn has_logs(service: &Service) -> bool {
    let driver = service.spec.task_template.log_driver.as_ref();
    driver.is_none_or(|driver| driver.name != "none")
}

/// Prints the logs of a slot's tasks, oldest first. `--tail` applies to each task separately, as it does for a service.
async fn replica_logs(
    client: &Client,
    stack: &str,
    service: &Service,
    index: &str,
    args: &LogsArgs,
) -> Result<u8, Error> {
    let snapshot = Snapshot::fetch(client, stack).await?;
    let mut tasks: Vec<_> = snapshot
        .tasks_of(service)
        .filter(|task| snapshot.index(service, task) == index)
        .collect();
    tasks.retain(|task| !container_id(task).is_empty());
    tasks.sort_by_key(|task| task.created_at);
    let Some(newest) = tasks.last() else {
        let message = format!("service {} has no container with the index {index}", args.services[0]);
        return Err(Error::usage(message, "`shoal compose ps --all` lists the replicas"));
    };
    for task in &tasks {
        let log = LogFlags {
            follow: args.log.follow && task.id == newest.id,
            ..args.log.clone()
        };
        print_logs(client, service, Some(&task.id), log, args.no_log_prefix).await?;
    }
    Ok(EXIT_SUCCESS)
}

pub(super) async fn exec(args: ExecArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let ExecArgs {
        process,
        detach,
        index,
        privileged,
        service_and_command: words,
    } = args;
    edits::warn(client, project).await;
    let flags = ExecFlags {
        detach,
        privileged,
        interactive: process.is_interactive(),
        tty: process.has_tty(),
        env: process.env,
        user: process.user,
        workdir: process.workdir,
        ..ExecFlags::default()
    };
    let service = &words[0];
    let command = &words[1..];
    let task = reference(client, project, service, index).await?;
    exec_in_task(client, &task, &flags, command).await
}

pub(super) async fn copy(args: CopyArgs, project: &ProjectFlags, client: &Client) -> Result<u8, Error> {
    let transfer = Transfer::parse(&args.source, &args.destination, "SERVICE")?;
    if !transfer.is_upload
        && let Some(container) = exited_container(client, project, transfer.container, args.index.as_deref()).await?
    {
        let transfer = Transfer {
            container: &container,
            ..transfer
        };
        return transfer.run(&args.flags, client).await;
    }
    let reference = reference(client, project, transfer.container, args.index).await?;
    copy_with_tasks(
        client,
        Transfer {
            container: &reference,
            ..transfer
        },
        &args.flags,
    )
    .await
}

/// Returns the ID of the first container that the key and the index name, if all of them have exited.
async fn exited_container(
    client: &Client,
    project: &ProjectFlags,
    key: &str,
    index: Option<&str>,
) -> Result<Option<String>, Error> {
    let deployed = Deployed::fetch(client, project, &[key.to_owned()]).await?.require()?;
    let services = deployed.selected();
    let snapshot = Snapshot::fetch(client, &deployed.stack).await?;
    let mut containers = snapshot.containers(&services);
    if let Some(index) = index {
        containers.retain(|container| snapshot.index(container.service, &container.task) == index);
    }
    if containers.iter().any(|container| container.state != State::Exited) {
        return Ok(None);
    }
    let mut ids = containers.iter().map(|container| container_id(&container.task));
    Ok(ids.find(|id| !id.is_empty()).map(str::to_owned))
}

/// Returns `SERVICE` or `SERVICE.INDEX`, the form in which the commands of `shoal service` name a task.
async fn reference(client: &Client, project: &ProjectFlags, key: &str, index: Option<String>) -> Result<String, Error> {
    let deployed = Deployed::fetch(client, project, &[key.to_owned()]).await?.require()?;
    // The one key has selected one service, so `names` has only that service's full name.
    let mut parts: Vec<String> = deployed.names.into_iter().collect();
    if let Some(index) = index {
        parts.push(index);
    }
    Ok(parts.join("."))
}
