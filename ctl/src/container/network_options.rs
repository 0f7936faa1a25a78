//! The flags of `create` and `run` for networks, ports and name resolution.

use clap::Args;
use shoal_api::types::{ContainerCreateRequest, Empty, EndpointIpamConfig, EndpointSettings};
use shoal_console::error::Error;

use super::optional_list::none_if_empty;
use super::ports::{Ports, exposed, published};
use crate::flags::attachment::{AttachmentError, NetworkFlag};
use crate::flags::host_entry::{HostEntry, ip_address, search_domain};

#[derive(Args, Debug)]
pub(super) struct NetworkOptions {
    /// Add a custom host-to-IP mapping (host:ip)
    #[arg(long, value_name = "list")]
    add_host: Vec<HostEntry>,
    /// Set custom DNS servers
    #[arg(long, value_name = "list", value_parser = ip_address)]
    dns: Vec<String>,
    /// Set DNS options
    #[arg(long, alias = "dns-opt", value_name = "list")]
    dns_option: Vec<String>,
    /// Set custom DNS search domains
    #[arg(long, value_name = "list", value_parser = search_domain)]
    dns_search: Vec<String>,
    /// Container NIS domain name
    #[arg(long, value_name = "string")]
    domainname: Option<String>,
    /// Expose a port or a range of ports
    #[arg(long, value_name = "list", value_parser = exposed)]
    expose: Vec<Ports>,
    /// IPv4 address on the first network
    #[arg(long, value_name = "string")]
    ip: Option<String>,
    /// IPv6 address on the first network
    #[arg(long, value_name = "string")]
    ip6: Option<String>,
    /// Add a link to another container (format: "NAME[:ALIAS]")
    #[arg(long, value_name = "list")]
    link: Vec<String>,
    /// MAC address on the first network
    #[arg(long, value_name = "string")]
    mac_address: Option<String>,
    /// Connect the container to a network
    #[arg(long, alias = "net", value_name = "network", value_parser = network)]
    network: Vec<NetworkFlag>,
    /// Add an alias for the container on the first network
    #[arg(long, alias = "net-alias", value_name = "list")]
    network_alias: Vec<String>,
    /// Publish a container's port to the host (format: "[[ADDRESS:]HOST_PORT:]PORT[/PROTOCOL]")
    #[arg(short, long, value_name = "list", value_parser = published)]
    publish: Vec<Ports>,
    /// Publish all exposed ports to random ports
    #[arg(short = 'P', long)]
    publish_all: bool,
}

impl NetworkOptions {
    pub(super) fn apply(mut self, request: &mut ContainerCreateRequest) -> Result<(), Error> {
        let ports = self.expose.iter().chain(&self.publish).flat_map(|ports| &ports.0);
        request.config.exposed_ports = ports.map(|(port, _)| (port.clone(), Empty {})).collect();
        request.config.domainname = self.domainname.unwrap_or_default();
        let host = &mut request.host_config;
        for (port, binding) in self.publish.into_iter().flat_map(|ports| ports.0) {
            host.port_bindings.entry(port).or_default().push(binding);
        }
        host.publish_all_ports = self.publish_all;
        let extra_hosts = self
            .add_host
            .iter()
            .map(|entry| format!("{}:{}", entry.name, entry.address));
        host.extra_hosts = none_if_empty(extra_hosts.collect());
        host.dns = none_if_empty(self.dns);
        host.dns_options = none_if_empty(self.dns_option);
        host.dns_search = none_if_empty(self.dns_search);

        if self.network.is_empty() {
            self.network.push(NetworkFlag {
                target: "default".into(),
                ..NetworkFlag::default()
            });
        }
        // The first network is the network mode, and gets the aliases of `--network-alias`.
        host.network_mode.clone_from(&self.network[0].target);
        self.network[0].aliases.extend(self.network_alias);
        host.links = none_if_empty(self.link);
        // On a user-defined network, the daemon reads the links from the endpoint's settings, so send them there too.
        let is_predefined = matches!(host.network_mode.as_str(), "default" | "bridge" | "host" | "none");
        let is_user_defined = !is_predefined && !host.network_mode.starts_with("container:");
        let mut links = if is_user_defined { host.links.clone() } else { None };
        let mut addresses = None;
        if self.ip.is_some() || self.ip6.is_some() {
            addresses = Some(EndpointIpamConfig {
                ipv4_address: self.ip.unwrap_or_default(),
                ipv6_address: self.ip6.unwrap_or_default(),
                ..EndpointIpamConfig::default()
            });
        }
        let endpoints = &mut request.networking_config.endpoints_config;
        // The addresses and links apply only to the first network: `take` leaves none for the others.
        for network in self.network {
            let settings = EndpointSettings {
                ipam_config: addresses.take(),
                links: links.take(),
                mac_address: self.mac_address.take().unwrap_or_default(),
                aliases: none_if_empty(network.aliases),
                driver_opts: Some(network.driver_options).filter(|options| !options.is_empty()),
                ..EndpointSettings::default()
            };
            if endpoints.insert(network.target.clone(), settings).is_some() {
                return Err(Error::usage(
                    format!("network {:?} is specified multiple times", network.target),
                    "name it once",
                ));
            }
        }
        // Leave out a single endpoint that has no settings. The network mode already names its network, and modes such
        // as `host` have no endpoint.
        if endpoints.len() == 1 {
            endpoints.retain(|_, settings| *settings != EndpointSettings::default());
        }
        Ok(())
    }
}

/// Parses `--network` with the parser for services, but replaces an error message that would be about services.
fn network(text: &str) -> Result<NetworkFlag, String> {
    text.parse().map_err(|error| match error {
        AttachmentError::Address(key) => {
            format!("shoal does not have the field {key}: use --ip, --ip6 or the Docker CLI")
        }
        other => other.to_string(),
    })
}
