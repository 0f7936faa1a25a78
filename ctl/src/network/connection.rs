//! `shoal network connect` and `disconnect` for this node's containers. The change applies immediately to a running
//! container, and otherwise at its next start.

use std::net::{Ipv4Addr, Ipv6Addr};

use clap::Args;
use shoal_api::types::{EndpointIpamConfig, EndpointSettings, NetworkConnectRequest, NetworkDisconnectRequest};
use shoal_client::Client;
use shoal_console::error::{EXIT_SUCCESS, Error};

use crate::flags::pair::{Pair, label, to_map};

#[derive(Args, Debug)]
pub(crate) struct NetworkConnectArgs {
    /// Add network-scoped alias for the container; repeatable
    #[arg(long, value_name = "strings")]
    alias: Vec<String>,
    /// Driver options for the network ("key=value")
    #[arg(long, value_name = "strings", value_parser = label)]
    driver_opt: Vec<Pair>,
    /// Highest gateway priority provides the default gateway
    #[arg(long, value_name = "int", default_value_t = 0)]
    gw_priority: i64,
    /// IPv4 address (e.g., "172.30.100.104")
    #[arg(long, value_name = "string")]
    ip: Option<Ipv4Addr>,
    /// IPv6 address (e.g., "2001:db8::33")
    #[arg(long, value_name = "string")]
    ip6: Option<Ipv6Addr>,
    /// Add link to another container
    #[arg(long, value_name = "list")]
    link: Vec<String>,
    /// Add a link-local address for the container
    #[arg(long, value_name = "strings")]
    link_local_ip: Vec<String>,
    /// Name or ID
    #[arg(value_name = "NETWORK")]
    network: String,
    /// Name or ID
    #[arg(value_name = "CONTAINER")]
    container: String,
}

#[derive(Args, Debug)]
pub(crate) struct NetworkDisconnectArgs {
    /// Force the container to disconnect from a network
    #[arg(short, long)]
    force: bool,
    /// Name or ID
    #[arg(value_name = "NETWORK")]
    network: String,
    /// Name or ID
    #[arg(value_name = "CONTAINER")]
    container: String,
}

pub(super) async fn connect(args: NetworkConnectArgs, client: &Client) -> Result<u8, Error> {
    let ipam = EndpointIpamConfig {
        ipv4_address: args.ip.map(|address| address.to_string()).unwrap_or_default(),
        ipv6_address: args.ip6.map(|address| address.to_string()).unwrap_or_default(),
        link_local_ips: args.link_local_ip,
    };
    let links = if args.link.is_empty() { None } else { Some(args.link) };
    let aliases = if args.alias.is_empty() { None } else { Some(args.alias) };
    let driver_opts = if args.driver_opt.is_empty() {
        None
    } else {
        Some(to_map(&args.driver_opt))
    };
    let settings = EndpointSettings {
        ipam_config: Some(ipam),
        links,
        aliases,
        driver_opts,
        gw_priority: args.gw_priority,
        ..EndpointSettings::default()
    };
    let request = NetworkConnectRequest {
        container: args.container,
        endpoint_config: Some(settings),
    };
    let call = client.post(format!("/networks/{}/connect", args.network), "connect the container");
    call.json(&request).done().await.map(|()| EXIT_SUCCESS)
}

pub(super) async fn disconnect(args: NetworkDisconnectArgs, client: &Client) -> Result<u8, Error> {
    let request = NetworkDisconnectRequest {
        container: args.container,
        force: args.force,
    };
    let call = client.post(
        format!("/networks/{}/disconnect", args.network),
        "disconnect the container",
    );
    call.json(&request).done().await.map(|()| EXIT_SUCCESS)
}
