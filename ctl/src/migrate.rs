//! `shoal migrate`: moves a Docker swarm, or a single Docker host, to Shoal on the same hosts.
//!
//! `fleet` logs in to the hosts, and `inventory` reads what Docker has. `groups`, `obstacles` and `translate` decide
//! without I/O, and `plan` shows the result. `start` forms the swarm, and `objects`, `secrets` and `images` fill it.

mod admission;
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
#[cfg(test)]
mod tests;
mod translate;

use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::error::{EXIT_SUCCESS, Error};
use crate::hosts::{Destination, LocateFlags, SetupFlags, Ssh};
use crate::transport::ConfigDir;
use fleet::Fleet;

#[derive(Debug, Subcommand)]
pub(crate) enum MigrateCommand {
    /// Show the hosts, the groups that move together and every obstacle, and change nothing
    Plan(StartArgs),
    /// Install Shoal beside Docker, and move one group at a time, or continue an interrupted move
    Start(StartArgs),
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
    /// Move only this group, even if it was reverted
    #[arg(long, value_name = "string")]
    group: Option<String>,
    /// Do not ask for confirmation on a terminal
    #[arg(short, long)]
    yes: bool,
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
                let (fleet, inventory, _groups) = plan::check_and_form(&ssh, &args).await?;
                objects::copy(&fleet, &inventory, &args).await?;
            }
            Self::Finish { yes, target } => finish::finish(&connect(&target).await?, yes).await?,
        }
        Ok(EXIT_SUCCESS)
    }
}
