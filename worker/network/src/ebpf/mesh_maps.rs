//! Describes the desired contents of the eBPF maps for published ports, and converts them to the `layout` types. Also
//! interprets the entries that the programs write to the flow table.
//!
//! `backends` decides the order in which backend sets are updated. The `layout` types mirror the C structs and keep
//! their field names. There, `network` is the interface index of an overlay network's bridge.
//!
//! A *published port* ([`MeshPort`], [`PortEntry`]) is a TCP or UDP port. A *bridge port* ([`ContainerPort`],
//! [`PortKind`]) is an interface that is attached to a bridge.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::rc::Rc;
use std::time::Duration;

use shoal_proto::model::{Cidr, PortProtocol};

use super::backends::{DesiredSets, SetEntry, SetTables};
use super::layout::{self, Address, Flow, Tuple, VERDICTS_MAX};
use crate::MacAddress;
use crate::error::protocol_name;
use crate::firewall::{FamilyPort, IpFamily};
use crate::limits::{FLOW_IDLE_CLOSING, FLOW_IDLE_TCP, FLOW_IDLE_UDP};

/// The kernel's index of a network interface.
type InterfaceIndex = u32;

/// The interface index of a bridge port, possibly with the flag [`TRACKS_RETURN_PATH`]. Zero means the bridge itself.
type StationValue = u32;

/// The map key of a published port for one IP family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MeshPort {
    pub(crate) family: IpFamily,
    pub(crate) protocol: PortProtocol,
    pub(crate) port: u16,
    /// The host address. `None` matches every address that has no entry of its own.
    pub(crate) address: Option<IpAddr>,
}

/// A published port's map value, apart from its backends.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PortEntry {
    /// The port that the tasks listen on.
    pub(crate) target: u16,
    /// The interface index of the bridge that reaches the tasks.
    pub(crate) link: InterfaceIndex,
}

/// Maps each port to its entry and its backends. A port without backends is left to nftables.
pub(crate) type PublishedSets = DesiredSets<MeshPort, PortEntry, Rc<[IpAddr]>>;

/// The contents of the published-port maps.
pub(crate) type MeshTables = SetTables<MeshPort, PortEntry>;

/// One direction of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MeshFlow {
    pub(super) tuple: Tuple,
    pub(super) value: Flow,
}

const TCP: u8 = 6;
const UDP: u8 = 17;
/// Flags in a flow's `state` field in `program/mesh_maps.h`.
const OPENED: u8 = 1;
const FINISHED: u8 = 2;
/// A value of [`Flow::relayed`]: the client connected to another host, which forwarded its packets here.
const VIA_OTHER_HOST: u8 = 1;
/// A value of [`Flow::relayed`]: the client connected to this host, but the task may see the same client address and
/// port through another host. The connection has an extra entry that tells the two apart.
const DISAMBIGUATED: u8 = 2;
/// [`Tuple::asked`] identifies the *entry host*, to which the client connected. This is its value in that extra entry.
const THIS_HOST: [u8; 2] = [0xff; 2];

impl MeshPort {
    /// Returns `None` for protocols that the programs do not support.
    pub(crate) fn new((family, (protocol, port)): FamilyPort) -> Option<Self> {
        let is_supported = protocol_byte(protocol).is_some();
        is_supported.then_some(Self {
            family,
            protocol,
            port,
            address: None,
        })
    }

    pub(super) fn key(self) -> layout::Front {
        let protocol = protocol_byte(self.protocol).unwrap_or_default();
        let is_ipv6 = self.family == IpFamily::V6;
        let port = layout::Port {
            port: self.port.into(),
            protocol,
            is_ipv6: is_ipv6.into(),
        };
        layout::Front {
            port,
            address: self.address.map(Address::from).unwrap_or_default(),
        }
    }

