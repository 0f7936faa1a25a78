//! A network of the swarm.
//!
//! Whoever is on a network has one address there that was given out, and one address in all where the network has one
//! family. Where it has both, that address is of IPv4, and the IPv6 address ends in it ([`Cidr::beside`]): nothing else
//! need be stored, told or kept free.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{Hash, Hasher};
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Cidr, Labels, Meta, NetworkId, NodeId};

/// A network in the store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// Identity.
    pub id: NetworkId,
    /// Version and times.
    pub meta: Meta,
    /// The wish.
    pub spec: NetworkSpec,
    /// The first of the subnets in use, once allocated: of IPv4 unless the network has IPv6 alone.
    pub subnet: Option<Cidr>,
    /// The others, those of IPv4 first: addresses come from the first that has one.
    #[serde(default)]
    pub further_subnets: Vec<Cidr>,
    /// The VXLAN network identifier, once allocated: 1 to 16,777,215.
    pub vni: Option<u32>,
}

impl Network {
    /// Whether a user made it: it is neither the host's own under a name that services can use, nor the routing mesh's.
    #[must_use]
    pub fn is_users(&self) -> bool {
        !self.spec.ingress && (self.spec.driver == NetworkDriver::Overlay || self.spec.per_host.is_some())
    }

    /// All subnets in use, those of IPv4 first.
    pub fn subnets(&self) -> impl Iterator<Item = Cidr> {
        self.subnet.into_iter().chain(self.further_subnets.iter().copied())
    }

    /// What whoever was given an address has here: that, and the IPv6 address beside it where there is one.
    pub fn addresses(&self, given: Cidr) -> impl Iterator<Item = Cidr> {
        std::iter::once(given).chain(Cidr::beside(given.address, self.subnets()))
    }

    /// The address that is kept for a subnet's gateway: the user's, else the lowest after the subnet's own.
    #[must_use]
    pub fn gateway(&self, subnet: Cidr) -> Option<IpAddr> {
        let wished = self.wish_for(subnet).and_then(|config| config.gateway);
        wished.or_else(|| subnet.numbered(subnet.bounds().0 + 1))
    }

    /// The part of a subnet that services and tasks get addresses from, where the user named one.
    #[must_use]
    pub fn range(&self, subnet: Cidr) -> Option<Cidr> {
        self.wish_for(subnet).and_then(|config| config.range)
    }

    fn wish_for(&self, subnet: Cidr) -> Option<&IpamConfig> {
        self.spec.ipam.iter().find(|config| config.subnet == subnet)
    }
}

/// A network as the user wishes it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSpec {
    /// Unique in the swarm, letter case aside.
    pub name: String,
    /// The network's labels.
    pub labels: Labels,
    /// What carries it.
    pub driver: NetworkDriver,
    /// Options for the driver.
    pub driver_options: Labels,
    /// The routing mesh's network; one a swarm.
    pub ingress: bool,
    /// Containers outside services may join.
    pub attachable: bool,
    /// No way out.
    pub internal: bool,
    /// Addresses wished for; a family without any is served from the pools.
    pub ipam: Vec<IpamConfig>,
    /// Addresses that nobody is given, by the names of who has them.
    pub reserved: BTreeMap<String, IpAddr>,
    /// Which addresses it has, beside those of the subnets above.
    pub families: AddressFamilies,
    /// Each host has a network of its own by this name. Its driver is the bridge then, for those who do not know this field.
    pub per_host: Option<PerHost>,
}

impl NetworkSpec {
    /// Docker's name of what carries it.
    #[must_use]
    pub fn driver_name(&self) -> &'static str {
        match (&self.per_host, self.driver) {
            (Some(own), _) => own.driver.name(),
            (None, NetworkDriver::Overlay) => "overlay",
            (None, NetworkDriver::Host) => "host",
            (None, NetworkDriver::Bridge) => "bridge",
        }
    }
}

/// How each host makes its own of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PerHost {
    /// What carries it.
    pub driver: LocalDriver,
    /// The host's configuration that says its addresses and options, by name.
    pub configuration: String,
}

