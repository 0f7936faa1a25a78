//! `shoal network create`, `rm` and `prune`.

use clap::{ArgAction, Args};
use shoal_api::types::{
    ConfigReferenceName, Ipam, NetworkCreateRequest, NetworkCreateResponse, NetworkPruneResponse, NetworkResource,
};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};
use shoal_console::streams::{confirmed, print_line};

use crate::failure::FlagError;
use crate::flags::pair::{Filter, Pair, label, to_filters, to_map};
use crate::flags::subnets::SubnetFlags;

#[derive(Args, Debug)]
pub(crate) struct NetworkCreateArgs {
    /// Driver to manage the network
    #[arg(
        short,
        long,
        value_name = "string",
        default_value = "overlay",
        default_value_if("config_only", "true", "")
    )]
    driver: String,
    /// Control the network's scope ("local" or "swarm")
    #[arg(long, value_name = "string")]
    scope: Option<String>,
    /// The network from which to copy the configuration
    #[arg(long, value_name = "string")]
    config_from: Option<String>,
    /// Create a configuration only network
    #[arg(long)]
    config_only: bool,
    #[command(flatten)]
    subnets: SubnetFlags,
    /// IP Address Management Driver
    #[arg(long, value_name = "string", default_value = "default")]
    ipam_driver: String,
    /// Set IPAM driver specific options ("key=value")
    #[arg(long, value_name = "map")]
    ipam_opt: Vec<Pair>,
    /// Enable manual container attachment
    #[arg(long)]
    attachable: bool,
    /// Restrict external access to the network
    #[arg(long)]
    internal: bool,
    /// Create swarm routing-mesh network
    #[arg(long)]
    ingress: bool,
    /// Enable or disable IPv4 address assignment
    #[arg(long, value_name = "bool", default_value_t = true, action = ArgAction::Set)]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    ipv4: bool,
    /// Enable or disable IPv6 address assignment
    #[arg(long)]
    ipv6: bool,
    /// Set metadata on the network ("key=value")
    #[arg(long, value_name = "list", value_parser = label)]
    label: Vec<Pair>,
    /// Set driver specific options ("key=value")
    #[arg(short, long = "opt", value_name = "map")]
    option: Vec<Pair>,
    /// The network's name
    #[arg(value_name = "NETWORK")]
    name: String,
}

#[derive(Args, Debug)]
pub(crate) struct NetworkRemoveArgs {
    /// Do not error if the network does not exist
    #[arg(short, long)]
    force: bool,
    /// Names or IDs
    #[arg(required = true, value_name = "NETWORK")]
    networks: Vec<String>,
}

#[derive(Args, Debug)]
pub(crate) struct NetworkPruneArgs {
    /// Provide filter values (e.g. "until=24h", "label=tier=front", "label!=keep")
    #[arg(long, value_name = "filter")]
    filter: Vec<Filter>,
    /// Do not prompt for confirmation
    #[arg(short, long)]
    force: bool,
}

pub(super) async fn create(args: NetworkCreateArgs, client: &Client) -> Result<u8, Error> {
    let call = client.post("/networks/create", "create the network");
    let created: NetworkCreateResponse = call.json(&args.into_request()?).fetch().await?;
    if !created.warning.is_empty() {
        shoal_console::streams::note(&created.warning);
    }
    print_line(&created.id)?;
    Ok(EXIT_SUCCESS)
}

async fn find(client: &Client, network: &str) -> Result<Option<NetworkResource>, Error> {
    let call = client.get(format!("/networks/{network}"), "inspect the network");
    call.fetch_if_found().await
}

pub(super) async fn remove(args: NetworkRemoveArgs, client: &Client) -> Result<u8, Error> {
    let mut failures = Vec::new();
    for network in &args.networks {
        if let Err(refusal) = client.require_own_host() {
            match find(client, network).await? {
                Some(found) if found.scope == "swarm" => {}
                None if args.force => {
                    shoal_console::streams::note(&format!(
                        "WARNING: the swarm has no network {network}; the context's own host may have a local one"
                    ));
                    continue;
                }
                Some(_) | None => {
                    failures.push(refusal);
                    continue;
                }
            }
        }
        match client
            .delete(format!("/networks/{network}"), "remove the network")
            .done()
            .await
        {
            Ok(()) => print_line(network)?,
            Err(Error::Api { status: 404, .. }) if args.force => {}
            Err(error) => failures.push(error),
        }
    }
    Error::all(failures).map(|()| EXIT_SUCCESS)
}

/// Removes unused networks after confirmation.
pub(super) async fn prune(args: NetworkPruneArgs, client: &Client) -> Result<u8, Error> {
    let warning = "WARNING! This will remove all unused networks.";
    if !args.force && !confirmed(warning)? {
        return Ok(EXIT_SUCCESS);
    }
    let call = client
        .post("/networks/prune", "prune the networks")
        .filters(&to_filters(&args.filter));
    let pruned: NetworkPruneResponse = call.fetch().await?;
    let deleted = pruned.networks_deleted.unwrap_or_default();
    if !deleted.is_empty() {
        print_line("Deleted Networks:")?;
    }
    deleted.iter().try_for_each(|name| print_line(name))?;
    Ok(EXIT_SUCCESS)
}

impl NetworkCreateArgs {
    fn into_request(self) -> Result<NetworkCreateRequest, FlagError> {
        let options = if self.ipam_opt.is_empty() {
            None
        } else {
            Some(to_map(&self.ipam_opt))
        };
        // Each of these is sent only if it differs from the default, which is IPv4 without IPv6.
        let enable_ipv4 = if self.ipv4 { None } else { Some(false) };
        let enable_ipv6 = if self.ipv6 { Some(true) } else { None };
        Ok(NetworkCreateRequest {
            name: self.name,
            driver: self.driver,
            scope: self.scope.unwrap_or_default(),
            enable_ipv4,
            enable_ipv6,
            ipam: Some(Ipam {
                driver: self.ipam_driver,
                options,
                config: self.subnets.into_configs()?,
            }),
            config_only: self.config_only,
            config_from: self.config_from.map(|network| ConfigReferenceName { network }),
            internal: self.internal,
            attachable: self.attachable,
            ingress: self.ingress,
            options: to_map(&self.option).into_iter().collect(),
            labels: to_map(&self.label).into_iter().collect(),
        })
    }
}
