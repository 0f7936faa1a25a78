//! The subcommands of `shoal system`, most of which also have top-level shortcuts.

use clap::Subcommand;

use super::dial_stdio::dial_stdio;
use super::events::{EventsArgs, events};
use super::format::FormatArgs;
use super::info::info;
use super::inspect::{InspectArgs, inspect};
use super::version::version;
use crate::error::Error;
use crate::transport::Client;

#[derive(Debug, Subcommand)]
pub(crate) enum SystemCommand {
    /// Relay standard input and output to the daemon; used by ssh:// connections
    #[command(hide = true)]
    DialStdio,
    /// Get real time events from the server
    Events(EventsArgs),
    /// Display system-wide information
    Info(FormatArgs),
    /// Return low-level information on objects of any kind
    Inspect(InspectArgs),
    /// Show the client and server version information
    Version(FormatArgs),
}

impl SystemCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::DialStdio => dial_stdio(client.endpoint()).await,
            Self::Events(args) => events(args, client).await,
            Self::Info(args) => info(args, client).await,
            Self::Inspect(args) => inspect(args, client).await,
            Self::Version(args) => version(args, client).await,
        }
    }
}
