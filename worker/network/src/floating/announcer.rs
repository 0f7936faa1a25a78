//! Sends and hears gratuitous ARP requests (RFC 5227) and unsolicited neighbour advertisements (RFC 4861).

use std::io;
use std::net::{IpAddr, Ipv6Addr, SocketAddrV6, UdpSocket};
use std::os::fd::AsRawFd;

use nix::sys::socket::{
    AddressFamily, SockFlag, SockProtocol, SockType, SockaddrIn6, bind, setsockopt, socket, sockopt,
};

use crate::MacAddress;
use crate::limits::FLOATING_PACKETS_PER_TICK;
use crate::netlink::FrameSocket;

const ARP_ETHERTYPE: u16 = 0x0806;
/// Ethernet, IPv4, the lengths of their addresses, and the operation "request".
const ARP_HEADER: [u8; 8] = [0, 1, 8, 0, 6, 4, 0, 1];
/// The type, the code, room for the checksum, and the flag "override".
const ADVERTISEMENT_HEADER: [u8; 8] = [136, 0, 0, 0, 0x20, 0, 0, 0];
/// The type and length of the option "target link-layer address".
const TARGET_MAC_OPTION: [u8; 2] = [2, 1];
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);

/// The announcements of one address on one interface.
#[derive(Debug)]
pub(super) struct Announcer {
    socket: Socket,
    message: Vec<u8>,
}

#[derive(Debug)]
enum Socket {
    Arp(FrameSocket),
    /// A raw socket, which has the methods of a datagram socket, and its destination.
    Icmpv6(UdpSocket, SocketAddrV6),
}

/// Another host's claim to the address.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Heard {
    Nothing,
    /// An ordinary ARP request from the address, as a former holder sends after a partition. It misleads its target too.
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
            let same = |bytes: std::ops::Range<usize>| packet[bytes.clone()] == self.message[bytes];
            heard = heard.max(match self.socket {
                // The sender's address and MAC address, then the target's address.
                Socket::Arp(_) if !same(14..18) || same(8..14) => Heard::Nothing,
                Socket::Arp(_) if same(24..28) => Heard::Announcement,
                Socket::Arp(_) => Heard::Request,
                // The type, the target, and its MAC address.
                Socket::Icmpv6(..) if same(0..1) && same(8..24) && !same(26..32) => Heard::Announcement,
                Socket::Icmpv6(..) => Heard::Nothing,
            });
        }
        heard
    }
}
