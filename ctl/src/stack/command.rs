//! The subcommands of `shoal stack`.

use clap::Subcommand;
use shoal_client::Client;
use shoal_console::error::Error;

use super::allow::{self, AllowArgs};
use super::deploy::{DeployArgs, deploy};
use super::history::{HistoryArgs, RollbackArgs, history, rollback};
use super::list::{ServicesArgs, TasksArgs, list, services, tasks};
use super::load::{ConfigArgs, config};
use super::remove::{RemoveArgs, remove};
use crate::system::FormatArgs;

#[derive(Debug, Subcommand)]
pub(crate) enum StackCommand {
    /// Output the final config file, after doing merges and interpolations
    Config(ConfigArgs),
    /// Deploy a new stack or update an existing stack
    #[command(visible_alias = "up")]
    Deploy(Box<DeployArgs>),
    /// List the revisions of a stack, or show the changes of one
    History(HistoryArgs),
    /// List stacks
    #[command(visible_alias = "list")]
    Ls(FormatArgs),
    /// List the tasks in the stack
    Ps(TasksArgs),
    /// Remove one or more stacks
    #[command(visible_aliases = ["remove", "down"])]
    Rm(RemoveArgs),
    /// Return a stack to an earlier revision
    Rollback(RollbackArgs),
    /// Let a stack's deployers use something outside it; with only a stack, list what they may use
    Allow(AllowArgs),
    /// Undo `stack allow` for later changes
    Disallow(AllowArgs),
    /// List the services in the stack
    Services(ServicesArgs),
}

impl StackCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Config(args) => config(&args),
            Self::Deploy(args) => deploy(*args, client).await,
            Self::History(args) => history(args, client).await,
            Self::Allow(args) => allow::change(allow::Change::Allow, args, client).await,
            Self::Disallow(args) => allow::change(allow::Change::Disallow, args, client).await,
            Self::Rollback(args) => rollback(args, client).await,
            Self::Ls(flags) => list(&flags, client).await,
            Self::Ps(args) => tasks(args, client).await,
            Self::Rm(args) => remove(args, client).await,
            Self::Services(args) => services(args, client).await,
        }
    }
}
