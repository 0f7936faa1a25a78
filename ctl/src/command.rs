//! The top-level command line: Docker's management commands, their shortcuts, and argument parsing.

mod daily;
mod generate;
#[cfg(test)]
mod mention_tests;
mod partial;
#[cfg(test)]
mod reference;

use std::ffi::OsString;

use clap::builder::{PossibleValuesParser, TypedValueParser};
use clap::error::ErrorKind;
use clap::{ArgAction, CommandFactory, FromArgMatches, Parser, Subcommand};
use shoal_client::{Client, Endpoint, Target};
use shoal_console::error::{EXIT_SUCCESS, EXIT_USAGE, Error};
use shoal_console::escape;
use shoal_console::streams::print;

use crate::alert::AlertCommand;
use crate::audit::{AuditArgs, audit};
use crate::backup::BackupCommand;
use crate::container::{ContainerCommand, ContainerShortcut, ExecArgs, ListArgs, LogsArgs};
use crate::context::ContextCommand;
use crate::doctor::doctor;
use crate::dry_run::{PlanArgs, SurviveArgs, plan, survive};
use crate::explain::{ExplainArgs, explain};
use crate::failure::exit_code_of_run;
use crate::flags::ConnectionFlags;
use crate::hosts;
use crate::image::{BuilderCommand, ImageCommand, ImageListArgs, ImageRemoveArgs, ImageShortcut, LoadArgs, PullArgs};
use crate::login::{LoginArgs, LogoutArgs, login, logout};
use crate::migrate::MigrateCommand;
use crate::moves::MoveCommand;
use crate::network::NetworkCommand;
use crate::node::NodeCommand;
use crate::output::ListFormat;
use crate::plugin::PluginCommand;
use crate::route::RouteCommand;
use crate::secret_config::{ConfigCommand, SecretCommand};
use crate::service::ServiceCommand;
use crate::simulate::{SimulateArgs, simulate};
use crate::stack::{ComposeArgs, DownArgs, StackCommand, UpArgs, down, up};
use crate::status::{StatusArgs, status};
use crate::swarm::SwarmCommand;
use crate::system::{EventsArgs, FormatArgs, InspectArgs, SystemCommand, client_text, dial_stdio};
use crate::ui::{UiArgs, ui};
use crate::usage::{docker_error, unknown_command};
use crate::user::{UserCommand, whoami};
use crate::volume::VolumeCommand;
use generate::{CompletionArgs, ManArgs};

