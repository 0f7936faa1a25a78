//! What the maps of the programs for published ports should hold, and its conversion to the types of `layout`.
//!
//! Leaves the order in which sets of tasks are changed to `sets`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use shoal_proto::model::{Cidr, PortProtocol};

use super::layout::{self, Address, Flow, Tuple, VERDICTS_MAX};
use super::sets::{SetEntry, SetTables, WishedSets};
use crate::MacAddress;
use crate::error::protocol_name;
use crate::firewall::{Front, IpFamily};
use crate::limits::{FLOW_IDLE_ENDING, FLOW_IDLE_TCP, FLOW_IDLE_UDP};

/// A port of the host as clients of one family come to it, as the programs know it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MeshPort {
    pub(crate) family: IpFamily,
    pub(crate) protocol: PortProtocol,
    pub(crate) port: u16,
    /// Of the host; `None`: all that have no entry of their own.
    pub(crate) address: Option<IpAddr>,
}

/// What is said of a port beside its tasks.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PortSays {
    /// Where its tasks listen.
    pub(crate) target: u16,
    /// Index of the bridge that leads to them.
    pub(crate) link: u32,
}

/// Port -> where its tasks listen, and who they are. None: it is left to rules.
pub(crate) type PublishedSets = WishedSets<MeshPort, PortSays>;

/// What the maps hold of published ports.
pub(crate) type MeshTables = SetTables<MeshPort, PortSays>;

/// A connection in one direction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MeshFlow {
    pub(super) tuple: Tuple,
    pub(super) value: Flow,
}

const TCP: u8 = 6;
const UDP: u8 = 17;
/// Of a direction's `state` in `program/mesh_maps.h`.
const OPENED: u8 = 1;
const FINISHED: u8 = 2;
/// The client asked another host, or must be kept apart from one who did: `relayed` in `program/mesh_maps.h`.
const BY_ANOTHER: u8 = 1;
const APART: u8 = 2;
const THIS_HOST: [u8; 2] = [0xff; 2];

impl MeshPort {
    /// None for what the programs don't carry.
    pub(crate) fn new((family, (protocol, port)): Front) -> Option<Self> {
        protocol_byte(protocol).map(|_| Self { family, protocol, port, address: None })
    }

    pub(super) fn key(self) -> layout::Front {
        let (protocol, is_ipv6) = (protocol_byte(self.protocol).unwrap_or_default(), self.family == IpFamily::V6);
        let port = layout::Port { port: self.port.into(), protocol, is_ipv6: is_ipv6.into() };
        layout::Front { port, address: self.address.map(Address::from).unwrap_or_default() }
    }

    pub(super) fn of(layout::Front { port, address }: layout::Front) -> Option<Self> {
        let address = Some(address.ip()).filter(|address| !address.is_unspecified());
        let protocols = [PortProtocol::Tcp, PortProtocol::Udp];
        let protocol = protocols.into_iter().find(|one| protocol_byte(*one) == Some(port.protocol))?;
        let family = if port.is_ipv6 == 0 { IpFamily::V4 } else { IpFamily::V6 };
        Some(Self { family, protocol, port: port.port.get(), address })
    }
}

fn protocol_byte(protocol: PortProtocol) -> Option<u8> {
    match protocol {
        PortProtocol::Tcp => Some(TCP),
        PortProtocol::Udp => Some(UDP),
        PortProtocol::Sctp => None,
    }
}

impl SetEntry<PortSays> {
    pub(super) fn value(self, port: MeshPort) -> layout::Published {
        let PortSays { target, link } = self.says;
        let layout::Front { port, address } = port.key();
        layout::Published { set: self.number(), port, target: target.into(), unused: 0, link, turn: 0, address }
    }

    pub(super) fn of_value(value: layout::Published) -> Self {
        Self::of(value.set, PortSays { target: value.target.get(), link: value.link })
    }
}

/// A bridge that leads to tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Face {
    /// The host's there.
    pub(crate) mac: MacAddress,
    /// Largest packet, bytes.
    pub(crate) mtu: u32,
    /// Of containers.
    pub(crate) subnet: Cidr,
    /// The same of IPv6; told apart by its first 64 bits at most.
    pub(crate) subnet6: Option<Cidr>,
    /// Programs lead what containers send to the world.
    pub(crate) masquerades: Option<PortHalf>,
}

/// Which of the ports for it connections to the world have: two sets of programs stand on the same links.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PortHalf {
    Lower,
    Upper,
}

