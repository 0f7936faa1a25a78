//! A container's network settings, and the interfaces that result from them. Both are stored with the container.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_proto::model::{AttachmentSpec, Cidr, EndpointOptions, Labels};

use super::error::HostNetworkError;
use crate::resolver::LinkAlias;
use crate::{AttachmentNetwork, HostPort, MacAddress};

/// A standalone container.
#[derive(Debug, Clone, Copy)]
pub struct ContainerRef<'a> {
    pub id: &'a str,
    pub name: &'a str,
}

/// A container's settings for one network: an entry of Docker's `EndpointsConfig`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointConfig {
    pub network: AttachmentNetwork,
    /// Additional DNS names on the network.
    pub aliases: Vec<String>,
    /// A static IPv4 address.
    pub address: Option<Ipv4Addr>,
    /// A static IPv6 address.
    #[serde(default)]
    pub address6: Option<Ipv6Addr>,
    #[serde(default)]
    pub link_local: Vec<IpAddr>,
    #[serde(default)]
    pub mac: Option<MacAddress>,
    /// Driver options for the interface, as the user gave them.
    #[serde(default)]
    pub options: Labels,
    /// `CONTAINER:ALIAS`: names by which only this container resolves others on the network.
    #[serde(default)]
    pub links: Vec<String>,
    /// The network with the highest priority provides the default route.
    #[serde(default)]
    pub gateway_priority: i64,
}

/// A container's network namespace.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ContainerEndpoint {
    /// The file that the namespace is mounted on.
    pub namespace: PathBuf,
    pub interfaces: Vec<ContainerInterface>,
    /// An address at which the container reaches its host.
    pub host: Option<IpAddr>,
    /// The published ports, with their host ports chosen.
    pub ports: Vec<HostPort>,
}

/// A container's interface on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ContainerInterface {
    /// The network's ID, or `bridge` for the default bridge.
    pub network: String,
    /// The network's name when the interface was created.
    pub name: String,
    pub address: Cidr,
    /// The IPv6 address on a dual-stack network.
    #[serde(default)]
    #[serde(rename = "beside")]
    pub ipv6: Option<Cidr>,
    /// The network's gateway, if it has one.
    #[serde(default)]
    pub gateway: Option<IpAddr>,
    /// The IPv6 gateway on a dual-stack network.
    #[serde(default)]
    #[serde(rename = "gateway_beside")]
    pub ipv6_gateway: Option<IpAddr>,
    #[serde(default)]
    pub aliases: Vec<String>,
    /// The MAC address that the user specified. With `None`, it is derived from the IP address.
    #[serde(default)]
    pub mac: Option<MacAddress>,
}

impl ContainerInterface {
    /// The interface's MAC address.
    #[must_use]
    pub fn mac(&self) -> MacAddress {
        self.mac.unwrap_or_else(|| MacAddress::from_ip(self.address.address))
    }

    /// The IPv4 gateway if `ipv4` is set, and otherwise the IPv6 gateway.
    #[must_use]
    pub fn gateway_in(&self, ipv4: bool) -> Option<IpAddr> {
        if self.address.address.is_ipv4() == ipv4 {
            self.gateway
        } else {
            self.ipv6_gateway
        }
    }

    /// One address, or two on a dual-stack network.
    pub fn addresses(&self) -> impl Iterator<Item = Cidr> {
        std::iter::once(self.address).chain(self.ipv6)
    }

    /// The address of one IP version.
    #[must_use]
    pub fn address_in(&self, ipv4: bool) -> Option<Cidr> {
        self.addresses().find(|cidr| cidr.address.is_ipv4() == ipv4)
    }
}

impl EndpointConfig {
    pub(super) fn static_addresses(&self) -> impl Iterator<Item = IpAddr> {
        let ipv4 = self.address.map(IpAddr::V4);
        let ipv6 = self.address6.map(IpAddr::V6);
        ipv4.into_iter().chain(ipv6)
    }

    pub(super) fn interface_options(&self) -> Result<EndpointOptions, HostNetworkError> {
        EndpointOptions::parse(&self.options).map_err(|error| HostNetworkError::Configuration(error.to_string()))
    }

    /// The container's name, its short ID and its aliases.
    pub(super) fn dns_names(&self, container: ContainerRef<'_>) -> Vec<String> {
        let short_id = container.id.chars().take(12).collect();
        [container.name.to_owned(), short_id]
            .into_iter()
            .chain(self.aliases.clone())
            .collect()
    }

    /// Returns the DNS aliases that `links` defines. There are none on the default bridge, which has no DNS names.
    pub(super) fn link_aliases(&self) -> impl Iterator<Item = LinkAlias> {
        self.links.iter().filter_map(|link| {
            let (name, alias) = link.split_once(':')?;
            Some(LinkAlias {
                network: self.network.id()?,
                alias: alias.to_owned(),
                name: name.to_owned(),
            })
        })
    }

    /// The request for the managers, if this is an overlay network. `held` is the address that the container already
    /// has.
    pub(super) fn attachment_request(
        &self,
        container: ContainerRef<'_>,
        held: Option<IpAddr>,
    ) -> Option<AttachmentSpec> {
        let AttachmentNetwork::Overlay(network) = self.network else {
            return None;
        };
        let address = held.or_else(|| self.static_addresses().next());
        Some(AttachmentSpec {
            network,
            container: container.id.to_owned(),
            names: self.dns_names(container),
            address,
        })
    }
}
