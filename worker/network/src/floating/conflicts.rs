//! Asks the neighbours whether another machine has an address, by an ARP probe (RFC 5227) or a neighbour solicitation
//! (RFC 4861). Neither changes what the neighbours have cached for the address.
//!
//! If a machine answers, the probe also asks for the addresses that show whether it is only a router.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6, UdpSocket};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};
use shoal_proto::model::HoldTerms;

use super::announcer::{ADVERTISED_ADDRESS, ADVERTISED_MAC, ARP_ETHERTYPE, ARP_HEADER, ARP_SENDER_ADDRESS};
use super::routers::RouterTest;
use crate::MacAddress;
use crate::limits::{
    FLOATING_PACKETS_PER_TICK, FLOATING_PROBE_PAUSE_TICKS, FLOATING_PROBE_TICKS, FLOATING_PROBES, FLOATING_TICK,
};
use crate::netlink::{FrameSocket, RouteChannel};

/// The type, the code, room for the checksum, and reserved bytes.
const SOLICITATION_HEADER: [u8; 8] = [135, 0, 0, 0, 0, 0, 0, 0];
/// The type and length of the option "source link-layer address".
const SOURCE_MAC_OPTION: [u8; 2] = [1, 1];
const ADVERTISEMENT_TYPE: u8 = 136;
/// The prefix of solicited-node multicast addresses. An address's last 24 bits complete it.
const SOLICITED_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00, 0);

/// The result of the last complete probe.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Usage {
    Unknown,
    Free,
    Taken(MacAddress),
}

/// The repeated probes of one address on one interface.
#[derive(Debug)]
pub(super) struct ConflictCheck {
    address: IpAddr,
    pub(super) link: u32,
    mac: MacAddress,
    pub(super) router_test: RouterTest,
    /// The addresses that each other machine has used since the last probe began.
    answers: BTreeMap<MacAddress, BTreeSet<IpAddr>>,
    /// Open only during a probe.
    socket: Option<Socket>,
    /// The ticks since the last probe began.
    ticks: u64,
    pub(super) usage: Usage,
}

#[derive(Debug)]
enum Socket {
    Arp(FrameSocket),
    /// A raw socket, which has the methods of a datagram socket.
    Icmpv6(UdpSocket),
}

impl ConflictCheck {
    pub(super) fn new(address: IpAddr, link: u32, mac: MacAddress) -> Self {
        Self {
            address,
            link,
            mac,
            router_test: RouterTest::default(),
            answers: BTreeMap::new(),
            socket: None,
            ticks: 0,
            usage: Usage::Unknown,
        }
    }

    /// Sends or listens as this tick requires. After an error, the next tick starts a new probe.
    pub(super) fn tick(&mut self) -> io::Result<()> {
        let outcome = self.advance();
        self.ticks += 1;
        if outcome.is_err() || self.ticks == FLOATING_PROBE_TICKS + FLOATING_PROBE_PAUSE_TICKS {
            self.socket = None;
            self.ticks = 0;
        }
        outcome
    }

    fn advance(&mut self) -> io::Result<()> {
        if self.ticks == 0 {
            self.answers.clear();
            self.socket = Some(self.open()?);
        }
        let Some(socket) = &self.socket else { return Ok(()) };
        for _ in 0..FLOATING_PACKETS_PER_TICK {
            let Ok(answer) = socket.receive() else { break };
            if let Some((sender, address)) = answer
                && sender != self.mac
            {
                self.answers.entry(sender).or_default().insert(address);
            }
        }
        let owner = self.owner();
        if self.ticks == FLOATING_PROBE_TICKS {
            self.usage = owner.map_or(Usage::Free, Usage::Taken);
            self.socket = None;
            return Ok(());
        }
        if self.ticks < FLOATING_PROBES {
            self.send(socket, self.address)?;
        }
        if owner.is_some() {
            for target in self.router_test.targets() {
                self.send(socket, target)?;
            }
        }
        Ok(())
    }