    pub(super) fn from_key(layout::Front { port, address }: layout::Front) -> Option<Self> {
        let address = Some(address.ip()).filter(|address| !address.is_unspecified());
        let protocols = [PortProtocol::Tcp, PortProtocol::Udp];
        let protocol = protocols
            .into_iter()
            .find(|candidate| protocol_byte(*candidate) == Some(port.protocol))?;
        let family = if port.is_ipv6 == 0 { IpFamily::V4 } else { IpFamily::V6 };
        Some(Self {
            family,
            protocol,
            port: port.port.get(),
            address,
        })
    }
}

fn protocol_byte(protocol: PortProtocol) -> Option<u8> {
    match protocol {
        PortProtocol::Tcp => Some(TCP),
        PortProtocol::Udp => Some(UDP),
        PortProtocol::Sctp => None,
    }
}

impl SetEntry<PortEntry> {
    pub(super) fn value(self, port: MeshPort) -> layout::Published {
        let PortEntry { target, link } = self.info;
        // Ports that share their backends start at different ones, because each port of a range may get only one flow.
        let round_robin_start = port.port.into();
        let layout::Front { port, address } = port.key();
        layout::Published {
            set: self.number(),
            port,
            target: target.into(),
            unused: 0,
            link,
            turn: round_robin_start,
            address,
        }
    }

    pub(super) fn from_value(value: layout::Published) -> Self {
        Self::from_number(
            value.set,
            PortEntry {
                target: value.target.get(),
                link: value.link,
            },
        )
    }
}

/// The map entry of a bridge behind which tasks publish ports.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BridgeInfo {
    /// The host's MAC address on the bridge.
    pub(crate) mac: MacAddress,
    /// In bytes.
    pub(crate) mtu: u32,
    /// The containers' IPv4 subnet.
    pub(crate) subnet: Cidr,
    /// The containers' IPv6 subnet. At most its first 64 bits are compared.
    pub(crate) subnet6: Option<Cidr>,
    /// Set if eBPF also masquerades the containers' outbound traffic.
    pub(crate) masquerades: Option<PortHalf>,
}

/// The half of the SNAT source-port range that the programs use for egress. The range is split because two sets of
/// programs attach to the same interfaces.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PortHalf {
    Lower,
    Upper,
}

impl BridgeInfo {
    /// Returns the map value. `closed_ports` are the VXLAN ports, to which containers must not send.
    pub(super) fn value(&self, closed_ports: [u16; 2]) -> layout::MeshBridge {
        let mtu = u16::try_from(self.mtu).unwrap_or(u16::MAX);
        let [subnet, mask] = network_and_mask(self.subnet);
        let masquerades = match self.masquerades {
            None => 0,
            Some(PortHalf::Lower) => 1,
            Some(PortHalf::Upper) => 2,
        };
        let [subnet6, mask6] = ipv6_prefix_and_mask(self.subnet6);
        let closed_ports = closed_ports.map(Into::into);
        layout::MeshBridge {
            mac: self.mac.0,
            mtu,
            subnet,
            mask,
            masquerades,
            closed_ports,
            subnet6,
            mask6,
        }
    }
}

/// The maps for the fast path, which redirects frames between the ports of overlay bridges. Interfaces are identified
/// by index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct FastPath {
    /// Maps each bridge port to its bridge and its kind.
    pub(crate) ports: BTreeMap<InterfaceIndex, (InterfaceIndex, PortKind)>,
    /// Maps a bridge and a MAC address to the bridge port that leads there.
    pub(crate) stations: BTreeMap<Station, StationValue>,
    /// Maps each bridge to its VXLAN tunnel.
    pub(crate) tunnels: BTreeMap<InterfaceIndex, Tunnel>,
}

impl FastPath {
    /// Returns whether `stations` includes the list of ingress peers, even an empty one.
    pub(super) fn has_ingress_peers(&self) -> bool {
        self.stations.keys().any(|(bridge, _)| bridge & IS_INGRESS_PEER != 0)
    }

