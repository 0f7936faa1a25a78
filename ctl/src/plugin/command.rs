//! The subcommands of `shoal plugin`, and the implementations of the simple ones.

use clap::Subcommand;
use shoal_api::types::Plugin;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error, try_each};
use shoal_console::streams::{print_formatted, print_line};

use super::list::{ListArgs, list};
use super::transfer::{CreateArgs, InstallArgs, UpgradeArgs, create, install, push, upgrade};
use crate::output::Inspection;

#[derive(Debug, Subcommand)]
pub(crate) enum PluginCommand {
    /// Create a plugin from a directory with config.json and rootfs
    Create(CreateArgs),
    /// Disable a plugin
    Disable {
        /// Disable the plugin even if it is in use
        #[arg(short, long)]
        force: bool,
        /// Name or ID
        plugin: String,
    },
    /// Enable a plugin
    Enable {
        /// Seconds to wait for the plugin to listen on its socket
        #[arg(long, value_name = "int", default_value_t = 30)]
        timeout: u32,
        /// Name or ID
        plugin: String,
    },
    /// Display detailed information on one or more plugins
    Inspect {
        /// Format output: 'json' or a Go template
        #[arg(short, long, value_name = "string")]
        format: Option<String>,
        /// Names or IDs
        #[arg(required = true, value_name = "PLUGIN")]
        plugins: Vec<String>,
    },
    /// Install a plugin from a registry
    Install(InstallArgs),
    /// List plugins
    #[command(visible_alias = "list")]
    Ls(ListArgs),
    /// Push a plugin to a registry
    Push {
        /// Plugin to push
        #[arg(value_name = "PLUGIN[:TAG]")]
        plugin: String,
    },
    /// Remove one or more plugins
    #[command(visible_alias = "remove")]
    Rm {
        /// Remove the plugin even if it is enabled or in use
        #[arg(short, long)]
        force: bool,
        /// Names or IDs
        #[arg(required = true, value_name = "PLUGIN")]
        plugins: Vec<String>,
    },
    /// Change the settings of a disabled plugin
    Set {
        /// Name or ID
        plugin: String,
        /// New values
        #[arg(required = true, value_name = "KEY=VALUE")]
        settings: Vec<String>,
    },
    /// Upgrade a disabled plugin
    Upgrade(UpgradeArgs),
}

impl PluginCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        let done = match self {
            Self::Create(args) => create(args, client).await,
            Self::Disable { force, plugin } => {
                let call = client.post(format!("/plugins/{plugin}/disable"), "disable the plugin");
                call.query("force", force.to_string())
                    .done()
                    .await
                    .and_then(|()| print_line(&plugin))
            }
            Self::Enable { timeout, plugin } => {
                let call = client.post(format!("/plugins/{plugin}/enable"), "enable the plugin");
                call.query("timeout", timeout.to_string())
                    .done()
                    .await
                    .and_then(|()| print_line(&plugin))
            }
            Self::Inspect { format, plugins } => inspect(client, format.as_deref(), &plugins).await,
            Self::Install(args) => install(args, client).await,
            Self::Ls(args) => list(args, client).await,
            Self::Push { plugin } => push(&plugin, client).await,
            Self::Rm { force, plugins } => remove(client, force, &plugins).await,
            Self::Set { plugin, settings } => {
                client
                    .post(format!("/plugins/{plugin}/set"), "configure the plugin")
                    .json(&settings)
                    .done()
                    .await
            }
            Self::Upgrade(args) => upgrade(args, client).await,
        };
        done.map(|()| EXIT_SUCCESS)
    }
}

async fn inspect(client: &Client, format: Option<&str>, names: &[String]) -> Result<(), Error> {
    let inspection = Inspection::new(format)?;
    let fetch = async |name: &str| {
        client
            .get(format!("/plugins/{name}/json"), "inspect the plugin")
            .fetch()
            .await
    };
    let (found, failures) = try_each(names, fetch).await;
    print_formatted(&inspection.render_as::<Plugin>(&found)?)?;
    Error::all(failures)
}

async fn remove(client: &Client, force: bool, names: &[String]) -> Result<(), Error> {
    let mut failures = Vec::new();
    for name in names {
        let call = client
            .delete(format!("/plugins/{name}"), "remove the plugin")
            .query("force", force.to_string());
        let removed = call.done().await;
        if let Err(error) = removed.and_then(|()| print_line(name)) {
            failures.push(error);
        }
    }
    Error::all(failures)
}
