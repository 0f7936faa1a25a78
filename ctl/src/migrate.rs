//! `shoal migrate`: moves a Docker swarm, or a single Docker host, to Shoal on the same hosts.
//!
//! `fleet` logs in to the hosts, and `inventory` reads what Docker has. `groups`, `obstacles` and `translate` decide
//! without I/O, and `plan` shows the result. `start` forms the swarm, and `objects`, `secrets` and `images` fill it.
//! `cutover` then moves the groups by the decisions of `step`, and `state` stores where each one is.

mod admission;
mod cutover;
mod finish;
mod fleet;
mod groups;
mod images;
mod inventory;
mod objects;
mod obstacles;
mod plan;
mod secrets;
mod settings;
mod state;
mod step;
#[cfg(test)]
mod tests;
mod translate;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use shoal_client::ConfigDir;
use shoal_console::error::{EXIT_SUCCESS, Error};

use crate::flags::duration::PositiveNanoseconds;
use crate::hosts::{Destination, LocateFlags, SetupFlags, Ssh};
use fleet::Fleet;

#[derive(Debug, Subcommand)]
pub(crate) enum MigrateCommand {
    /// Show the hosts, the groups that move together and every obstacle, and change nothing
    Plan(StartArgs),
    /// Install Shoal beside Docker, and move one group at a time, or continue an interrupted move
    Start(StartArgs),
    /// Show where each group is
    Status(Target),
    /// Move groups back to Docker, with what they have written since
    Revert {
        #[command(flatten)]
        ready: ReadyFlags,
        #[command(flatten)]
        target: Target,
        /// The group (default: all)
        group: Option<String>,
    },
    /// Leave Docker's swarm, stop dockerd, and give its socket to Shoal
    Finish {
        /// Do not ask for confirmation on a terminal
        #[arg(short, long)]
        yes: bool,
        #[command(flatten)]
        target: Target,
    },
}

#[derive(Args, Debug)]
pub(crate) struct Target {
    #[command(flatten)]
    locate: LocateFlags,
    /// A manager of Docker's swarm, or a single Docker host: [USER@]HOST or ssh://[USER@]HOST[:PORT]
    destination: Destination,
}

#[derive(Args, Debug)]
pub(crate) struct ReadyFlags {
    /// How long a group may take to become ready
    #[arg(long, value_name = "duration", default_value = "2m")]
    timeout: PositiveNanoseconds,
}

impl ReadyFlags {
    fn timeout(&self) -> Duration {
        Duration::from_nanos(self.timeout.0.unsigned_abs())
    }
}

#[derive(Args, Debug)]
pub(crate) struct StartArgs {
    /// Read the secrets' values from Docker, and store them in Shoal
    #[arg(long)]
    copy_secrets: bool,
    /// Take a secret's value from a file instead ("NAME=FILE")
    #[arg(long, value_name = "list", value_parser = secrets::parse_file)]
    secret: Vec<(String, PathBuf)>,
    /// Store this machine's registry credentials with the services
    #[arg(long)]
    with_registry_auth: bool,
    /// Move although the rules in the chain DOCKER-USER will no longer restrict published ports
    #[arg(long)]
    ignore_docker_firewall: bool,
    /// Move only this group, even if it was reverted
    #[arg(long, value_name = "string")]
    group: Option<String>,
    /// Do not ask for confirmation on a terminal
    #[arg(short, long)]
    yes: bool,
    #[command(flatten)]
    ready: ReadyFlags,
    #[command(flatten)]
    setup: SetupFlags,
    #[command(flatten)]
    target: Target,
}

impl MigrateCommand {
    pub(crate) async fn run(self, config: &ConfigDir) -> Result<u8, Error> {
        let ssh = Ssh::new(config)?;
        let connect = async |target: &Target| Fleet::connect(&ssh, &target.destination, &target.locate).await;
        match self {
            Self::Plan(args) => plan::show(&ssh, &args).await?,
            Self::Start(args) => {
                let (fleet, inventory, groups, lock) = plan::check_and_form(&ssh, &args).await?;
                let translator = objects::copy(&fleet, &inventory, &args).await?;
                let originals = cutover::Originals { inventory: &inventory, translator: &translator };
                let moving = cutover::start(&fleet, originals, &groups, args.group.as_deref(), args.ready.timeout());
                lock.hold(Box::pin(moving)).await?;
            }
            Self::Status(target) => cutover::status(&connect(&target).await?).await?,
            Self::Revert { ready, target, group } => {
                let fleet = connect(&target).await?;
                let lock = state::lock(&fleet).await?;
                lock.hold(Box::pin(cutover::revert(&fleet, group.as_deref(), ready.timeout()))).await?;
            }
            Self::Finish { yes, target } => finish::finish(&connect(&target).await?, yes).await?,
        }
        Ok(EXIT_SUCCESS)
    }
}