    pub(crate) fn add(&mut self, port: ContainerPort) {
        self.ports.insert(port.link, (port.bridge(), PortKind::Container));
        self.stations.insert(port.station, port.station_value());
    }

    pub(crate) fn contains(&self, port: ContainerPort) -> bool {
        self.stations.get(&port.station) == Some(&port.station_value())
    }

    pub(crate) fn remove(&mut self, port: ContainerPort) {
        self.ports.remove(&port.link);
        self.stations.remove(&port.station);
    }
}

/// A container's port on an overlay bridge.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ContainerPort {
    pub(crate) station: Station,
    /// The index of the host's end of the veth pair.
    pub(crate) link: InterfaceIndex,
    pub(crate) tracks_return_path: bool,
}

impl ContainerPort {
    /// Returns the index of the port's bridge.
    pub(crate) fn bridge(self) -> InterfaceIndex {
        let (bridge, _) = self.station;
        bridge
    }

    pub(super) fn station_value(self) -> StationValue {
        if self.tracks_return_path {
            self.link | TRACKS_RETURN_PATH
        } else {
            self.link
        }
    }
}

/// What is behind a port of an overlay bridge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PortKind {
    Container,
    /// Other hosts.
    Tunnel,
    /// Other hosts on the ingress network, which forward client packets here.
    MeshTunnel(DirectClients),
}

impl PortKind {
    /// Returns the value defined in `program/mesh_maps.h`.
    fn encoded(self) -> u16 {
        match self {
            Self::Container => 0,
            Self::Tunnel => 1,
            Self::MeshTunnel(DirectClients::Ebpf) => 2,
            Self::MeshTunnel(DirectClients::Nftables) => 3,
        }
    }
}

/// The mechanism that forwards clients that connect directly to this host.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum DirectClients {
    Ebpf,
    /// The programs do not see the connections that nftables forwards. For clients of other hosts, they must therefore
    /// choose source ports that cannot collide with those.
    Nftables,
}

/// A flag in a station's port index: the container's own rules track which host forwarded a connection.
const TRACKS_RETURN_PATH: u32 = 1 << 31;

/// A flag in a station's bridge index, `OF_HOSTS` in C: the station is an *ingress peer*, which is another host on the
/// ingress network. An entry with a zero MAC address means that all peers are known.
const IS_INGRESS_PEER: u32 = 1 << 31;

/// Returns the number that replaces the bridge's index (`network` in C) in the station keys of its ingress peers.
pub(crate) fn ingress_peers_key(bridge: InterfaceIndex) -> u32 {
    bridge | IS_INGRESS_PEER
}

/// An Ethernet station on an overlay network: its bridge's interface index and its MAC address.
pub(crate) type Station = (InterfaceIndex, MacAddress);

/// Maps each remote station to its host's underlay address.
pub(crate) type Hosts = BTreeMap<Station, Ipv4Addr>;

/// The tunnel of an overlay network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tunnel {
    pub(crate) link: InterfaceIndex,
    pub(crate) vni: u32,
    /// This host's underlay address, or `None` if only the VXLAN interface can encapsulate frames.
    pub(crate) host: Option<Ipv4Addr>,
    /// The VXLAN UDP port, which is the same on all hosts.
    pub(crate) port: u16,
    /// The tunnel's kind as a bridge port.
    pub(crate) kind: PortKind,
}

/// Maps an interface and a published port to an ordered list of source subnets, each with whether it is denied.
pub(crate) type DenyRules = BTreeMap<(InterfaceIndex, MeshPort), Vec<(Cidr, bool)>>;

pub(super) fn deny_rules_key((link, port): (InterfaceIndex, MeshPort)) -> layout::VerdictsKey {
    layout::VerdictsKey {
        link,
        port: port.key().port,
    }
}

