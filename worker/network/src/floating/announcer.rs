//! Announces that this host holds a floating IP address, and detects other hosts that claim it. An announcement is a
//! gratuitous ARP request (RFC 5227) or an unsolicited neighbour advertisement (RFC 4861).

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6, UdpSocket};
use std::ops::Range;
use std::os::fd::AsRawFd;

use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, SockaddrIn6, bind, setsockopt, socket, sockopt,
};

use crate::MacAddress;
use crate::limits::FLOATING_PACKETS_PER_TICK;
use crate::netlink::FrameSocket;

pub(super) const ARP_ETHERTYPE: u16 = 0x0806;
/// Ethernet, IPv4, the lengths of their addresses, and the operation "request".
pub(super) const ARP_HEADER: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
/// The type, the code, room for the checksum, and the flag "override".
const ADVERTISEMENT_HEADER: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
/// The type and length of the option "target link-layer address".
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The fields of an ARP packet.
const ARP_SENDER_MAC: Range<usize> = 8..14;
pub(super) const ARP_SENDER_ADDRESS: Range<usize> = 14..18;
const ARP_TARGET_ADDRESS: Range<usize> = 24..28;

/// The fields of a neighbour advertisement.
const ICMP_TYPE: Range<usize> = 0..1;
pub(super) const ADVERTISED_ADDRESS: Range<usize> = 8..24;
pub(super) const ADVERTISED_MAC: Range<usize> = 26..32;

/// The announcements of one address on one interface.
#[derive(Debug)]
pub(super) struct Announcer {
    socket: Socket,
    /// This host's announcement.
    message: Vec<u8>,
}

#[derive(Debug)]
enum Socket {
    Arp(FrameSocket),
    /// A raw socket, which has the methods of a datagram socket, and its destination.
    Icmpv6(UdpSocket, SocketAddrV6),
}

/// Another host's claim to the address, ordered from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Heard {
    Nothing,
    /// An ordinary ARP request from the address, as a former holder sends after a partition. It counts as a claim
    /// because the request's target learns the former holder's MAC address from it.
    Request,
    Announcement,
}

impl Announcer {
    pub(super) fn open(address: IpAddr, link: u32, MacAddress(mac): MacAddress) -> io::Result<Self> {
        match address {
            IpAddr::V4(address) => {
                let message = [&ARP_HEADER[..], &mac, &address.octets(), &[0; 6], &address.octets()].concat();
                Ok(Self {
                    socket: Socket::Arp(FrameSocket::open(link, ARP_ETHERTYPE)?),
                    message,
                })
            }
            IpAddr::V6(address) => {
                let flags = SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC;
                let socket = socket(AddressFamily::Inet6, SockType::Raw, flags, SockProtocol::IcmpV6)?;
                // Neighbours ignore an advertisement unless its hop limit is 255.
                setsockopt(&socket, sockopt::Ipv6MulticastHops, &255)?;
                // No router forwards packets for this group, so only neighbours are heard.
                let group = SocketAddrV6::new(ALL_NODES, 0, 0, link);
                bind(socket.as_raw_fd(), &SockaddrIn6::from(group))?;
                let socket = UdpSocket::from(socket);
                socket.set_multicast_loop_v6(false)?;
                let message = [&ADVERTISEMENT_HEADER[..], &address.octets(), &TARGET_MAC_OPTION, &mac].concat();
                Ok(Self {
                    socket: Socket::Icmpv6(socket, group),
                    message,
                })
            }
        }
    }

    pub(super) fn announce(&self) -> io::Result<()> {
        match &self.socket {
            Socket::Arp(socket) => socket.send(MacAddress([0xff; 6]), &self.message),
            Socket::Icmpv6(socket, group) => socket.send_to(&self.message, group).map(drop),
        }
    }

    /// Reads the queued packets, and returns the strongest claim to the address.
    pub(super) fn listen(&self) -> Heard {
        let mut heard = Heard::Nothing;
        for _ in 0..FLOATING_PACKETS_PER_TICK {
            let mut packet = [0; 32];
            let received = match &self.socket {
                Socket::Arp(socket) => socket.receive(&mut packet).map(drop),
                Socket::Icmpv6(socket, _) => socket.recv(&mut packet).map(drop),
            };
            if received.is_err() {
                break;
            }
            heard = heard.max(self.claim_in(&packet));
        }
        heard
    }

    /// Finds out what a packet claims by comparing its fields with those of this host's announcement.
    fn claim_in(&self, packet: &[u8]) -> Heard {
        let is_same = |field: Range<usize>| packet[field.clone()] == self.message[field];
        match self.socket {
            Socket::Arp(_) => {
                let is_from_other_holder = is_same(ARP_SENDER_ADDRESS) && !is_same(ARP_SENDER_MAC);
                if !is_from_other_holder {
                    Heard::Nothing
                } else if is_same(ARP_TARGET_ADDRESS) {
                    Heard::Announcement
                } else {
                    Heard::Request
                }
            }
            Socket::Icmpv6(..) => {
                let advertises_address = is_same(ICMP_TYPE) && is_same(ADVERTISED_ADDRESS);
                if advertises_address && !is_same(ADVERTISED_MAC) {
                    Heard::Announcement
                } else {
                    Heard::Nothing
                }
            }
        }
    }
}
