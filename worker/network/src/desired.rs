//! What is wished of the data path: networks, endpoints, peers, published services. Plain data, kept by the caller.
//!
//! Leaves to `plan` what has to be done for it. Invariant: a [`MacAddress`] is a function of the address, so hosts
//! need not tell each other.

use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use shoal_proto::model::{
    Cidr, LinkSetting, Listening, NetworkAssignment, NetworkId, NodeId, PortProtocol, ServiceId, TaskId, TunnelKey,
    address_tail,
};

use super::sharing::SharedLink;

/// A network that this host should carry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkPlanInput {
    /// Which.
    pub id: NetworkId,
    /// VXLAN network identifier, 1 to 16,777,215.
    pub vni: u32,
    /// UDP port of its traffic between hosts, 4789 by custom; the same on all hosts.
    pub data_path_port: u16,
    /// All its addresses, or the first part of them: of IPv4 unless it has IPv6 alone.
    pub subnet: Cidr,
    /// The other parts. Where one is of IPv6 beside the first, everybody has an address there that ends in the given one.
    #[serde(default)]
    pub further_subnets: Vec<Cidr>,
    /// What it is for.
    pub kind: NetworkKind,
    /// Largest packet of containers, bytes; `None`: the underlay's less the tunnel's headers.
    pub mtu: Option<u32>,
    /// This host's own address there. An ingress network needs one.
    pub node_address: Option<IpAddr>,
    /// Its packets go between hosts through the tunnel only.
    #[serde(default)]
    pub encrypted: bool,
}

impl NetworkPlanInput {
    /// A network of the swarm as the managers assign it.
    #[must_use]
    pub fn assigned(id: NetworkId, assignment: &NetworkAssignment) -> Self {
        Self {
            id,
            vni: assignment.vni,
            subnet: assignment.subnet,
            further_subnets: assignment.further_subnets.clone(),
            kind: if assignment.ingress { NetworkKind::Ingress } else { NetworkKind::Overlay },
            mtu: assignment.mtu,
            data_path_port: assignment.data_path_port,
            encrypted: assignment.encrypted,
            node_address: assignment.node_address.map(|address| address.address),
        }
    }

    /// All its subnets, those of IPv4 first.
    pub(super) fn subnets(&self) -> impl Iterator<Item = Cidr> {
        std::iter::once(self.subnet).chain(self.further_subnets.iter().copied())
    }

    /// The IPv6 address of whoever has an IPv4 one there.
    pub(super) fn beside(&self, address: IpAddr) -> Option<Cidr> {
        Cidr::beside(address, self.subnets())
    }

    /// All addresses of whoever was given these.
    pub(super) fn with_beside(&self, given: impl IntoIterator<Item = IpAddr>) -> impl Iterator<Item = IpAddr> {
        let both = |address: IpAddr| std::iter::once(address).chain(self.beside(address).map(|cidr| cidr.address));
        given.into_iter().flat_map(both)
    }

    /// Who has an Ethernet address there.
    pub(super) fn owner_of(&self, mac: MacAddress) -> IpAddr {
        let address = mac.address();
        let ending = || self.subnets().find_map(|subnet| subnet.ending_as(address));
        if self.subnet.address.is_ipv4() { address } else { ending().map_or(address, |cidr| cidr.address) }
    }

    /// Whether it carries IPv6.
    pub(super) fn has_ipv6(&self) -> bool {
        self.subnets().any(|subnet| subnet.address.is_ipv6())
    }
}

/// What a network is for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum NetworkKind {
    /// The routing mesh's: hosts reach tasks over it.
    Ingress,
    /// A user's: containers reach each other over it.
    Overlay,
}

/// A container that should have a network namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointRequest {
    /// Names the endpoint; no slash.
    pub container_id: String,
    /// Its interfaces, in order: eth0, eth1... The default route goes through the ingress network when it is among
    /// them, else through the bridge. None: loopback alone.
    pub attachments: Vec<Attachment>,
    /// Ports answered on this host alone (publish mode host).
    pub host_ports: Vec<HostPort>,
    /// Name servers of its own, kept for whoever resolves names for it.
    #[serde(default)]
    pub nameservers: Vec<IpAddr>,
    /// Local networks that are on this host only while such containers are on them: made if need be.
    #[serde(default)]
    pub passing: Vec<LocalNetwork>,
}

impl EndpointRequest {
    /// Whether the container is on the bridge only for external traffic, which is the role of Docker's gateway bridge.
    pub(super) fn uses_bridge_as_gateway(&self) -> bool {
        self.attachments.iter().any(|one| one.network == AttachmentNetwork::Bridge && one.wish.apart)
    }
}