    /// Returns a machine that has answered for the address, and has not proved to be a router.
    fn owner(&self) -> Option<MacAddress> {
        self.answers
            .iter()
            .find(|(_, answered)| answered.contains(&self.address) && !self.router_test.is_router(answered))
            .map(|(mac, _)| *mac)
    }

    fn open(&self) -> io::Result<Socket> {
        match self.address {
            IpAddr::V4(_) => Ok(Socket::Arp(FrameSocket::open(self.link, ARP_ETHERTYPE)?)),
            IpAddr::V6(_) => {
                let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
                let socket = socket(AddressFamily::Inet6, SockType::Raw, flags, SockProtocol::IcmpV6)?;
                // Neighbours ignore a solicitation unless its hop limit is 255.
                setsockopt(&socket, sockopt::Ipv6MulticastHops, &255)?;
                let socket = UdpSocket::from(socket);
                socket.set_multicast_loop_v6(false)?;
                Ok(Socket::Icmpv6(socket))
            }
        }
    }

    fn send(&self, socket: &Socket, target: IpAddr) -> io::Result<()> {
        let MacAddress(mac) = self.mac;
        match (socket, target) {
            (Socket::Arp(socket), IpAddr::V4(address)) => {
                // The sender's address and the target's MAC address are zero.
                let probe = [&ARP_HEADER[..], &mac, &[0; 4], &[0; 6], &address.octets()].concat();
                socket.send(MacAddress([0xff; 6]), &probe)
            }
            (Socket::Icmpv6(socket), IpAddr::V6(address)) => {
                let group = Ipv6Addr::from_bits(SOLICITED_NODES.to_bits() | address.to_bits() & 0xff_ffff);
                let solicitation = [&SOLICITATION_HEADER[..], &address.octets(), &SOURCE_MAC_OPTION, &mac].concat();
                socket
                    .send_to(&solicitation, SocketAddrV6::new(group, 0, 0, self.link))
                    .map(drop)
            }
            (Socket::Arp(_), IpAddr::V6(_)) | (Socket::Icmpv6(_), IpAddr::V4(_)) => Ok(()),
        }
    }
}

/// Returns the MAC address of another machine that has one of this host's addresses. Blocks for half a second.
pub fn find_duplicate(address: IpAddr) -> io::Result<Option<MacAddress>> {
    let mut routes = RouteChannel::open_without_retiring()?;
    let Some(link) = routes.link_of_address(address)? else {
        return Ok(None);
    };
    let Some(mac) = link.mac else { return Ok(None) };
    let mut check = ConflictCheck::new(address, link.index, mac);
    let terms = HoldTerms {
        ignores_gateway: true,
        ..HoldTerms::NONE
    };
    check.router_test = RouterTest::new(address, terms, &routes.destinations(address)?);
    check.tick()?;
    while check.usage == Usage::Unknown {
        std::thread::sleep(FLOATING_TICK);
        check.tick()?;
    }
    let Usage::Taken(owner) = check.usage else {
        return Ok(None);
    };
    // A second interface on the same LAN answers for all of the host's addresses.
    let is_own = routes.links()?.iter().any(|link| link.mac == Some(owner));
    Ok(if is_own { None } else { Some(owner) })
}

impl Socket {
    /// Reads one packet, and returns its sender and the address that it claims, if any. Fails if none is queued.
    fn receive(&self) -> io::Result<Option<(MacAddress, IpAddr)>> {
        let mut packet = [0_u8; 32];
        match self {
            Self::Arp(socket) => {
                let (_, sender) = socket.receive(&mut packet)?;
                let octets: [u8; 4] = packet[ARP_SENDER_ADDRESS].try_into().unwrap_or_default();
                Ok(Some((sender, IpAddr::from(octets))))
            }
            Self::Icmpv6(socket) => {
                socket.recv(&mut packet)?;
                if packet[0] != ADVERTISEMENT_TYPE {
                    return Ok(None);
                }
                let sender = MacAddress(packet[ADVERTISED_MAC].try_into().unwrap_or_default());
                let octets: [u8; 16] = packet[ADVERTISED_ADDRESS].try_into().unwrap_or_default();
                Ok(Some((sender, IpAddr::from(octets))))
            }
        }
    }
}
