//! The subcommands of `shoal secret` and `shoal config`.

use clap::Subcommand;
use shoal_client::Client;
use shoal_console::error::Error;

use super::change::{ConfigArgs, RemoveArgs, SecretArgs, create_config, create_secret, remove};
use super::kind::Kind;
use super::show::{InspectArgs, inspect, list};
use super::update::{UpdateArgs, update};
use crate::flags::ListFlags;

#[derive(Debug, Subcommand)]
pub(crate) enum SecretCommand {
    /// Create a secret from a file or STDIN as content
    Create(SecretArgs),
    /// Display detailed information on one or more secrets
    Inspect(InspectArgs),
    /// List secrets
    #[command(visible_alias = "list")]
    Ls(ListFlags),
    /// Remove one or more secrets
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
    /// Replace the content of a secret, and update the services that use it
    Update(UpdateArgs),
}

#[derive(Debug, Subcommand)]
pub(crate) enum ConfigCommand {
    /// Create a config from a file or STDIN
    Create(ConfigArgs),
    /// Display detailed information on one or more configs
    Inspect(InspectArgs),
    /// List configs
    #[command(visible_alias = "list")]
    Ls(ListFlags),
    /// Remove one or more configs
    #[command(visible_alias = "remove")]
    Rm(RemoveArgs),
}

impl SecretCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Create(args) => create_secret(args, client).await,
            Self::Inspect(args) => inspect(Kind::Secret, args, client).await,
            Self::Ls(flags) => list(Kind::Secret, flags, client).await,
            Self::Rm(args) => remove(Kind::Secret, args, client).await,
            Self::Update(args) => update(args, client).await,
        }
    }
}

impl ConfigCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Create(args) => create_config(args, client).await,
            Self::Inspect(args) => inspect(Kind::Config, args, client).await,
            Self::Ls(flags) => list(Kind::Config, flags, client).await,
            Self::Rm(args) => remove(Kind::Config, args, client).await,
        }
    }
}