/// One interface of a container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attachment {
    /// Where to.
    pub network: AttachmentNetwork,
    /// Address and prefix. `None` on the bridge: the next free one, on a local network too; elsewhere it must be given.
    pub address: Option<Cidr>,
    /// What else is wished of it.
    #[serde(default)]
    pub wish: InterfaceWish,
}

impl Attachment {
    /// To the host's bridge, for a container whose networks do not lead out.
    #[must_use]
    pub fn way_out() -> Self {
        let wish = InterfaceWish { apart: true, ..InterfaceWish::default() };
        Self { wish, ..Self::plain(AttachmentNetwork::Bridge, None) }
    }

    /// One with nothing else wished of it.
    #[must_use]
    pub fn plain(network: AttachmentNetwork, address: Option<Cidr>) -> Self {
        Self { network, address, wish: InterfaceWish::default() }
    }
}

/// What may be wished of an interface beside its address.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct InterfaceWish {
    /// On a local network with both families: the IPv6 address; `None`: the next free one.
    pub beside: Option<IpAddr>,
    /// Further addresses, which nobody else is asked to keep free.
    pub further: Vec<IpAddr>,
    /// Its Ethernet address; `None`: made from the address.
    pub mac: Option<MacAddress>,
    /// Its name inside; `None`: eth0, eth1, ...
    pub name: Option<String>,
    /// Settings of the kernel for it.
    pub settings: Vec<LinkSetting>,
    /// On the host's bridge: it is only a way out, and no neighbour is reached by it or reaches it.
    pub apart: bool,
}

/// What an interface is attached to.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum AttachmentNetwork {
    /// The host's bridge for local egress.
    Bridge,
    /// A network given to `ensure_network`.
    Overlay(NetworkId),
    /// A network given to `ensure_local`.
    Local(NetworkId),
}

impl AttachmentNetwork {
    /// The network's ID. The default and gateway bridges have none.
    #[must_use]
    pub fn id(self) -> Option<NetworkId> {
        match self {
            Self::Overlay(id) | Self::Local(id) => Some(id),
            Self::Bridge => None,
        }
    }
}

/// A bridge of the user's that is on this host alone.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalNetwork {
    /// Which.
    pub id: NetworkId,
    /// All its addresses, or the first part of them: of IPv4 unless it has IPv6 alone.
    pub subnet: Cidr,
    /// The part that containers get addresses from unless they name one.
    pub range: Option<Cidr>,
    /// The host's own address there, and the containers' way out.
    pub gateway: IpAddr,
    /// The other parts; containers have one address of each family.
    #[serde(default)]
    pub further: Vec<LocalSubnet>,
    /// Addresses that no container gets unless it names them.
    #[serde(default)]
    pub reserved: Vec<IpAddr>,
    /// What carries it.
    #[serde(default)]
    pub medium: LocalMedium,
    /// No way out, and none in.
    pub internal: bool,
    /// Containers do not reach each other.
    pub isolated: bool,
    /// What leaves bears the host's address.
    pub masquerade: bool,
    /// Largest packet of containers, bytes.
    pub mtu: Option<u32>,
    /// The bridge's name, where it is not to be made up.
    pub bridge_name: Option<String>,
}

/// A part of a local network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalSubnet {
    /// All its addresses.
    pub subnet: Cidr,
    /// The part that containers get addresses from unless they name one.
    pub range: Option<Cidr>,
    /// The way out.
    pub gateway: IpAddr,
}

/// What carries a local network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum LocalMedium {
    /// A bridge on which the host has the gateways' addresses.
    #[default]
    Bridge,
    /// A bridge that the host is not on.
    Apart,
    /// An interface of the host's: containers are on the network outside, and the gateways are there.
    Shared(SharedLink),
}

impl LocalNetwork {
    /// All its parts, those of IPv4 first.
    pub fn subnets(&self) -> impl Iterator<Item = LocalSubnet> {
        let first = LocalSubnet { subnet: self.subnet, range: self.range, gateway: self.gateway };
        std::iter::once(first).chain(self.further.iter().copied())
    }

    /// Its first part of a family.
    pub(super) fn subnet_in(&self, ipv4: bool) -> Option<LocalSubnet> {
        self.subnets().find(|part| part.subnet.address.is_ipv4() == ipv4)
    }
}

/// A port of this host that is one container's.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostPort {
    /// Transport.
    pub protocol: PortProtocol,
    /// On this address of the host only; `None`: on all, loopback included. In a request, `None` takes the default bridge's
    /// `--ip`, and an unspecified address overrides that.
    pub host_ip: Option<IpAddr>,
    /// The host's port; zero: one is chosen.
    pub published: u16,
    /// The container's port.
    pub target: u16,
}