pub(super) fn verdicts_value(verdicts: &[(Cidr, bool)]) -> layout::Verdicts {
    let mut value = layout::Verdicts {
        count: verdicts.len().min(VERDICTS_MAX) as u32,
        ..Default::default()
    };
    for (entry, (source, denied)) in value.verdicts.iter_mut().zip(verdicts) {
        let [subnet, mask] = network_and_mask(*source);
        *entry = layout::Verdict {
            subnet,
            mask,
            refused: u32::from(*denied),
        };
    }
    value
}

/// Returns the network and mask in network byte order. For IPv6, only ::/0 can be represented.
fn network_and_mask(subnet: Cidr) -> [[u8; 4]; 2] {
    let host_bits = 32 - u32::from(subnet.prefix.min(32));
    let mask = u32::MAX.checked_shl(host_bits).unwrap_or_default();
    match subnet.network().address {
        IpAddr::V4(address) => [address.octets(), mask.to_be_bytes()],
        IpAddr::V6(_) if subnet.prefix == 0 => [[0; 4]; 2],
        // This pair matches no address.
        IpAddr::V6(_) => [[255; 4], [0; 4]],
    }
}

/// Returns the first 64 bits of an IPv6 subnet and of its mask, in network byte order. Both are zero without a subnet.
fn ipv6_prefix_and_mask(subnet: Option<Cidr>) -> [[u8; 8]; 2] {
    let Some(subnet) = subnet else {
        return [[0; 8]; 2];
    };
    let IpAddr::V6(address) = subnet.network().address else {
        return [[0; 8]; 2];
    };
    let prefix = (address.to_bits() >> 64) as u64;
    let host_bits = 64 - u32::from(subnet.prefix.min(64));
    let mask = u64::MAX.checked_shl(host_bits).unwrap_or_default();
    [prefix.to_be_bytes(), mask.to_be_bytes()]
}

pub(super) fn port_value((network, kind): (InterfaceIndex, PortKind)) -> layout::BridgePort {
    layout::BridgePort {
        network,
        kind: kind.encoded().into(),
    }
}

pub(super) fn station_key((network, mac): Station) -> layout::Station {
    layout::Station {
        network,
        mac: mac.0,
        unused: 0,
    }
}

impl Tunnel {
    /// Returns the tunnel's two map entries: one keyed by bridge and one by VNI.
    pub(super) fn entries(&self, bridge: InterfaceIndex) -> [(layout::TunnelKey, layout::Tunnel); 2] {
        // The VNI as it appears on the wire (RFC 7348, section 5).
        let wire_vni = (self.vni << 8).to_be_bytes();
        // Only the ingress network's tunnel relays client packets from other hosts.
        let relay_kind = match self.kind {
            PortKind::MeshTunnel(_) => self.kind.encoded(),
            PortKind::Container | PortKind::Tunnel => 0,
        };
        let value = layout::Tunnel {
            network: bridge,
            link: self.link,
            number: wire_vni,
            host: self.host.unwrap_or(Ipv4Addr::UNSPECIFIED).octets(),
            port: self.port.into(),
            relays: relay_kind,
        };
        // The unused field of a key is zero.
        let by_bridge = layout::TunnelKey {
            network: bridge,
            number: [0; 4],
        };
        let by_vni = layout::TunnelKey {
            network: 0,
            number: wire_vni,
        };
        [(by_bridge, value), (by_vni, value)]
    }
}

impl MeshFlow {
    /// Returns the key of the opposite direction. It is this key with source and destination swapped, and with this
    /// entry's translation applied.
    pub(super) fn reverse_tuple(&self) -> Tuple {
        let Tuple {
            from,
            to,
            from_port,
            to_port,
            protocol,
            ..
        } = self.tuple;
        let reverse_is_reply = !self.is_reply();
        let mut reverse = Tuple {
            from: to,
            to: from,
            from_port: to_port,
            to_port: from_port,
            protocol,
            back: u8::from(reverse_is_reply),
            asked: [0; 2],
        };
        if self.value.relayed == VIA_OTHER_HOST {
            // The other host did the DNAT, so only the client's port is translated here.
            let client_port = self.value.port;
            if self.is_reply() {
                reverse.from_port = client_port;
                reverse.asked = self.entry_host_id();
            } else {
                reverse.to_port = client_port;
            }
        } else if self.is_reply() {
            // The request went to the host's address and published port, which this entry stores.
            reverse.to = self.value.address;
            reverse.to_port = self.value.port;
        } else {
            // The reply comes from the task's address and port, which this entry stores.
            reverse.from = self.value.address;
            reverse.from_port = self.value.port;
            if self.value.relayed == DISAMBIGUATED {
                reverse.asked = THIS_HOST;
            }
        }
        reverse
    }

