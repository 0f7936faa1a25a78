//! The subcommands of `shoal network`.

use clap::{Args, Subcommand};
use shoal_api::types::NetworkResource;
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error, try_each};
use shoal_console::human;
use shoal_console::order::natural;
use shoal_console::streams::print_formatted;

use super::change::{NetworkCreateArgs, NetworkPruneArgs, NetworkRemoveArgs, create, prune, remove};
use super::connection::{NetworkConnectArgs, NetworkDisconnectArgs, connect, disconnect};
use super::verify::{NetworkVerifyArgs, verify};
use crate::flags::ListFlags;
use crate::output::{Inspection, Listing, Row};

#[derive(Debug, Subcommand)]
pub(crate) enum NetworkCommand {
    /// Connect a container to a network
    Connect(NetworkConnectArgs),
    /// Create a network
    Create(NetworkCreateArgs),
    /// Disconnect a container from a network
    Disconnect(NetworkDisconnectArgs),
    /// Display detailed information on one or more networks
    Inspect(NetworkInspectArgs),
    /// List networks
    #[command(visible_alias = "list")]
    Ls(NetworkListArgs),
    /// Remove all unused networks
    Prune(NetworkPruneArgs),
    /// Remove one or more networks
    #[command(visible_alias = "remove")]
    Rm(NetworkRemoveArgs),
    /// Compare each node's kernel network state with the desired state, and repair the differences
    Verify(NetworkVerifyArgs),
}

#[derive(Args, Debug)]
pub(crate) struct NetworkInspectArgs {
    /// Format output: 'json' or a Go template
    #[arg(short, long, value_name = "string")]
    format: Option<String>,
    /// Verbose output for diagnostics
    #[arg(short, long)]
    verbose: bool,
    /// Names or IDs
    #[arg(required = true, value_name = "NETWORK")]
    networks: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct NetworkListArgs {
    #[command(flatten)]
    list: ListFlags,
    /// Do not truncate the output
    #[arg(long)]
    no_trunc: bool,
}

impl NetworkCommand {
    pub(crate) async fn run(self, client: &Client) -> Result<u8, Error> {
        match self {
            Self::Connect(args) => connect(args, client).await,
            Self::Disconnect(args) => disconnect(args, client).await,
            Self::Create(args) => create(args, client).await,
            Self::Inspect(args) => inspect(args, client).await,
            Self::Ls(args) => list(args, client).await,
            Self::Prune(args) => prune(args, client).await,
            Self::Rm(args) => remove(args, client).await,
            Self::Verify(args) => verify(args, client).await,
        }
    }
}

async fn inspect(args: NetworkInspectArgs, client: &Client) -> Result<u8, Error> {
    let inspection = Inspection::new(args.format.as_deref())?;
    let fetch = async |name: &str| {
        let call = client.get(format!("/networks/{name}"), "inspect the network");
        call.query_if("verbose", args.verbose.then_some("true")).fetch().await
    };
    let (found, failures) = try_each(&args.networks, fetch).await;
    print_formatted(&inspection.render_as::<NetworkResource>(&found)?)?;
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

async fn list(args: NetworkListArgs, client: &Client) -> Result<u8, Error> {
    let call = client
        .get("/networks", "list the networks")
        .filters(&args.list.filters());
    let networks: Vec<NetworkResource> = call.fetch().await?;
    print_formatted(&listing(networks, args.no_trunc).render(&args.list.style())?)?;
    Ok(EXIT_SUCCESS)
}

fn listing(mut networks: Vec<NetworkResource>, no_trunc: bool) -> Listing {
    networks.sort_by(|left, right| natural(&left.name, &right.name));
    Listing {
        table: vec![
            ("ID", "NETWORK ID"),
            ("Name", "NAME"),
            ("Driver", "DRIVER"),
            ("Scope", "SCOPE"),
        ],
        extra_columns: vec![
            ("IPv4", "IPV4"),
            ("IPv6", "IPV6"),
            ("Internal", "INTERNAL"),
            ("Labels", "LABELS"),
            ("CreatedAt", "CREATED AT"),
        ],
        identifier: "ID",
        rows: networks.iter().map(|network| row(network, no_trunc)).collect(),
    }
}

fn row(network: &NetworkResource, no_trunc: bool) -> Row {
    let id = if no_trunc {
        &network.id
    } else {
        human::short_id(&network.id)
    };
    let labels: Vec<String> = network
        .labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    Row::default()
        .with("ID", id)
        .with("Name", &network.name)
        .with("Driver", &network.driver)
        .with("Scope", &network.scope)
        .with("IPv4", network.enable_ipv4.to_string())
        .with("IPv6", network.enable_ipv6.to_string())
        .with("Internal", network.internal.to_string())
        .with("Labels", labels.join(","))
        .with("CreatedAt", human::timestamp(network.created.0))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Style;

    #[test]
    fn the_table_has_dockers_layout() {
        let network = |id: &str, name: &str, scope: &str| NetworkResource {
            id: id.into(),
            name: name.into(),
            driver: "overlay".into(),
            scope: scope.into(),
            ..NetworkResource::default()
        };
        let networks = vec![
            network("0123456789abcdef", "ingress", "swarm"),
            network("b", "host", "local"),
        ];
        insta::assert_snapshot!(listing(networks, false).render(&Style::Table).unwrap(), @r"
        NETWORK ID     NAME      DRIVER    SCOPE
        b              host      overlay   local
        0123456789ab   ingress   overlay   swarm
        ");
    }
}
