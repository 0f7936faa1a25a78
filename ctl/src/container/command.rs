//! The subcommands of `shoal container`.

use clap::{Args, Subcommand};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error, try_each};
use shoal_console::streams::print_formatted;

use super::copy::{CopyArgs, copy};
use super::create::{ContainerCreateArgs, create};
use super::exec::{ExecArgs, exec};
use super::lifecycle::{self, Containers, KillArgs, RemoveArgs, StopArgs};
use super::list::{ListArgs, list};
use super::logs::{LogsArgs, logs};
use super::run::{RunArgs, StartArgs, run, start};
use super::stats::{StatsArgs, stats};
use crate::moves::{ContainerMoveArgs, move_container};
use crate::output::Inspection;
use crate::prune::{self, PruneFlags};

#[derive(Debug, Subcommand)]
pub(crate) enum ContainerCommand {
    /// Execute a command in a running container
    Exec(ExecArgs),
    /// Display detailed information on one or more containers
    Inspect(ContainerInspectArgs),
    /// List containers
    #[command(name = "ls", visible_aliases = ["list", "ps"])]
    List(ListArgs),
    /// Fetch the logs of a container
    Logs(LogsArgs),
    /// Move a container with its writable layer and local volumes to another node
    Move(ContainerMoveArgs),
    /// Remove all stopped containers
    Prune(PruneFlags),
    #[command(flatten)]
    Shortcut(ContainerShortcut),
}

/// The subcommands that have the same name at the top level.
#[derive(Debug, Subcommand)]
pub(crate) enum ContainerShortcut {
    /// Create and run a new container from an image
    Run(Box<RunArgs>),
    /// Create a new container
    Create(Box<ContainerCreateArgs>),
    /// Start one or more stopped containers
    Start(StartArgs),
    /// Stop one or more running containers
    Stop(StopArgs),
    /// Restart one or more containers
    Restart(StopArgs),
    /// Kill one or more running containers
    Kill(KillArgs),
    /// Remove one or more containers
    #[command(alias = "remove")]
    Rm(RemoveArgs),
    /// Pause all processes within one or more containers
    Pause(Containers),
    /// Unpause all processes within one or more containers
    Unpause(Containers),
    /// Block until one or more containers stop, then print their exit codes
    Wait(Containers),
    /// Copy files between a container and the local file system
    Cp(CopyArgs),
    /// Display a live stream of the resource usage of containers
    Stats(StatsArgs),
}

#[derive(Args, Debug)]
pub(crate) struct ContainerInspectArgs {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Names or IDs
    #[arg(required = true, value_name = "CONTAINER")]
    containers: Vec<String>,
}

impl ContainerCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Exec(args) => exec(args, client).await,
            Self::Inspect(args) => inspect(args, client).await,
            Self::List(args) => list(args, client).await,
            Self::Logs(args) => logs(args, client).await,
            Self::Move(args) => move_container(args, client).await,
            Self::Prune(args) => prune::containers(args, client).await,
            Self::Shortcut(command) => command.run(client).await,
        }
    }
}

impl ContainerShortcut {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Run(args) => run(*args, client).await,
            Self::Create(args) => create(*args, client).await,
            Self::Start(args) => start(args, client).await,
            Self::Stop(args) => lifecycle::stop(args, client).await,
            Self::Restart(args) => lifecycle::restart(args, client).await,
            Self::Kill(args) => lifecycle::kill(args, client).await,
            Self::Rm(args) => lifecycle::remove(args, client).await,
            Self::Pause(containers) => containers.post(client, "pause", "pause the container", &[]).await,
            Self::Unpause(containers) => containers.post(client, "unpause", "unpause the container", &[]).await,
            Self::Wait(containers) => lifecycle::wait(containers, client).await,
            Self::Cp(args) => copy(args, client).await,
            Self::Stats(args) => stats(args, client).await,
        }
    }
}

async fn inspect(args: ContainerInspectArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::new(args.format.as_deref())?;
    let fetch = async |name: &str| {
        client
            .get(format!("/containers/{name}/json"), "inspect the container")
            .fetch()
            .await
    };
    let (found, failures) = try_each(&args.containers, fetch).await;
    print_formatted(&inspection.render(&found)?)?;
    Error::all(failures).map(|()| EXIT_SUCCESS)
}
