//! `shoal compose`: Docker Compose's commands for the project in this directory, across all nodes.
//!
//! A project is deployed as a stack, so these commands are built on those for services and stacks. `deployed` finds the
//! services that a command acts on, and `options` applies the flags that come before the command.

mod access;
mod attach;
mod config;
mod deployed;
mod events;
mod exits;
mod files;
mod images;
mod kill;
mod lifecycle;
mod list;
mod options;
mod port;
mod processes;
mod projects;
mod readiness;
mod resources;
mod rm;
mod run;
mod up;
mod version;

use clap::{Args, Subcommand};
use shoal_client::Client;
use shoal_console::error::Error;

use super::down::ComposeDownArgs;
use super::project::ProjectFlags;
use options::Options;

#[derive(Args, Debug)]
#[command(arg_required_else_help = true)]
pub(crate) struct ComposeArgs {
    #[command(flatten)]
    project: ProjectFlags,
    #[command(flatten)]
    options: Options,
    #[command(subcommand)]
    command: ComposeCommand,
}

#[derive(Debug, Subcommand)]
enum ComposeCommand {
    /// Build the services' images on the manager
    Build(images::BuildArgs),
    /// Print the merged files, with their variables replaced
    Config(config::ConfigArgs),
    /// Copy files between a service's container and the local file system
    Cp(access::CopyArgs),
    /// Release the project, and leave its new and changed services stopped
    Create(up::CreateArgs),
    /// Stop and remove the services that the files name, and the networks that only they use
    Down(ComposeDownArgs),
    /// Stream the events of the project's containers
    Events(events::EventsArgs),
    /// Execute a command in a running container
    Exec(access::ExecArgs),
    /// Copy what services have written from the swarm's copy of the project's paths into this checkout
    Fetch(files::PathArgs),
    /// List the images of the project's containers
    Images(resources::ImagesArgs),
    /// Kill the services' containers, or send them a signal
    Kill(kill::KillArgs),
    /// Fetch the logs of services
    Logs(access::LogsArgs),
    /// List the projects and stacks that have running containers
    Ls(projects::ProjectsArgs),
    /// Refused: a task cannot be paused
    #[command(hide = true, alias = "unpause")]
    Pause {
        #[arg(value_name = "SERVICE")]
        _services: Vec<String>,
    },
    /// Print the address at which a container's port is published
    Port(port::PortArgs),
    /// List the containers
    Ps(list::ListArgs),
    /// Pull the services' images to the manager, and change no service
    Pull(images::PullArgs),
    /// Push the images that the project builds from the manager to their registries
    Push(images::PushArgs),
    /// Make the swarm's copy of the project's paths equal to this checkout's, and delete the rest of it
    Replace(files::ReplaceArgs),
    /// Stop services and start them again, with their containers' files
    Restart(lifecycle::RestartArgs),
    /// Remove the services whose containers have stopped
    Rm(rm::RmArgs),
    /// Run a one-off command with a service's settings
    Run(run::RunArgs),
    /// Release services with other numbers of replicas
    Scale(up::ScaleArgs),
    /// Start the services that are stopped or have exited
    Start(lifecycle::StartArgs),
    /// Show the containers' resource usage
    Stats(processes::StatsArgs),
    /// Stop services, and keep their volumes and their containers' files
    Stop(lifecycle::StopArgs),
    /// List the containers' processes
    Top(processes::TopArgs),
    /// Build and release the project, and follow its logs on a terminal
    Up(Box<up::ComposeUpArgs>),
    /// Print the version of Compose whose commands these are, and Shoal's
    Version(version::VersionArgs),
    /// List the project's named volumes on all nodes
    Volumes(resources::VolumesArgs),
    /// Wait until the services' containers have exited, and return the last one's exit code
    Wait(exits::WaitArgs),
}

impl ComposeArgs {
    /// Runs the command if it needs no daemon. Returns `None` for any other command.
    pub(crate) fn run_offline(&self) -> Option<Result<u8, Error>> {
        match &self.command {
            ComposeCommand::Config(args) => {
                Some(self.apply_options().and_then(|()| config::config(args, &self.project)))
            }
            ComposeCommand::Version(args) => Some(version::version(args)),
            _ => None,
        }
    }

