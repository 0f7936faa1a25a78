//! Asks the neighbours whether another machine has an address, by an ARP probe (RFC 5227) or a neighbour solicitation
//! (RFC 4861). Neither changes what the neighbours have cached for the address.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddrV6, UdpSocket};

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, setsockopt, socket, sockopt};

use super::announcer::{ADVERTISED_ADDRESS, ADVERTISED_MAC, ARP_ETHERTYPE, ARP_HEADER, ARP_SENDER_ADDRESS};
use crate::MacAddress;
use crate::limits::{FLOATING_PACKETS_PER_TICK, FLOATING_PROBE_PAUSE_TICKS, FLOATING_PROBE_TICKS, FLOATING_PROBES};
use crate::netlink::FrameSocket;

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
    /// The gateways whose answers do not count.
    pub(super) ignored: Vec<MacAddress>,
    /// Open only during a probe.
    socket: Option<Socket>,
    /// The ticks since the last probe began.
    ticks: u64,
    pub(super) usage: Usage,
}

#[derive(Debug)]
enum Socket {
    Arp(FrameSocket, Ipv4Addr),
    /// A raw socket, which has the methods of a datagram socket.
    Icmpv6(UdpSocket, Ipv6Addr),
}

impl ConflictCheck {
    pub(super) fn new(address: IpAddr, link: u32, mac: MacAddress) -> Self {
        Self {
            address,
            link,
            mac,
            ignored: Vec::new(),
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
            self.socket = Some(self.open()?);
        }
        let Some(socket) = &self.socket else { return Ok(()) };
        if let Some(owner) = self.find_answer(socket) {
            self.usage = Usage::Taken(owner);
            self.socket = None;
        } else if self.ticks < FLOATING_PROBES {
            self.send(socket)?;
        } else if self.ticks == FLOATING_PROBE_TICKS {
            self.usage = Usage::Free;
            self.socket = None;
        }
        Ok(())
    }

    fn open(&self) -> io::Result<Socket> {
        match self.address {
            IpAddr::V4(address) => Ok(Socket::Arp(FrameSocket::open(self.link, ARP_ETHERTYPE)?, address)),
            IpAddr::V6(address) => {
                let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
                let socket = socket(AddressFamily::Inet6, SockType::Raw, flags, SockProtocol::IcmpV6)?;
                // Neighbours ignore a solicitation unless its hop limit is 255.
                setsockopt(&socket, sockopt::Ipv6MulticastHops, &255)?;
                let socket = UdpSocket::from(socket);
                socket.set_multicast_loop_v6(false)?;
                Ok(Socket::Icmpv6(socket, address))
            }
        }
    }

    fn send(&self, socket: &Socket) -> io::Result<()> {
        let MacAddress(mac) = self.mac;
        match socket {
            Socket::Arp(socket, address) => {
                // The sender's address and the target's MAC address are zero.
                let probe = [&ARP_HEADER[..], &mac, &[0; 4], &[0; 6], &address.octets()].concat();
                socket.send(MacAddress([0xff; 6]), &probe)
            }
            Socket::Icmpv6(socket, address) => {
                let group = Ipv6Addr::from_bits(SOLICITED_NODES.to_bits() | address.to_bits() & 0xff_ffff);
                let solicitation = [&SOLICITATION_HEADER[..], &address.octets(), &SOURCE_MAC_OPTION, &mac].concat();
                socket
                    .send_to(&solicitation, SocketAddrV6::new(group, 0, 0, self.link))
                    .map(drop)
            }
        }
    }

    /// Reads the queued packets, and returns the MAC address of another machine that has used the address in one.
    fn find_answer(&self, socket: &Socket) -> Option<MacAddress> {
        for _ in 0..FLOATING_PACKETS_PER_TICK {
            let mut packet = [0; 32];
            let owner = match socket {
                Socket::Arp(socket, address) => {
                    let (_, sender) = socket.receive(&mut packet).ok()?;
                    (packet[ARP_SENDER_ADDRESS] == address.octets()).then_some(sender)
                }
                Socket::Icmpv6(socket, address) => {
                    socket.recv(&mut packet).ok()?;
                    let is_answer = packet[0] == ADVERTISEMENT_TYPE && packet[ADVERTISED_ADDRESS] == address.octets();
                    let sender = MacAddress(packet[ADVERTISED_MAC].try_into().unwrap_or_default());
                    is_answer.then_some(sender)
                }
            };
            if owner.is_some_and(|owner| owner != self.mac && !self.ignored.contains(&owner)) {
                return owner;
            }
        }
        None
    }
}
