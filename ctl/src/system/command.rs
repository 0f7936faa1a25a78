//! The subcommands of `shoal system`, most of which also have top-level shortcuts.

use clap::Subcommand;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};

use super::dial_stdio::dial_stdio;
use super::disk_usage::{DiskUsageArgs, disk_usage};
use super::events::{EventsArgs, events};
use super::format::FormatArgs;
use super::info::info;
use super::inspect::{InspectArgs, inspect};
use super::version::version;
use crate::prune::{self, SystemPruneArgs};

#[derive(Debug, Subcommand)]
pub(crate) enum SystemCommand {
    /// Show disk usage
    Df(DiskUsageArgs),
    /// Relay standard input and output to the daemon; used by ssh:// connections
    #[command(hide = true)]
    DialStdio,
    /// Get real time events from the server
    Events(EventsArgs),
    /// Display system-wide information
    Info(FormatArgs),
    /// Return low-level information on objects of any kind
    Inspect(InspectArgs),
    /// Remove unused data
    Prune(SystemPruneArgs),
    /// Stop all containers on the daemon's host before the host shuts down
    ///
    /// The node's tasks leave load balancing and are replaced on other nodes. Each container is stopped with its own
    /// signal and grace period, and the command returns when all have stopped. No container starts until the daemon is
    /// restarted.
    Shutdown,
    /// Show the client and server version information
    Version(FormatArgs),
}

impl SystemCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Df(args) => disk_usage(args, client).await,
            Self::DialStdio => dial_stdio(client.endpoint()).await,
            Self::Events(args) => events(args, client).await,
            Self::Info(args) => info(args, client).await,
            Self::Inspect(args) => inspect(args, client).await,
            Self::Prune(args) => prune::system(args, client).await,
            Self::Shutdown => client
                .post("/shoal/shutdown", "stop the containers")
                .done()
                .await
                .map(|()| EXIT_SUCCESS),
            Self::Version(args) => version(args, client).await,
        }
    }
}
