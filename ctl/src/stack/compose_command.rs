//! `shoal compose`: Docker Compose's commands for the project in this directory, across all nodes.
//!
//! They are thin forms of the commands of services and stacks. `deployed` finds the services for those that need only
//! the project's name.

mod access;
mod config;
mod deployed;
mod images;
mod lifecycle;
mod list;
mod run;

use clap::{Args, Subcommand};

use super::down::DownFlags;
use super::project::ProjectFlags;
use super::up::UpFlags;
use crate::error::Error;
use crate::transport::Client;

#[derive(Args, Debug)]
#[command(arg_required_else_help = true)]
pub(crate) struct ComposeArgs {
    #[command(flatten)]
    project: ProjectFlags,
    #[command(subcommand)]
    command: ComposeCommand,
}

#[derive(Debug, Subcommand)]
enum ComposeCommand {
    /// Build the services' images on the manager
    Build(images::BuildArgs),
    /// Print the merged files, with their variables replaced
    Config(config::ConfigArgs),
    /// Copy files between a service's task and the local file system
    Cp(access::CopyArgs),
    /// Remove all services and networks of the project
    Down(DownFlags),
    /// Execute a command in a running task
    Exec(access::ExecArgs),
    /// Fetch the logs of services
    Logs(access::LogsArgs),
    /// List the tasks
    Ps(list::ListArgs),
    /// Pull the services' images to the manager, and change no service
    Pull(images::PullArgs),
    /// Replace the tasks of services; edited files need `up` instead
    Restart(lifecycle::RestartArgs),
    /// Run a one-off command with a service's settings
    Run(run::RunArgs),
    /// Start stopped services
    Start(lifecycle::StartArgs),
    /// Stop services, and keep their data
    Stop(lifecycle::StopArgs),
    /// Build and release the project; with --detach, return as soon as the services run
    Up(UpFlags),
}

impl ComposeArgs {
    /// Runs the command if it needs no daemon.
    pub(crate) fn run_offline(&self) -> Option<Result<u8, Error>> {
        let ComposeCommand::Config(args) = &self.command else { return None };
        Some(config::config(args, &self.project))
    }

    /// Returns whether the exit code is that of a container's command.
    pub(crate) fn is_run(&self) -> bool {
        matches!(self.command, ComposeCommand::Run(_))
    }

    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        let project = &self.project;
        match self.command {
            ComposeCommand::Build(args) => images::build(args, project, client).await,
            ComposeCommand::Config(args) => config::config(&args, project),
            ComposeCommand::Cp(args) => access::copy(args, project, client).await,
            ComposeCommand::Down(flags) => flags.run(project, client).await,
            ComposeCommand::Exec(args) => access::exec(args, project, client).await,
            ComposeCommand::Logs(args) => access::logs(args, project, client).await,
            ComposeCommand::Ps(args) => list::list(args, project, client).await,
            ComposeCommand::Pull(args) => images::pull(args, project, client).await,
            ComposeCommand::Restart(args) => lifecycle::restart(args, project, client).await,
            ComposeCommand::Run(args) => run::run(args, project, client).await,
            ComposeCommand::Start(args) => lifecycle::start(args, project, client).await,
            ComposeCommand::Stop(args) => lifecycle::stop(args, project, client).await,
            ComposeCommand::Up(flags) => flags.run_as_compose(project, client).await,
        }
    }
}