/// A client for shoald and any other daemon that implements the Docker Engine API
#[derive(Debug, Parser)]
#[command(name = "shoal", version, disable_help_subcommand = true)]
pub(crate) struct Arguments {
    #[command(flatten)]
    pub(crate) connection: ConnectionFlags,
    #[command(subcommand)]
    pub(crate) command: Command,
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Build a Compose project and release it as one unit
    Up(UpArgs),
    /// Remove the stack of a Compose project, and keep its volumes unless --volumes is given
    Down(DownArgs),
    /// Manage the Compose project in this directory, across all nodes
    Compose(Box<ComposeArgs>),
    /// Show the swarm's health, and each problem with its cause and fix
    Status(StatusArgs),
    /// Manage notifications of problems
    #[command(subcommand)]
    Alert(AlertCommand),
    /// Manage the swarm
    #[command(subcommand)]
    Swarm(SwarmCommand),
    /// Manage the contexts that select a swarm or a daemon
    #[command(subcommand)]
    Context(ContextCommand),
    /// Move a Docker swarm, or a single Docker host, to Shoal
    #[command(subcommand)]
    Migrate(MigrateCommand),
    /// Manage swarm nodes
    #[command(subcommand)]
    Node(NodeCommand),
    /// Manage services
    #[command(subcommand)]
    Service(ServiceCommand),
    /// Manage swarm stacks
    Stack {
        /// Ignored; accepted for scripts written for older clients
        #[arg(long = "orchestrator", global = true, hide = true)]
        _orchestrator: Option<String>,
        #[command(subcommand)]
        command: StackCommand,
    },
    /// Show the HTTP routes of services
    #[command(subcommand)]
    Route(RouteCommand),
    /// Back up and restore the volumes of services
    #[command(subcommand)]
    Backup(BackupCommand),
    /// Manage users and their roles
    #[command(subcommand)]
    User(UserCommand),
    /// Show the current user and its roles
    Whoami(ListFormat),
    /// Show who changed what, from the logs of all nodes
    Audit(AuditArgs),
    /// Manage swarm secrets
    #[command(subcommand)]
    Secret(SecretCommand),
    /// Manage swarm configs
    #[command(subcommand)]
    Config(ConfigCommand),
    /// Manage containers
    #[command(subcommand)]
    Container(ContainerCommand),
    /// Manage images
    #[command(subcommand)]
    Image(ImageCommand),
    /// Manage builds
    #[command(subcommand)]
    Builder(BuilderCommand),
    /// Manage networks
    #[command(subcommand)]
    Network(NetworkCommand),
    /// Manage volumes
    #[command(subcommand)]
    Volume(VolumeCommand),
    /// Manage plugins
    #[command(subcommand)]
    Plugin(PluginCommand),
    /// Manage moves of containers and volumes between nodes
    #[command(subcommand)]
    Move(MoveCommand),
    /// Manage the daemon
    #[command(subcommand)]
    System(SystemCommand),
    /// Explain the state of tasks, why they are not running, and how to fix it
    Explain(ExplainArgs),
    /// Preview the effect of a service change, a node drain or a node failure without changing anything
    Plan(Box<PlanArgs>),
    /// Show which nodes can fail without a service permanently losing tasks
    Survive(SurviveArgs),
    /// Simulate a stack file on a hypothetical swarm: placement, updates and node failures
    Simulate(Box<SimulateArgs>),
    /// Serve a web dashboard for the swarm on a loopback port
    Ui(UiArgs),
    /// Check the daemon's host for problems, and show how to fix them
    Doctor(FormatArgs),
    /// Print the completion script for a shell
    Completion(CompletionArgs),
    /// Write the man pages of all commands to a directory
    #[command(hide = true)]
    Man(ManArgs),
    /// Test the swarm's ports for `swarm create` and `node add`
    #[command(hide = true)]
    Probe,
    #[command(flatten)]
    ContainerShortcut(ContainerShortcut),
    /// List containers
    Ps(ListArgs),
    /// Execute a command in a running container
    Exec(ExecArgs),
    /// Fetch the logs of a container
    Logs(LogsArgs),
    /// Return low-level information on objects of any kind
    Inspect(InspectArgs),
    #[command(flatten)]
    ImageShortcut(ImageShortcut),
    /// Download an image from a registry
    Pull(PullArgs),
    /// Load an image from a tar archive or STDIN
    Load(LoadArgs),
    /// List images
    Images(ImageListArgs),
    /// Remove one or more images
    Rmi(ImageRemoveArgs),
    /// Authenticate to a registry, or to the swarm with an OIDC token
    Login(LoginArgs),
    /// Log out from a registry
    Logout(LogoutArgs),
    /// Show the client and server version information
    Version(FormatArgs),
    /// Display system-wide information
    Info(FormatArgs),
    /// Get real time events from the server
    Events(EventsArgs),
    /// Show the help of a command
    Help {
        /// The command, such as "service create"
        #[arg(value_name = "COMMAND")]
        command: Vec<String>,
    },
}

impl Arguments {
    pub(crate) async fn run(self) -> Result<u8, Error> {
        if let Command::Compose(args) = &self.command
            && let Some(outcome) = args.run_offline()
        {
            return outcome;
        }
        let selection = self.connection.into_selection();
        match self.command {
            // These commands need no daemon, or make their own connections, so do not resolve an endpoint for them.
            Command::Simulate(args) => simulate(*args),
            Command::Stack {
                command: StackCommand::Config(args),
                ..
            } => crate::stack::config(&args),
            Command::Route(RouteCommand::Import(args)) if !args.files.is_empty() => args.run_offline(),
            Command::Completion(args) => completion(&args),
            Command::Man(args) => man(args),
            Command::Help { command } => help(&command),
            Command::Probe => shoal_hosts::serve_probes().await.map(|()| EXIT_SUCCESS),
            Command::Swarm(SwarmCommand::Create(args)) => hosts::create(args, &selection).await,
            Command::Swarm(SwarmCommand::Upgrade(args)) => hosts::upgrade(args, selection.endpoint()?).await,
            Command::Context(command) => command.run(&selection).await,
            Command::Migrate(command) => command.run(&selection.config_dir()).await,
            Command::Logout(args) => logout(&args, &selection.config_dir()),
            Command::Login(args) if args.oidc => crate::login::with_oidc(args, &selection).await,
            command => command.run(selection.endpoint()?).await,
        }
    }

