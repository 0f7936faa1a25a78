//! What the maps of the programs for published ports should hold, and how each entry is laid out.
//!
//! The layouts are those of `program/mesh.bpf.c`. Leaves the order in which sets of tasks are changed to `sets`.

use std::collections::BTreeMap;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use shoal_proto::model::{Cidr, PortProtocol};

use super::sets::{SetEntry, SetTables, WishedSets, address_bytes, address_of, joined, part};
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
    pub(super) tuple: [u8; TUPLE_BYTES],
    pub(super) value: [u8; FLOW_BYTES],
}

pub(super) const TUPLE_BYTES: usize = 40;
pub(super) const FLOW_BYTES: usize = 48;
pub(super) const PUBLISHED_BYTES: usize = 40;
pub(super) const FRONT_BYTES: usize = 20;
pub(super) const FACE_BYTES: usize = 40;
pub(super) const TUNNEL_BYTES: usize = 20;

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

    pub(super) fn bytes(self) -> [u8; 4] {
        let [high, low] = self.port.to_be_bytes();
        [high, low, protocol_byte(self.protocol).unwrap_or_default(), u8::from(self.family == IpFamily::V6)]
    }

    /// With its address.
    pub(super) fn key(self) -> [u8; FRONT_BYTES] {
        joined(&[&self.bytes(), &self.address.map(address_bytes).unwrap_or_default()])
    }

    pub(super) fn of([high, low, protocol, is_ipv6, address @ ..]: [u8; FRONT_BYTES]) -> Option<Self> {
        let address = Some(address_of(address)).filter(|address| !address.is_unspecified());
        let protocols = [PortProtocol::Tcp, PortProtocol::Udp];
        let protocol = protocols.into_iter().find(|one| protocol_byte(*one) == Some(protocol))?;
        let family = if is_ipv6 == 0 { IpFamily::V4 } else { IpFamily::V6 };
        Some(Self { family, protocol, port: u16::from_be_bytes([high, low]), address })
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
    pub(super) fn value(self, port: MeshPort) -> [u8; PUBLISHED_BYTES] {
        let PortSays { target, link } = self.says;
        let (number, key) = (self.number().to_ne_bytes(), port.key());
        joined(&[&number, &key[..4], &target.to_be_bytes(), &[0; 2], &link.to_ne_bytes(), &[0; 4], &key[4..]])
    }

    pub(super) fn of_value(value: [u8; PUBLISHED_BYTES]) -> Self {
        let says =
            PortSays { target: u16::from_be_bytes(part(&value, 12)), link: u32::from_ne_bytes(part(&value, 16)) };
        Self::of(u64::from_ne_bytes(part(&value, 0)), says)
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
    pub(super) fn value(&self, closed_ports: [u16; 2]) -> [u8; FACE_BYTES] {
        let mtu = u16::try_from(self.mtu).unwrap_or(u16::MAX);
        let [subnet, mask] = network_and_mask(self.subnet);
        let half: u32 = match self.masquerades {
            None => 0,
            Some(PortHalf::Lower) => 1,
            Some(PortHalf::Upper) => 2,
        };
        let (prefix, bits) = match self.subnet6.map(|subnet| (subnet.network().address, subnet.prefix)) {
            Some((IpAddr::V6(address), prefix)) => (part(&address.octets(), 0), u32::from(prefix.min(64))),
            _ => ([0; 8], 0),
        };
        let mask6 = u64::MAX.checked_shl(64 - bits).unwrap_or_default().to_be_bytes();
        let closed = closed_ports.map(u16::to_be_bytes).concat();
        joined(&[&self.mac.0, &mtu.to_ne_bytes(), &subnet, &mask, &half.to_ne_bytes(), &closed, &prefix, &mask6])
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

/// Verdicts of one link on one port that the programs take; a port with more is left to rules.
pub(crate) const VERDICTS_MAX: usize = 16;

pub(super) const VERDICTS_BYTES: usize = 4 + 12 * VERDICTS_MAX;

/// Link and port -> who is refused there, in order.
pub(crate) type Judgements = BTreeMap<(u32, MeshPort), Vec<(Cidr, bool)>>;

pub(super) fn judged_bytes((link, port): (u32, MeshPort)) -> [u8; 8] {
    joined(&[&link.to_ne_bytes(), &port.bytes()])
}

pub(super) fn verdicts_value(verdicts: &[(Cidr, bool)]) -> [u8; VERDICTS_BYTES] {
    let verdicts = &verdicts[..verdicts.len().min(VERDICTS_MAX)];
    let laid_out = |(subnet, refused): &(Cidr, bool)| -> [u8; 12] {
        let [address, mask] = network_and_mask(*subnet);
        joined(&[&address, &mask, &u32::from(*refused).to_ne_bytes()])
    };
    let entries: Vec<u8> = verdicts.iter().flat_map(laid_out).collect();
    joined(&[&(verdicts.len() as u32).to_ne_bytes(), &entries])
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

/// The value of a port.
pub(super) fn port_value((network, kind): (u32, PortKind)) -> [u8; 8] {
    let is_tunnel = u32::from(kind.number());
    joined(&[&network.to_ne_bytes(), &is_tunnel.to_ne_bytes()])
}

/// The key of a station.
pub(super) fn station_bytes((network, mac): Station) -> [u8; 12] {
    joined(&[&network.to_ne_bytes(), &mac.0])
}

impl Tunnel {
    /// What it is found by, and its value: by its bridge, and by its number.
    pub(super) fn entries(&self, bridge: u32) -> [([u8; 8], [u8; TUNNEL_BYTES]); 2] {
        // As packets carry it: RFC 7348, section 5.
        let number = (self.vni << 8).to_be_bytes();
        let host = self.host.unwrap_or(Ipv4Addr::UNSPECIFIED).octets();
        let (network, link) = (bridge.to_ne_bytes(), self.link.to_ne_bytes());
        let relays = self.kind.relays().to_ne_bytes();
        let value = joined(&[&network, &link, &number, &host, &self.port.to_be_bytes(), &relays]);
        [(joined(&[&network]), value), (joined(&[&[0; 4], &number]), value)]
    }
}

impl MeshFlow {
    /// The other direction.
    pub(super) fn turned(&self) -> [u8; TUPLE_BYTES] {
        let (from, to) = (&self.tuple[0..16], &self.tuple[16..32]);
        let (from_port, to_port) = (&self.tuple[32..34], &self.tuple[34..36]);
        let (address, port) = (&self.value[24..40], &self.value[44..46]);
        let protocol = self.tuple[36];
        match (self.value[47], self.is_back()) {
            (BY_ANOTHER, true) => {
                let asked = if address[0] == 0 { &THIS_HOST } else { &address[4..6] };
                return joined(&[to, from, port, from_port, &[protocol, 0], asked]);
            }
            (BY_ANOTHER, false) => return joined(&[to, from, to_port, port, &[protocol, 1]]),
            (APART, false) => return joined(&[address, from, port, from_port, &[protocol, 1], &THIS_HOST]),
            _ => {}
        }
        if self.is_back() {
            joined(&[to, address, to_port, port, &[protocol, 0]])
        } else {
            joined(&[address, from, port, from_port, &[protocol, 1]])
        }
    }

    pub(super) fn is_back(&self) -> bool {
        self.tuple[37] != 0
    }

    pub(super) fn task(&self) -> IpAddr {
        address_of(match (self.is_back(), self.value[47]) {
            (true, _) => part(&self.tuple, 0),
            (false, BY_ANOTHER) => part(&self.tuple, 16),
            (false, _) => part(&self.value, 24),
        })
    }

    /// Whether it and its other direction, as far as that is known, were silent for so long that nobody waits for them, at
    /// `now` of the monotonic clock; `opening` is how long clients may take for their second packet.
    pub(super) fn is_idle(&self, answer: Option<&Self>, now: Duration, opening: Duration) -> bool {
        let both = || std::iter::once(self).chain(answer);
        let state = both().fold(0, |state, flow| state | flow.value[46]);
        let used = both().map(|flow| u64::from_ne_bytes(part(&flow.value, 8))).max().unwrap_or_default();
        let limit = match self.tuple[36] {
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
    let tuple = |from: (IpAddr, u16), to: (IpAddr, u16), back: u8| {
        let ends = [address_bytes(from.0), address_bytes(to.0)];
        joined(&[&ends[0], &ends[1], &from.1.to_be_bytes(), &to.1.to_be_bytes(), &[protocol, back]])
    };
    let value = |(address, port): (IpAddr, u16)| {
        let used = (used.as_nanos() as u64).to_ne_bytes();
        joined(&[&[1; 8], &used, &[0; 8], &address_bytes(address), &[0; 4], &port.to_be_bytes(), &[state]])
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
