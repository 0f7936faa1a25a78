//! Swarm-scoped networks.
//!
//! Each endpoint on a network is allocated exactly one address. On a dual-stack network, that is the IPv4 address, and
//! the IPv6 address is derived from it ([`Cidr::paired_ipv6`]), so it does not need to be stored, sent or reserved.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Cidr, Labels, Meta, NetworkId, NodeId};

/// A network in the state store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub id: NetworkId,
    pub meta: Meta,
    pub spec: NetworkSpec,
    /// The first subnet, once allocated. It is IPv4 unless the network is IPv6-only.
    pub subnet: Option<Cidr>,
    /// The remaining subnets, IPv4 first. Addresses are allocated from the first subnet that has one free.
    #[serde(default)]
    #[serde(rename = "further_subnets")]
    pub extra_subnets: Vec<Cidr>,
    /// The VXLAN network identifier, once allocated: 1 to 16,777,215.
    pub vni: Option<u32>,
}

impl Network {
    /// Returns whether a user created the network, as opposed to the predefined `host`, `bridge` and ingress networks.
    #[must_use]
    pub fn is_user_defined(&self) -> bool {
        !self.spec.ingress && (self.spec.driver == NetworkDriver::Overlay || self.spec.per_host.is_some())
    }

    /// Returns all subnets, IPv4 first.
    pub fn subnets(&self) -> impl Iterator<Item = Cidr> {
        self.subnet.into_iter().chain(self.extra_subnets.iter().copied())
    }

    /// Returns an endpoint's addresses: the allocated one and, on a dual-stack network, its paired IPv6 address.
    pub fn addresses(&self, allocated: Cidr) -> impl Iterator<Item = Cidr> {
        std::iter::once(allocated).chain(Cidr::paired_ipv6(allocated.address, self.subnets()))
    }

    /// Returns the address reserved for a subnet's gateway: the configured one, or else the first after the network
    /// address.
    #[must_use]
    pub fn gateway(&self, subnet: Cidr) -> Option<IpAddr> {
        IpamConfig::gateway_of(&self.spec.ipam, subnet)
    }

    /// Returns the range of `subnet` from which services and tasks get addresses, if the user configured one.
    #[must_use]
    pub fn range(&self, subnet: Cidr) -> Option<Cidr> {
        self.ipam_config(subnet).and_then(|config| config.range)
    }

    fn ipam_config(&self, subnet: Cidr) -> Option<&IpamConfig> {
        self.spec.ipam.iter().find(|config| config.subnet == subnet)
    }
}

/// The user's specification of a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSpec {
    /// Unique in the swarm, ignoring case.
    pub name: String,
    pub labels: Labels,
    pub driver: NetworkDriver,
    pub driver_options: Labels,
    /// Marks the routing mesh's network. A swarm has at most one.
    pub ingress: bool,
    /// Standalone containers may join.
    pub attachable: bool,
    /// The network has no external connectivity.
    pub internal: bool,
    /// The requested subnets. A family without one gets a subnet from the default pools.
    pub ipam: Vec<IpamConfig>,
    /// Options for the IPAM driver. As in Docker, the built-in one only reports them back.
    #[serde(skip_serializing_if = "Labels::is_empty")]
    pub ipam_options: Labels,
    /// Auxiliary addresses that are never allocated, keyed by the name of their owner.
    pub reserved: BTreeMap<String, IpAddr>,
    /// The enabled address families, in addition to those of the subnets in `ipam`.
    pub families: AddressFamilies,
    /// Set if each node has its own instance of this network. `driver` is then `Bridge`, for the benefit of releases
    /// that do not know this field.
    pub per_host: Option<PerHost>,
}

impl NetworkSpec {
    /// Returns whether each node creates its instance of this network from this spec, without a config-only network.
    #[must_use]
    pub fn configures_each_host(&self) -> bool {
        self.per_host
            .as_ref()
            .is_some_and(|per_host| per_host.configuration.is_empty())
    }

    /// Returns Docker's name for the network's driver.
    #[must_use]
    pub fn driver_name(&self) -> &'static str {
        match (&self.per_host, self.driver) {
            (Some(per_host), _) => per_host.driver.name(),
            (None, NetworkDriver::Overlay) => "overlay",
            (None, NetworkDriver::Host) => "host",
            (None, NetworkDriver::Bridge) => "bridge",
        }
    }
}

/// How each node creates its own instance of a node-local network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PerHost {
    pub driver: LocalDriver,
    /// Name of the node's config-only network that provides the addresses and options. If it is empty, the network's
    /// own spec provides them, and each node chooses any subnet that the spec lacks.
    pub configuration: String,
}

/// The driver of a node-local network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalDriver {
    /// A Linux bridge to which the host is attached.
    #[default]
    Bridge,
    /// Uses a host interface; each container has its own MAC address on that link.
    Macvlan,
    /// Uses a host interface; containers share its MAC address.
    Ipvlan,
}

impl LocalDriver {
    const NAMES: [(Self, &str); 3] = [
        (Self::Bridge, "bridge"),
        (Self::Macvlan, "macvlan"),
        (Self::Ipvlan, "ipvlan"),
    ];