    /// Parses the process's arguments. An error for which Docker has a wording is returned in that wording. For any
    /// other error, and for help or the version, this prints clap's text and exits the process.
    pub(crate) fn read() -> Result<Self, Error> {
        let line: Vec<OsString> = std::env::args_os().collect();
        if let Some(arguments) = Self::parse_with_partial_definition(&line) {
            return Ok(arguments);
        }
        let mut definition = definition();
        let matches = definition.try_get_matches_from_mut(&line);
        let error = match matches.and_then(|matches| Self::from_arg_matches(&matches)) {
            Ok(arguments) => return Ok(arguments),
            Err(error) => error,
        };
        let error = with_full_help(error);
        let is_help_or_version = !error.use_stderr();
        if is_help_or_version {
            error.exit();
        }
        definition.build();
        let words: Vec<String> = line.iter().skip(1).map(|word| word.to_string_lossy().into()).collect();
        match docker_error(&error, &definition, &words) {
            Some(error) => Err(error),
            None => exit_with(&error),
        }
    }

    /// Returns `None` if only the full definition can decide. That includes a line whose first word with a command's
    /// name is not its command, as in `--context service ps`.
    fn parse_with_partial_definition(line: &[OsString]) -> Option<Self> {
        let mut words = line.iter().skip(1).filter_map(|word| word.to_str());
        let definition = with_docker_conventions(words.find_map(partial::definition_of)?);
        let matches = definition.try_get_matches_from(line).ok()?;
        Self::from_arg_matches(&matches).ok()
    }
}

/// If `error` is a help text, returns it with the groups and examples, which the first parse leaves out.
fn with_full_help(error: clap::Error) -> clap::Error {
    let is_help = matches!(
        error.kind(),
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand
    );
    if !is_help {
        return error;
    }
    daily::with_help(definition()).try_get_matches().err().unwrap_or(error)
}

fn exit_with(error: &clap::Error) -> ! {
    eprint!("{}", escape::text(&error.to_string()));
    let is_help = error.kind() == ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand;
    let code = if is_help { EXIT_SUCCESS } else { EXIT_USAGE };
    std::process::exit(code.into())
}

impl Command {
    /// Returns whether the command deletes or stops what belongs to one host and not to the swarm.
    fn destroys_on_one_host(&self) -> bool {
        match self {
            Self::ContainerShortcut(command) | Self::Container(ContainerCommand::Shortcut(command)) => matches!(
                command,
                ContainerShortcut::Rm(_)
                    | ContainerShortcut::Stop(_)
                    | ContainerShortcut::Kill(_)
                    | ContainerShortcut::Restart(_)
                    | ContainerShortcut::Pause(_)
            ),
            Self::Container(command) => matches!(command, ContainerCommand::Prune(_)),
            Self::Network(command) => matches!(command, NetworkCommand::Prune(_) | NetworkCommand::Disconnect(_)),
            Self::Plugin(command) => matches!(command, PluginCommand::Rm { .. } | PluginCommand::Disable { .. }),
            Self::Volume(command) => matches!(command, VolumeCommand::Rm { .. } | VolumeCommand::Prune { .. }),
            Self::Image(command) => matches!(command, ImageCommand::Remove(_) | ImageCommand::Prune(_)),
            Self::System(command) => matches!(command, SystemCommand::Prune(_) | SystemCommand::Shutdown),
            other => matches!(other, Self::Rmi(_)),
        }
    }