    /// Returns whether this is `compose run`, whose exit code is that of the container's command.
    pub(crate) fn is_run(&self) -> bool {
        matches!(self.command, ComposeCommand::Run(_))
    }

    /// Applies the flags that come before the command. It refuses `--dry-run` for a command that makes changes and has
    /// no dry run.
    fn apply_options(&self) -> Result<(), Error> {
        use ComposeCommand as Command;
        let has_dry_run = matches!(
            self.command,
            Command::Create(_) | Command::Down(_) | Command::Scale(_) | Command::Up(_)
        );
        let only_reads = match &self.command {
            Command::Config(args) => args.output.is_none(),
            Command::Wait(args) => !args.down_project,
            Command::Events(_)
            | Command::Images(_)
            | Command::Logs(_)
            | Command::Ls(_)
            | Command::Port(_)
            | Command::Ps(_)
            | Command::Stats(_)
            | Command::Top(_)
            | Command::Volumes(_) => true,
            _ => false,
        };
        if self.options.dry_run && !has_dry_run && !only_reads {
            return Err(Error::usage(
                "this command has no dry run",
                "omit --dry-run; up, create, scale and down can show what they would do",
            ));
        }
        self.options.apply()
    }

    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        self.apply_options()?;
        let project = &self.project;
        let options = &self.options;
        if matches!(
            self.command,
            ComposeCommand::Down(_) | ComposeCommand::Kill(_) | ComposeCommand::Restart(_) | ComposeCommand::Stop(_)
        ) {
            project.check_earlier_target(client).await?;
        }
        match self.command {
            ComposeCommand::Build(args) => images::build(args, project, client).await,
            ComposeCommand::Config(args) => config::config(&args, project),
            ComposeCommand::Cp(args) => access::copy(args, project, client).await,
            ComposeCommand::Create(args) => up::create(args, options, project, client).await,
            ComposeCommand::Down(mut args) => {
                args.dry_run |= options.dry_run;
                args.run(project, client).await
            }
            ComposeCommand::Events(args) => events::events(args, project, client).await,
            ComposeCommand::Exec(args) => access::exec(args, project, client).await,
            ComposeCommand::Fetch(args) => files::fetch(args, project, client).await,
            ComposeCommand::Images(args) => resources::images(args, project, client).await,
            ComposeCommand::Kill(args) => kill::kill(args, project, client).await,
            ComposeCommand::Logs(args) => access::logs(args, project, client).await,
            ComposeCommand::Ls(args) => projects::list(args, client).await,
            ComposeCommand::Pause { .. } => Err(Error::usage(
                "a service cannot be paused or unpaused, because only a container's own node can freeze it",
                "use `shoal compose stop` and `shoal compose start`, or run `shoal pause CONTAINER` on that node",
            )),
            ComposeCommand::Port(args) => port::port(args, project, client).await,
            ComposeCommand::Ps(args) => list::list(args, project, client).await,
            ComposeCommand::Pull(args) => images::pull(args, project, client).await,
            ComposeCommand::Push(args) => images::push(args, project, client).await,
            ComposeCommand::Replace(args) => files::replace(args, project, client).await,
            ComposeCommand::Restart(args) => lifecycle::restart(args, project, client).await,
            ComposeCommand::Rm(args) => rm::rm(args, project, client).await,
            ComposeCommand::Run(args) => run::run(args, project, client).await,
            ComposeCommand::Scale(args) => up::scale(args, options, project, client).await,
            ComposeCommand::Start(args) => lifecycle::start(args, project, client).await,
            ComposeCommand::Stats(args) => processes::stats(args, project, client).await,
            ComposeCommand::Stop(args) => lifecycle::stop(args, project, client).await,
            ComposeCommand::Top(args) => processes::top(args, project, client).await,
            ComposeCommand::Up(args) => up::up(*args, options, project, client).await,
            ComposeCommand::Version(args) => version::version(&args),
            ComposeCommand::Volumes(args) => resources::volumes(args, project, client).await,
            ComposeCommand::Wait(args) => exits::wait(args, project, client).await,
        }
    }
}