    /// Identifies the host that the client connected to, by the last two bytes of its MAC address.
    ///
    /// Only for a reply's entry with [`VIA_OTHER_HOST`]. Its address field holds that MAC address instead of an IP
    /// address, or zero for this host.
    fn entry_host_id(&self) -> [u8; 2] {
        let padded_mac = self.value.address.0;
        match padded_mac {
            [0, ..] => THIS_HOST,
            [_, _, _, _, high, low, ..] => [high, low],
        }
    }

    pub(super) fn is_reply(&self) -> bool {
        self.tuple.back != 0
    }

    /// Returns the address of the connection's task.
    pub(super) fn task(&self) -> IpAddr {
        match (self.is_reply(), self.value.relayed) {
            (true, _) => self.tuple.from.ip(),
            (false, VIA_OTHER_HOST) => self.tuple.to.ip(),
            (false, _) => self.value.address.ip(),
        }
    }

    /// Returns whether the flow and its opposite direction, if known, have exceeded their idle timeout. `now` is the
    /// monotonic clock, and `handshake_timeout` is the timeout for a client's second packet.
    pub(super) fn is_idle(&self, reverse: Option<&Self>, now: Duration, handshake_timeout: Duration) -> bool {
        let mut state = self.value.state;
        let mut used = self.value.used;
        if let Some(reverse) = reverse {
            state |= reverse.value.state;
            used = used.max(reverse.value.used);
        }
        let limit = match self.tuple.protocol {
            TCP if state & FINISHED != 0 => FLOW_IDLE_CLOSING,
            TCP if state & OPENED != 0 => FLOW_IDLE_TCP,
            TCP => handshake_timeout,
            _ => FLOW_IDLE_UDP,
        };
        now.saturating_sub(Duration::from_nanos(used)) > limit
    }
}

/// Builds a flow's two entries as the programs would.
#[cfg(test)]
pub(super) fn flow_of(
    client: (IpAddr, u16),
    host: (IpAddr, u16),
    task: (IpAddr, u16),
    (protocol, state, used): (u8, u8, Duration),
) -> [MeshFlow; 2] {
    let tuple = |(from, from_port): (IpAddr, u16), (to, to_port): (IpAddr, u16), back: u8| {
        let from_port = from_port.into();
        let to_port = to_port.into();
        Tuple {
            from: from.into(),
            to: to.into(),
            from_port,
            to_port,
            protocol,
            back,
            asked: [0; 2],
        }
    };
    let value = |(address, port): (IpAddr, u16)| {
        let used = used.as_nanos() as u64;
        Flow {
            seal: 1,
            used,
            address: address.into(),
            port: port.into(),
            state,
            ..Flow::default()
        }
    };
    [
        MeshFlow {
            tuple: tuple(client, host, 0),
            value: value(task),
        },
        MeshFlow {
            tuple: tuple(task, client, 1),
            value: value(host),
        },
    ]
}

impl fmt::Display for MeshPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = if self.family == IpFamily::V6 { " over IPv6" } else { "" };
        write!(out, "{}/{}{family}", self.port, protocol_name(self.protocol))?;
        if let Some(address) = self.address {
            write!(out, " at {address}")?;
        }
        Ok(())
    }
}

impl fmt::Display for PortEntry {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "port {} via interface {}", self.target, self.link)
    }
}