    /// Connects, runs the command and returns the exit code.
    pub(crate) async fn run(self, endpoint: Endpoint) -> Result<u8, Error> {
        if let Self::System(SystemCommand::DialStdio) = self {
            // The client at the other end negotiates the API version.
            return dial_stdio(&endpoint).await;
        }
        if let Self::Doctor(args) = self {
            return doctor(args, endpoint).await;
        }
        let target = match &self {
            Self::Swarm(command) => command.target(),
            _ => Target::Swarm,
        };
        let client = Client::connect_for(endpoint, target).await;
        if client.is_err() && matches!(self, Self::Version(FormatArgs { format: None })) {
            // The client version can be shown even without a connection.
            print(&client_text("not negotiated"))?;
        }
        let returns_container_code = self.is_run();
        let outcome = match client {
            Ok(client) => match self.run_with(&client).await {
                Err(error) => {
                    let error = client.endpoint().explain_lost_swarm(error);
                    Err(client.explain_lost_connection(error).await)
                }
                Ok(code) => Ok(code),
            },
            Err(error) => Err(error),
        };
        match outcome {
            Err(error) if returns_container_code => {
                eprint!("{}", error.report());
                Ok(exit_code_of_run(&error))
            }
            outcome => outcome,
        }
    }

    /// Returns whether the command exits with a container's exit code, so that its own failures need other codes.
    fn is_run(&self) -> bool {
        if let Self::Compose(args) = self {
            return args.is_run();
        }
        matches!(
            self,
            Self::ContainerShortcut(ContainerShortcut::Run(_))
                | Self::Service(ServiceCommand::Run(_))
                | Self::Container(ContainerCommand::Shortcut(ContainerShortcut::Run(_)))
        )
    }

    /// Runs the command over an open connection. The match covers every command, including those that the callers
    /// handle before they connect.
    async fn run_with(self, client: &Client) -> Result<u8, Error> {
        if self.destroys_on_one_host() {
            client.require_own_host()?;
        }
        match self {
            Self::Up(args) => up(args, client).await,
            Self::Down(args) => down(args, client).await,
            Self::Compose(args) => args.run(client).await,
            Self::Status(args) => status(args, client).await,
            Self::Alert(command) => command.run(client).await,
            Self::Swarm(command) => command.run(client).await,
            Self::Migrate(command) => command.run(&client.endpoint().config).await,
            Self::Context(_) => unreachable!("it runs before any daemon is selected"),
            Self::Node(command) => command.run(client).await,
            Self::Service(command) => command.run(client).await,
            Self::Stack { command, .. } => command.run(client).await,
            Self::Backup(command) => command.run(client).await,
            Self::User(command) => command.run(client).await,
            Self::Whoami(format) => whoami(format, client).await,
            Self::Audit(args) => audit(args, client).await,
            Self::Route(command) => command.run(client).await,
            Self::Secret(command) => command.run(client).await,
            Self::Config(command) => command.run(client).await,
            Self::Container(command) => command.run(client).await,
            Self::Image(command) => command.run(client).await,
            Self::Builder(command) => command.run(client).await,
            Self::ContainerShortcut(command) => command.run(client).await,
            Self::ImageShortcut(command) => command.run(client).await,
            Self::Login(args) => login(args, client).await,
            Self::Logout(args) => logout(&args, &client.endpoint().config),
            Self::Help { command } => help(&command),
            Self::Network(command) => command.run(client).await,
            Self::Volume(command) => command.run(client).await,
            Self::Plugin(command) => command.run(client).await,
            Self::Move(command) => command.run(client).await,
            Self::System(command) => command.run(client).await,
            Self::Explain(args) => explain(args, client).await,
            Self::Plan(args) => plan(*args, client).await,
            Self::Survive(args) => survive(args, client).await,
            Self::Simulate(args) => simulate(*args),
            Self::Ui(args) => ui(args, client).await,
            Self::Doctor(args) => doctor(args, client.endpoint().clone()).await,
            Self::Completion(args) => completion(&args),
            Self::Man(args) => man(args),
            Self::Probe => shoal_hosts::serve_probes().await.map(|()| EXIT_SUCCESS),
            Self::Ps(args) => ContainerCommand::List(args).run(client).await,
            Self::Exec(args) => ContainerCommand::Exec(args).run(client).await,
            Self::Logs(args) => ContainerCommand::Logs(args).run(client).await,
            Self::Inspect(args) => SystemCommand::Inspect(args).run(client).await,
            Self::Pull(args) => ImageCommand::Pull(args).run(client).await,
            Self::Load(args) => ImageCommand::Load(args).run(client).await,
            Self::Images(args) => ImageCommand::List(args).run(client).await,
            Self::Rmi(args) => ImageCommand::Remove(args).run(client).await,
            Self::Version(args) => SystemCommand::Version(args).run(client).await,
            Self::Info(args) => SystemCommand::Info(args).run(client).await,
            Self::Events(args) => SystemCommand::Events(args).run(client).await,
        }
    }
}