/// A network namespace that stands.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Endpoint {
    /// The namespace, bind-mounted on a file: enter it with `setns`.
    pub netns_path: PathBuf,
    /// Addresses in the order of the attachments.
    pub addresses: Vec<(AttachmentNetwork, Cidr)>,
    /// The IPv6 addresses beside those of IPv4, where networks have both.
    #[serde(default)]
    pub beside: Vec<(AttachmentNetwork, Cidr)>,
    /// As asked for, every port chosen.
    pub host_ports: Vec<HostPort>,
    /// As asked for.
    #[serde(default)]
    pub nameservers: Vec<IpAddr>,
    /// The host's ends of the interfaces, in the order of the addresses.
    #[serde(default)]
    pub links: Vec<String>,
    /// Nothing leads out.
    #[serde(default)]
    pub closed: bool,
    /// An address at which it reached its host when it was made.
    #[serde(default)]
    pub host: Option<IpAddr>,
}

/// Another host on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Where its overlay traffic goes.
    pub host: IpAddr,
    /// What it has on the network: its tasks' addresses and its own.
    pub addresses: Vec<IpAddr>,
    /// Which of them is its own, on the ingress network.
    pub own: Option<IpAddr>,
    /// Its end of the tunnel; `None`: not known, so that its tasks on encrypted networks can't be reached.
    pub tunnel: Option<TunnelEnd>,
}

/// Where another host is in the tunnel.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TunnelEnd {
    /// Its address there.
    pub address: Ipv6Addr,
    /// Its keys, the one in use first.
    pub keys: Vec<TunnelKey>,
}

impl TunnelEnd {
    /// That of a node with these keys, the one in use first.
    #[must_use]
    pub fn of(node: NodeId, keys: Vec<TunnelKey>) -> Self {
        Self { address: super::plan::TunnelPlace::address_of(node), keys }
    }
}

/// A service with published ports in ingress mode.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedService {
    /// Which.
    pub service_id: ServiceId,
    /// Its ports.
    pub ports: Vec<PublishedPort>,
    /// All that may get new connections, anywhere in the swarm. None: connections are refused at once.
    pub backends: Vec<Backend>,
}

/// A port answered on every host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublishedPort {
    /// Transport.
    pub protocol: PortProtocol,
    /// The hosts' port, not zero.
    pub published: u16,
    /// The containers' port.
    pub target: u16,
}

/// A service's virtual address on a network of containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualService {
    /// Where the address is.
    pub network: NetworkId,
    /// The address.
    pub address: IpAddr,
    /// Addresses of all tasks that may get new connections. None: connections are refused at once.
    pub tasks: Vec<IpAddr>,
}

/// A task that answers for a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Backend {
    /// Which.
    pub task_id: TaskId,
    /// Its address on the ingress network.
    pub address: IpAddr,
    /// Whether it runs on this host.
    pub local: bool,
    /// Who can be answered.
    #[serde(default)]
    pub listening: Listening,
}

/// An Ethernet address.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MacAddress(pub [u8; 6]);

impl MacAddress {
    /// The address of whoever has `address`: 02:42 and its last four bytes, which on one network nobody else has, and
    /// which are the same in both families.
    #[must_use]
    pub fn of(address: IpAddr) -> Self {
        let [a, b, c, d] = address_tail(address).to_be_bytes();
        Self([0x02, 0x42, a, b, c, d])
    }

    /// The IPv4 address that it was made from.
    pub(super) fn address(self) -> IpAddr {
        let [.., a, b, c, d] = self.0;
        IpAddr::from([a, b, c, d])
    }
}

/// The text is no Ethernet address.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("'{0}' is not the Ethernet address of one interface, such as 02:42:ac:11:00:02")]
pub struct MacAddressError(String);

impl FromStr for MacAddress {
    type Err = MacAddressError;

    fn from_str(text: &str) -> Result<Self, MacAddressError> {
        let digits = |part: &str| (part.len() == 2).then(|| u8::from_str_radix(part, 16).ok()).flatten();
        let bytes: Option<Vec<u8>> = text.split([':', '-']).map(digits).collect();
        let bytes: Option<[u8; 6]> = bytes.and_then(|bytes| bytes.try_into().ok());
        // The lowest bit of the first byte says that it is a group's.
        let own = bytes.filter(|bytes| bytes[0] & 1 == 0 && *bytes != [0; 6]);
        own.map(Self).ok_or_else(|| MacAddressError(text.chars().take(64).collect()))
    }
}

impl fmt::Display for MacAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [a, b, c, d, e, f] = self.0;
        write!(out, "{a:02x}:{b:02x}:{c:02x}:{d:02x}:{e:02x}:{f:02x}")
    }
}

impl fmt::Debug for MacAddress {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, out)
    }
}