    /// Returns Docker's name for the driver.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::NAMES
            .iter()
            .find(|(driver, _)| *driver == self)
            .map_or("", |(_, name)| name)
    }

    /// Looks up a driver by Docker's name for it.
    #[must_use]
    pub fn from_name(name: &str) -> Option<Self> {
        Self::NAMES
            .iter()
            .find(|(_, known)| *known == name)
            .map(|(driver, _)| *driver)
    }
}

/// The address families of a network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressFamilies {
    #[default]
    Ipv4,
    Ipv6,
    /// Dual-stack: every endpoint has one address of each family.
    Both,
}

/// The address families on which a task was observed listening on its published TCP ports. `None` is treated as both.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Listening(pub Option<AddressFamilies>);

impl Listening {
    /// Returns whether the task may accept connections in the given family.
    #[must_use]
    pub fn accepts(self, ipv4: bool) -> bool {
        match self.0 {
            None | Some(AddressFamilies::Both) => true,
            Some(AddressFamilies::Ipv4) => ipv4,
            Some(AddressFamilies::Ipv6) => !ipv4,
        }
    }

    /// Returns the display name of the only family on which the task listens, or `None` if it is both or unknown.
    #[must_use]
    pub fn only_family(self) -> Option<&'static str> {
        match self.0? {
            AddressFamilies::Ipv4 => Some("IPv4"),
            AddressFamilies::Ipv6 => Some("IPv6"),
            AddressFamilies::Both => None,
        }
    }
}

/// Excluded from digests, because nodes that run an older release do not store it.
impl Hash for Listening {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// The driver of a swarm-scoped network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkDriver {
    /// VXLAN between hosts.
    #[default]
    Overlay,
    /// The host's network, under a name that services can use.
    Host,
    /// The host's default bridge, under a name that services can use.
    Bridge,
}

/// A task's host-local networking, in addition to its overlay networks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LocalNetwork {
    /// External connectivity through the host's bridge.
    #[default]
    Bridge,
    /// The host's network namespace.
    Host,
    /// No host-local networking.
    None,
}

/// A requested subnet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IpamConfig {
    pub subnet: Cidr,
    /// The range from which tasks get addresses.
    pub range: Option<Cidr>,
    /// The address reserved for the gateway.
    pub gateway: Option<IpAddr>,
}

impl IpamConfig {
    /// Returns the gateway that one of `configs` sets for `subnet`, or else the subnet's first address.
    #[must_use]
    pub fn gateway_of(configs: &[Self], subnet: Cidr) -> Option<IpAddr> {
        let configured = configs
            .iter()
            .find(|config| config.subnet == subnet)
            .and_then(|config| config.gateway);
        configured.or_else(|| subnet.address_from_bits(subnet.bounds().0 + 1))
    }
}

/// Data-path faults that a node has detected, toward its peers and on itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathFaults {
    /// Peers on which neither the daemon nor the kernel responds to probes.
    #[serde(rename = "silent")]
    pub unreachable: BTreeSet<NodeId>,
    /// Peers whose kernel responds on the ingress network while their daemon does not.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub daemon_away: BTreeSet<NodeId>,
    /// Peers whose path MTU is below the IPv6 minimum.
    #[serde(rename = "narrow")]
    pub low_mtu: BTreeSet<NodeId>,
    /// Peers that receive this node's packets only if checksum offload is disabled.
    #[serde(default)]
    #[serde(rename = "garbled")]
    pub bad_checksum: BTreeSet<NodeId>,
    /// Peers that datagrams reach but TCP streams do not.
    #[serde(default)]
    #[serde(rename = "stalled")]
    pub tcp_black_hole: BTreeSet<NodeId>,
    /// Peers on encrypted networks that do not respond through the tunnel.
    #[serde(default)]
    #[serde(rename = "unsealed")]
    pub tunnel_unreachable: BTreeSet<NodeId>,
    /// Peers that are reached through the fallback VXLAN port.
    #[serde(default)]
    #[serde(rename = "detoured")]
    pub on_fallback_port: BTreeSet<NodeId>,
    /// This node has turned off checksum offload.
    #[serde(default)]
    #[serde(rename = "sums_itself")]
    pub software_checksums: bool,
    /// This node's firewall drops packets that come out of the tunnel for encrypted networks.
    #[serde(default)]
    #[serde(rename = "filtered")]
    pub tunnel_filtered: bool,
    /// Published ports that were already in use on this node, as `PORT/PROTOCOL (HOLDER)`.
    #[serde(default)]
    #[serde(rename = "taken")]
    pub ports_in_use: BTreeSet<String>,
    /// Why this node cannot create one of its networks. Added in format version 17.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub network_error: Option<String>,
}

/// A host that is probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbedHost {
    /// The host's own address on the overlay network.
    pub address: IpAddr,
    /// The host's underlay address.
    pub host: IpAddr,
    /// Whether the host is probed continuously for liveness. Other hosts get only occasional path MTU probes.
    pub watched: bool,
}