/// Runs `shoal completion`.
pub(crate) fn completion(args: &CompletionArgs) -> Result<u8, Error> {
    generate::completion(args, Arguments::command())
}

/// Runs `shoal help`.
pub(crate) fn help(words: &[String]) -> Result<u8, Error> {
    let mut definition = daily::with_help(definition());
    definition.build();
    let mut command = &definition;
    for word in words {
        command = command
            .find_subcommand(word)
            .ok_or_else(|| unknown_command(command, word, ""))?;
    }
    let has_long_help = command.get_long_about().is_some()
        || command
            .get_arguments()
            .any(|argument| argument.get_long_help().is_some());
    let text = if has_long_help {
        command.clone().render_long_help()
    } else {
        command.clone().render_help()
    };
    print(&text.to_string()).map(|()| EXIT_SUCCESS)
}

/// Runs `shoal man`.
pub(crate) fn man(args: ManArgs) -> Result<u8, Error> {
    generate::man(args, daily::with_help(Arguments::command()))
}

/// Returns the command definition adjusted to Docker's flag conventions, which differ from clap's: a boolean flag
/// accepts `=true` and `=false`, a value may start with a hyphen, and the last occurrence of a repeated flag wins.
fn definition() -> clap::Command {
    with_docker_conventions(Arguments::command())
}

fn with_docker_conventions(command: clap::Command) -> clap::Command {
    command
        .mut_args(docker_argument)
        .mut_subcommands(with_docker_conventions)
}

/// Adjusts one argument to the conventions that [`definition`] lists.
fn docker_argument(argument: clap::Arg) -> clap::Arg {
    if argument.is_positional() {
        return argument;
    }
    // A field of type `bool` is a switch, which defaults to false. One of type `Option<bool>` has no default.
    let is_switch = matches!(argument.get_action(), ArgAction::SetTrue);
    let is_bool = argument.get_value_parser().type_id() == std::any::TypeId::of::<bool>();
    // A flag that overrides itself may be repeated, and its last occurrence wins.
    let argument = match argument.get_action() {
        ArgAction::SetTrue | ArgAction::Set => {
            let id = argument.get_id().clone();
            argument.overrides_with(id)
        }
        _ => argument,
    };
    if is_switch {
        as_switch(argument).default_value("false").hide_default_value(true)
    } else if is_bool {
        as_switch(argument)
    } else if matches!(argument.get_action(), ArgAction::Set | ArgAction::Append) {
        argument.allow_hyphen_values(true).hide_possible_values(true)
    } else {
        argument
    }
}

/// Makes a boolean flag that can be given alone, or with `=true`, `=false` or any other value that Go's `ParseBool`
/// accepts.
fn as_switch(argument: clap::Arg) -> clap::Arg {
    let to_bool = |word: String| shoal_syntax::boolean::parse(&word) == Some(true);
    argument
        .action(ArgAction::Set)
        .num_args(0..=1)
        .require_equals(true)
        .default_missing_value("true")
        .value_name("bool")
        .hide_possible_values(true)
        .value_parser(PossibleValuesParser::new(shoal_syntax::boolean::SPELLINGS).map(to_bool))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn command_definition_is_valid() {
        definition().debug_assert();
    }

    #[test]
    fn a_partial_definition_parses_like_the_full_one_or_not_at_all() {
        let lines = [
            ("shoal service rm web", true),
            ("shoal -H unix:///s run --rm=false --name -x image service", true),
            ("shoal --context ps ps -a", true),
            ("shoal --context service ps", false),
            ("shoal stack ps service", false),
            ("shoal service", false),
            ("shoal ps --help", false),
        ];
        for (line, is_accepted) in lines {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            let partial = Arguments::parse_with_partial_definition(&words);
            assert_eq!(partial.is_some(), is_accepted, "{line}");
            if let Some(partial) = partial {
                let full = Arguments::from_arg_matches(&definition().get_matches_from(words)).unwrap();
                assert_eq!(format!("{partial:?}"), format!("{full:?}"));
            }
        }
    }
}