impl Face {
    pub(super) fn value(&self, closed_ports: [u16; 2]) -> layout::Face {
        let mtu = u16::try_from(self.mtu).unwrap_or(u16::MAX);
        let [subnet, mask] = network_and_mask(self.subnet);
        let masquerades = match self.masquerades {
            None => 0,
            Some(PortHalf::Lower) => 1,
            Some(PortHalf::Upper) => 2,
        };
        let (subnet6, bits) = match self.subnet6.map(|subnet| (subnet.network().address, subnet.prefix)) {
            Some((IpAddr::V6(address), prefix)) => {
                (((address.to_bits() >> 64) as u64).to_be_bytes(), u32::from(prefix.min(64)))
            }
            _ => ([0; 8], 0),
        };
        let mask6 = u64::MAX.checked_shl(64 - bits).unwrap_or_default().to_be_bytes();
        let closed_ports = closed_ports.map(Into::into);
        layout::Face { mac: self.mac.0, mtu, subnet, mask, masquerades, closed_ports, subnet6, mask6 }
    }
}

/// Which frames are handed from port to port of overlay networks' bridges. Links are told by their index.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Relays {
    /// Link -> its bridge, and what it leads to.
    pub(crate) ports: BTreeMap<u32, (u32, PortKind)>,
    /// Bridge and MAC -> link; zero: the bridge itself.
    pub(crate) stations: BTreeMap<Station, u32>,
    /// Bridge -> how it reaches other hosts.
    pub(crate) tunnels: BTreeMap<u32, Tunnel>,
}

/// What a port of an overlay network's bridge leads to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PortKind {
    Container,
    /// Other hosts.
    Tunnel,
    /// Other hosts, which send clients' packets here.
    MeshTunnel(OwnClients),
}

impl PortKind {
    /// As `program/mesh_maps.h` has it.
    fn number(self) -> u16 {
        match self {
            Self::Container => 0,
            Self::Tunnel => 1,
            Self::MeshTunnel(OwnClients::ByPrograms) => 2,
            Self::MeshTunnel(OwnClients::ByRules) => 3,
        }
    }

    /// The same of a tunnel that clients' packets come by, else zero.
    fn relays(self) -> u16 {
        if matches!(self, Self::MeshTunnel(_)) { self.number() } else { 0 }
    }
}

/// How clients that ask this host itself come to its tasks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OwnClients {
    ByPrograms,
    /// Programs must not show a task ports that rules may.
    ByRules,
}

/// In a station's link: its container remembers by rules of its own which host asked.
pub(crate) const RECALLS_HOSTS: u32 = 1 << 31;

/// In a station's bridge: it is a host on the ingress network. One whose address is zero says that all hosts are known.
pub(crate) const OF_HOSTS: u32 = 1 << 31;

/// A place on an overlay network: the index of its bridge, and a MAC.
pub(crate) type Station = (u32, MacAddress);

/// Which hosts have the places that others have.
pub(crate) type Hosts = BTreeMap<Station, Ipv4Addr>;

/// The tunnel of an overlay network.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Tunnel {
    pub(crate) link: u32,
    pub(crate) vni: u32,
    /// This host's address on the underlay; none where only the tunnel itself knows how to wrap frames.
    pub(crate) host: Option<Ipv4Addr>,
    /// Of all hosts.
    pub(crate) port: u16,
    /// As a port.
    pub(crate) kind: PortKind,
}

/// Link and port -> who is refused there, in order.
pub(crate) type Judgements = BTreeMap<(u32, MeshPort), Vec<(Cidr, bool)>>;

pub(super) fn judged_key((link, port): (u32, MeshPort)) -> layout::Judged {
    layout::Judged { link, port: port.key().port }
}

pub(super) fn verdicts_value(verdicts: &[(Cidr, bool)]) -> layout::Verdicts {
    let mut value = layout::Verdicts { count: verdicts.len().min(VERDICTS_MAX) as u32, ..Default::default() };
    for (entry, (source, refused)) in value.verdicts.iter_mut().zip(verdicts) {
        let [subnet, mask] = network_and_mask(*source);
        *entry = layout::Verdict { subnet, mask, refused: u32::from(*refused) };
    }
    value
}

/// In network order; of IPv6 only everybody is known.
fn network_and_mask(subnet: Cidr) -> [[u8; 4]; 2] {
    let mask = u32::MAX.checked_shl(32 - u32::from(subnet.prefix.min(32))).unwrap_or_default();
    match subnet.network().address {
        IpAddr::V4(address) => [address.octets(), mask.to_be_bytes()],
        IpAddr::V6(_) if subnet.prefix == 0 => [[0; 4]; 2],
        // What no address is in.
        IpAddr::V6(_) => [[255; 4], [0; 4]],
    }
}

pub(super) fn port_value((network, kind): (u32, PortKind)) -> layout::PortOf {
    layout::PortOf { network, is_tunnel: kind.number().into() }
}