/// What carries a network of one host.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalDriver {
    /// A bridge that the host is on.
    #[default]
    Bridge,
    /// An interface of the host, on whose link each container has an Ethernet address of its own.
    Macvlan,
    /// An interface of the host, whose Ethernet address containers share.
    Ipvlan,
}

impl LocalDriver {
    const NAMES: [(Self, &str); 3] = [(Self::Bridge, "bridge"), (Self::Macvlan, "macvlan"), (Self::Ipvlan, "ipvlan")];

    /// Docker's name of it.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::NAMES.iter().find(|(driver, _)| *driver == self).map_or("", |(_, name)| name)
    }

    /// The one of that name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::NAMES.iter().find(|(_, known)| *known == name).map(|(driver, _)| *driver)
    }
}

/// Which addresses a network has.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AddressFamilies {
    /// Those of IPv4.
    #[default]
    Ipv4,
    /// Those of IPv6.
    Ipv6,
    /// One of each for everybody.
    Both,
}

/// Of which addresses a task's published TCP ports are listened on, as far as that was seen; `None`: take it for both.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Listening(pub Option<AddressFamilies>);

impl Listening {
    /// Whether connections to an address of this family may be answered.
    #[must_use]
    pub fn hears(self, ipv4: bool) -> bool {
        self.0 != Some(if ipv4 { AddressFamilies::Ipv6 } else { AddressFamilies::Ipv4 })
    }

    /// The one family that it hears, for people; `None`: both, or not known.
    #[must_use]
    pub fn alone(self) -> Option<&'static str> {
        match self.0? {
            AddressFamilies::Ipv4 => Some("IPv4"),
            AddressFamilies::Ipv6 => Some("IPv6"),
            AddressFamilies::Both => None,
        }
    }
}

/// Digests leave it out: hosts of a former version do not keep it.
impl Hash for Listening {
    fn hash<H: Hasher>(&self, _: &mut H) {}
}

/// What carries a network.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkDriver {
    /// VXLAN between hosts.
    #[default]
    Overlay,
    /// The host's own network, under a name that services can use.
    Host,
    /// The host's bridge, under a name that services can use.
    Bridge,
}

/// What a task has of its host's own networks, beside those of the swarm.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub enum LocalNetwork {
    /// A way out by the host's bridge.
    #[default]
    Bridge,
    /// The host's own network: no namespace of its own.
    Host,
    /// Nothing.
    None,
}

/// Addresses wished for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IpamConfig {
    /// The whole.
    pub subnet: Cidr,
    /// The part that tasks get addresses from.
    pub range: Option<Cidr>,
    /// Kept for the gateway.
    pub gateway: Option<IpAddr>,
}

/// What a host finds wrong with the ways to others, and to itself.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PathFaults {
    /// Hosts that do not answer.
    pub silent: BTreeSet<NodeId>,
    /// Hosts to which packets may not be as long as IPv6 needs.
    pub narrow: BTreeSet<NodeId>,
    /// Hosts that hear this one only where no checksum is left to its network card.
    #[serde(default)]
    pub garbled: BTreeSet<NodeId>,
    /// Hosts that datagrams reach, and streams of TCP do not.
    #[serde(default)]
    pub stalled: BTreeSet<NodeId>,
    /// Hosts of encrypted networks that answer nothing there.
    #[serde(default)]
    pub unsealed: BTreeSet<NodeId>,
    /// Hosts to which packets take the spare port.
    #[serde(default)]
    pub detoured: BTreeSet<NodeId>,
    /// It leaves no checksum to its network card any more.
    #[serde(default)]
    pub sums_itself: bool,
    /// Its own filters drop what comes out of the tunnel of encrypted networks.
    #[serde(default)]
    pub filtered: bool,
    /// Ports that services publish and others had before on this host: `PORT/PROTOCOL (HOLDER)`.
    #[serde(default)]
    pub taken: BTreeSet<String>,
}

/// A host that is probed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProbedHost {
    /// Its own address on the network.
    pub address: IpAddr,
    /// Where packets between hosts go.
    pub host: IpAddr,
    /// Asked all the time whether it answers; the others only now and then how long packets may be.
    pub watched: bool,
}