pub(super) fn station_key((network, mac): Station) -> layout::Station {
    layout::Station { network, mac: mac.0, unused: 0 }
}

impl Tunnel {
    /// What it is found by, and its value: by its bridge, and by its number.
    pub(super) fn entries(&self, network: u32) -> [(layout::TunnelKey, layout::Tunnel); 2] {
        // As packets carry it: RFC 7348, section 5.
        let number = (self.vni << 8).to_be_bytes();
        let host = self.host.unwrap_or(Ipv4Addr::UNSPECIFIED).octets();
        let (port, relays) = (self.port.into(), self.kind.relays());
        let value = layout::Tunnel { network, link: self.link, number, host, port, relays };
        [(layout::TunnelKey { network, number: [0; 4] }, value), (layout::TunnelKey { network: 0, number }, value)]
    }
}

impl MeshFlow {
    /// The other direction.
    pub(super) fn turned(&self) -> Tuple {
        let Tuple { from, to, from_port, to_port, protocol, .. } = self.tuple;
        let Flow { address, port, relayed, .. } = self.value;
        let back = u8::from(!self.is_back());
        let reverse =
            Tuple { from: to, to: from, from_port: to_port, to_port: from_port, protocol, back, asked: [0; 2] };
        match (relayed, self.is_back()) {
            (BY_ANOTHER, true) => {
                // Here the address is the MAC of the node that forwarded the connection, or zero.
                let asked = match address.0 {
                    [0, ..] => THIS_HOST,
                    [_, _, _, _, high, low, ..] => [high, low],
                };
                Tuple { from_port: port, asked, ..reverse }
            }
            (BY_ANOTHER, false) => Tuple { to_port: port, ..reverse },
            (APART, false) => Tuple { from: address, from_port: port, asked: THIS_HOST, ..reverse },
            (_, true) => Tuple { to: address, to_port: port, ..reverse },
            (_, false) => Tuple { from: address, from_port: port, ..reverse },
        }
    }

    pub(super) fn is_back(&self) -> bool {
        self.tuple.back != 0
    }

    pub(super) fn task(&self) -> IpAddr {
        match (self.is_back(), self.value.relayed) {
            (true, _) => self.tuple.from.ip(),
            (false, BY_ANOTHER) => self.tuple.to.ip(),
            (false, _) => self.value.address.ip(),
        }
    }

    /// Whether it and its other direction, as far as that is known, were silent for so long that nobody waits for them, at
    /// `now` of the monotonic clock; `opening` is how long clients may take for their second packet.
    pub(super) fn is_idle(&self, answer: Option<&Self>, now: Duration, opening: Duration) -> bool {
        let both = || std::iter::once(self).chain(answer);
        let state = both().fold(0, |state, flow| state | flow.value.state);
        let used = both().map(|flow| flow.value.used).max().unwrap_or_default();
        let limit = match self.tuple.protocol {
            TCP if state & FINISHED != 0 => FLOW_IDLE_ENDING,
            TCP if state & OPENED != 0 => FLOW_IDLE_TCP,
            TCP => opening,
            _ => FLOW_IDLE_UDP,
        };
        now.saturating_sub(Duration::from_nanos(used)) > limit
    }
}

/// A flow's two entries, as the programs make them.
#[cfg(test)]
pub(super) fn flow_of(
    client: (IpAddr, u16),
    host: (IpAddr, u16),
    task: (IpAddr, u16),
    (protocol, state, used): (u8, u8, Duration),
) -> [MeshFlow; 2] {
    let tuple = |(from, from_port): (IpAddr, u16), (to, to_port): (IpAddr, u16), back: u8| {
        let (from_port, to_port) = (from_port.into(), to_port.into());
        Tuple { from: from.into(), to: to.into(), from_port, to_port, protocol, back, asked: [0; 2] }
    };
    let value = |(address, port): (IpAddr, u16)| {
        let used = used.as_nanos() as u64;
        Flow { seal: 1, used, address: address.into(), port: port.into(), state, ..Flow::default() }
    };
    [
        MeshFlow { tuple: tuple(client, host, 0), value: value(task) },
        MeshFlow { tuple: tuple(task, client, 1), value: value(host) },
    ]
}

impl fmt::Display for MeshPort {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let family = if self.family == IpFamily::V6 { " over IPv6" } else { "" };
        write!(out, "{}/{}{family}", self.port, protocol_name(self.protocol))?;
        self.address.map_or(Ok(()), |address| write!(out, " at {address}"))
    }
}

impl fmt::Display for PortSays {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "port {} by link {}", self.target, self.link)
    }
}
