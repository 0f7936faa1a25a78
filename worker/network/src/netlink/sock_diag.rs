//! Inspects a container's sockets with `sock_diag`: lists listening ports and connections, and closes sockets whose
//! peer address is gone.
//!
//! A socket that was translated at connect time keeps its task's address forever. Without this, a client that only
//! sends would send into the void, and one that waits would hang. UDP sockets are reconnected (see `reconnect`). Other
//! sockets are destroyed, so the client gets ECONNABORTED and connects again. `actor` decides which addresses are gone.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

use netlink_packet_core::{DecodeError, NetlinkDeserializable, NetlinkHeader, NetlinkSerializable};
use netlink_sys::protocols::NETLINK_SOCK_DIAG;
use nix::libc::{self, ENOENT};

use super::channel::{Channel, NetlinkRequest};
use super::reconnect::reconnect;

/// Reconnects or destroys the sockets in a namespace that are connected to these addresses. Returns the number
/// destroyed.
pub(super) fn close_sockets(namespace: &Path, gone: &BTreeSet<IpAddr>) -> io::Result<usize> {
    let mut channel = Channel::open_inside(namespace, NETLINK_SOCK_DIAG)?;
    let mut closed = 0;
    for protocol in [libc::IPPROTO_TCP, libc::IPPROTO_UDP] {
        for family in [libc::AF_INET, libc::AF_INET6] {
            let family = family as u8;
            let protocol = protocol as u8;
            let found = channel.dump(SocketMessage::list_request(family, protocol, CONNECTED))?;
            let stale: Vec<&SocketMessage> = found.iter().filter(|socket| socket.is_connected_to(gone)).collect();
            let is_udp = i32::from(protocol) == libc::IPPROTO_UDP;
            let reconnected = if is_udp {
                reconnect_sockets(namespace, &stale, gone)?
            } else {
                BTreeSet::new()
            };
            let requests: Vec<NetlinkRequest<SocketMessage>> = stale
                .into_iter()
                .filter(|socket| !socket.inode().is_some_and(|inode| reconnected.contains(&inode)))
                .filter_map(|socket| socket.destroy_request(protocol))
                .map(|message| NetlinkRequest {
                    message,
                    flags: 0,
                    // The program may have closed the socket meanwhile.
                    tolerated: &[ENOENT],
                })
                .collect();
            closed += requests.len();
            channel.perform(requests).map_err(|rejection| rejection.error)?;
        }
    }
    Ok(closed)
}

/// Reconnects the UDP sockets that are connected to these virtual IPs untranslated, because there were no backends at
/// the time.
pub(super) fn reconnect_waiting(namespace: &Path, vips: &BTreeSet<IpAddr>) -> io::Result<()> {
    let mut channel = Channel::open_inside(namespace, NETLINK_SOCK_DIAG)?;
    for family in [libc::AF_INET, libc::AF_INET6] {
        let found = channel.dump(SocketMessage::list_request(
            family as u8,
            libc::IPPROTO_UDP as u8,
            CONNECTED,
        ))?;
        let waiting: Vec<&SocketMessage> = found.iter().filter(|socket| socket.is_connected_to(vips)).collect();
        reconnect_sockets(namespace, &waiting, &BTreeSet::new())?;
    }
    Ok(())
}

/// Reconnects UDP sockets, and returns the inodes of those that no longer point to an address in `gone`.
fn reconnect_sockets(
    namespace: &Path,
    sockets: &[&SocketMessage],
    gone: &BTreeSet<IpAddr>,
) -> io::Result<BTreeSet<u32>> {
    let inodes: BTreeSet<u32> = sockets.iter().filter_map(|socket| socket.inode()).collect();
    if inodes.is_empty() {
        Ok(inodes)
    } else {
        reconnect(namespace, &inodes, gone)
    }
}

/// Queries a namespace's listening TCP sockets, excluding those on loopback.
#[derive(Debug)]
pub(crate) struct Listeners(Channel);

/// The listening ports for IPv4 and for IPv6.
pub(crate) type ListeningPorts = [BTreeSet<u16>; 2];

impl Listeners {
    /// Opens a `sock_diag` socket in the namespace mounted at `namespace`.
    pub(crate) fn open(namespace: &Path) -> io::Result<Self> {
        Channel::open_inside(namespace, NETLINK_SOCK_DIAG).map(Self)
    }

    /// Returns the ports that currently have a listener.
    pub(crate) fn ports(&mut self) -> io::Result<ListeningPorts> {
        let mut ports = ListeningPorts::default();
        for family in [libc::AF_INET, libc::AF_INET6] {
            let found = self.0.dump(SocketMessage::list_request(
                family as u8,
                libc::IPPROTO_TCP as u8,
                LISTENING,
            ))?;
            for socket in &found {
                let Some((address, port)) = socket.local().filter(|(address, _)| !address.is_loopback()) else {
                    continue;
                };
                let dual_stack = address == IpAddr::V6(Ipv6Addr::UNSPECIFIED) && !socket.is_v6_only();
                let [ipv4_ports, ipv6_ports] = &mut ports;
                if address.is_ipv4() || dual_stack {
                    ipv4_ports.insert(port);
                }
                if address.is_ipv6() {
                    ipv6_ports.insert(port);
                }
            }
        }
        Ok(ports)
    }
}

/// The sockets of a namespace.
#[derive(Debug, Default)]
pub(crate) struct Sockets {
    /// The TCP ports that have a listener, on any address.
    pub(crate) listening: BTreeSet<u16>,
    /// The addresses of those listeners.
    pub(crate) listening_addresses: BTreeSet<IpAddr>,
    pub(crate) tcp: Vec<TcpConnection>,
    /// The peers of the connected UDP sockets, by inode.
    pub(crate) udp: BTreeMap<u32, SocketAddr>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct TcpConnection {
    pub(crate) local_port: u16,
    pub(crate) peer: SocketAddr,
    /// A process has it. A connection has no owner before it is accepted, or after it is closed.
    pub(crate) has_owner: bool,
    /// It has repeated its SYN, and has no reply.
    pub(crate) is_connecting: bool,
    /// The kernel counts these three times in jiffies, and from the handshake if the event has not occurred.
    pub(crate) since_data_sent: Duration,
    pub(crate) since_data_received: Duration,
    pub(crate) since_ack_received: Duration,
    pub(crate) has_sent_data: bool,
    /// The number of segments with data that it has received.
    pub(crate) segments_received: u32,
}

impl Sockets {
    /// Lists the sockets of the namespace mounted at `namespace`.
    pub(crate) fn read(namespace: &Path) -> io::Result<Self> {
        let mut channel = Channel::open_inside(namespace, NETLINK_SOCK_DIAG)?;
        let mut sockets = Self::default();
        for family in [libc::AF_INET as u8, libc::AF_INET6 as u8] {
            let request = SocketMessage::list_request(family, libc::IPPROTO_TCP as u8, LISTENING | CONNECTED);
            for socket in channel.dump(request.with_tcp_info())? {
                if socket.state() == Some(LISTEN) {
                    let Some((address, port)) = socket.local() else {
                        continue;
                    };
                    sockets.listening.insert(port);
                    sockets.listening_addresses.insert(address.to_canonical());
                } else {
                    sockets.tcp.extend(socket.tcp_connection());
                }
            }
            for socket in channel.dump(SocketMessage::list_request(family, libc::IPPROTO_UDP as u8, CONNECTED))? {
                sockets.udp.extend(socket.inode().zip(socket.peer_with_port()));
            }
        }
        Ok(sockets)
    }
}

/// A raw `sock_diag` message (`linux/inet_diag.h`).
#[derive(Debug)]
struct SocketMessage {
    kind: u16,
    bytes: Vec<u8>,
}

/// The position of the mask of the attributes that a request asks for.
const EXTENSIONS: usize = 2;
/// The positions of the TCP state and of the number of retransmissions in a reply.
const STATE: usize = 1;
const RETRANSMISSIONS: usize = 3;
/// The position of the socket ID in a reply: ports, addresses, interface and cookie.
const IDENTITY: std::ops::Range<usize> = 4..52;
/// The positions of the local port and the local address.
const LOCAL_PORT: std::ops::Range<usize> = 4..6;
const LOCAL_ADDRESS: std::ops::Range<usize> = 8..24;
/// The positions of the peer's port and address.
const PEER_PORT: std::ops::Range<usize> = 6..8;
const PEER: std::ops::Range<usize> = 24..40;
/// The position of the inode.
const INODE: std::ops::Range<usize> = 68..72;
/// The size of a reply before its attributes.
const REPLY_HEADER_BYTES: usize = 72;
/// INET_DIAG_INFO, which holds a `struct tcp_info`, and the positions of its fields.
const ATTRIBUTE_INFO: u16 = 2;
const LAST_DATA_SENT: usize = 44;
const LAST_DATA_RECEIVED: usize = 52;
const LAST_ACK_RECEIVED: usize = 56;
const DATA_SEGMENTS_IN: usize = 152;
const DATA_SEGMENTS_OUT: usize = 156;
/// INET_DIAG_SKV6ONLY.
const ATTRIBUTE_V6ONLY: u16 = 11;
const SOCK_DIAG_BY_FAMILY: u16 = 20;
const SOCK_DESTROY: u16 = 21;
/// The mask of all states of a socket with a peer: not LISTEN (10), CLOSE (7), TIME_WAIT (6) or the unused bit 0.
const CONNECTED: u32 = 0xfff & !(1 << 10 | 1 << 7 | 1 << 6 | 1);
const LISTENING: u32 = 1 << LISTEN;
/// TCP states.
const SYN_SENT: u8 = 2;
const LISTEN: u8 = 10;

impl SocketMessage {
    /// Builds a request for all sockets in these states.
    fn list_request(family: u8, protocol: u8, states: u32) -> Self {
        let mut bytes = vec![family, protocol, 0, 0];
        bytes.extend(states.to_ne_bytes());
        bytes.extend([0; IDENTITY.end - IDENTITY.start]);
        Self {
            kind: SOCK_DIAG_BY_FAMILY,
            bytes,
        }
    }

    fn with_tcp_info(mut self) -> Self {
        self.bytes[EXTENSIONS] = 1 << (ATTRIBUTE_INFO - 1);
        self
    }

    /// Builds a request to destroy the socket that this reply describes.
    fn destroy_request(&self, protocol: u8) -> Option<Self> {
        let mut bytes = vec![*self.bytes.first()?, protocol, 0, 0];
        let all_states = u32::MAX;
        bytes.extend(all_states.to_ne_bytes());
        bytes.extend(self.bytes.get(IDENTITY)?);
        Some(Self {
            kind: SOCK_DESTROY,
            bytes,
        })
    }

    fn peer(&self) -> Option<IpAddr> {
        self.address(PEER)
    }

    fn peer_with_port(&self) -> Option<SocketAddr> {
        let port = <[u8; 2]>::try_from(self.bytes.get(PEER_PORT)?).ok()?;
        Some(SocketAddr::new(self.peer()?, u16::from_be_bytes(port)))
    }

    fn state(&self) -> Option<u8> {
        self.bytes.get(STATE).copied()
    }

    fn tcp_connection(&self) -> Option<TcpConnection> {
        let info = self.attribute(ATTRIBUTE_INFO)?;
        let number = |at: usize| info.get(at..at + 4)?.try_into().ok().map(u32::from_ne_bytes);
        let time = |at: usize| number(at).map(|millis| Duration::from_millis(millis.into()));
        let (_, local_port) = self.local()?;
        Some(TcpConnection {
            local_port,
            peer: self.peer_with_port()?,
            has_owner: self.inode()? != 0,
            is_connecting: self.state()? == SYN_SENT && *self.bytes.get(RETRANSMISSIONS)? > 0,
            since_data_sent: time(LAST_DATA_SENT)?,
            since_data_received: time(LAST_DATA_RECEIVED)?,
            since_ack_received: time(LAST_ACK_RECEIVED)?,
            has_sent_data: number(DATA_SEGMENTS_OUT)? > 0,
            segments_received: number(DATA_SEGMENTS_IN)?,
        })
    }

    fn is_connected_to(&self, addresses: &BTreeSet<IpAddr>) -> bool {
        self.peer().is_some_and(|peer| addresses.contains(&peer))
    }

    fn inode(&self) -> Option<u32> {
        self.bytes.get(INODE)?.try_into().ok().map(u32::from_ne_bytes)
    }

    fn local(&self) -> Option<(IpAddr, u16)> {
        let port = <[u8; 2]>::try_from(self.bytes.get(LOCAL_PORT)?).ok()?;
        Some((self.address(LOCAL_ADDRESS)?, u16::from_be_bytes(port)))
    }

    /// Returns whether the socket has `IPV6_V6ONLY` set.
    fn is_v6_only(&self) -> bool {
        let value = self.attribute(ATTRIBUTE_V6ONLY).and_then(<[u8]>::first);
        value.is_some_and(|value| *value != 0)
    }

    fn attribute(&self, wanted: u16) -> Option<&[u8]> {
        let mut rest = self.bytes.get(REPLY_HEADER_BYTES..).unwrap_or_default();
        // Each attribute starts with its length and its type, and is padded to four bytes.
        while let [length_0, length_1, kind_0, kind_1, ..] = rest {
            let length = usize::from(u16::from_ne_bytes([*length_0, *length_1]));
            let kind = u16::from_ne_bytes([*kind_0, *kind_1]);
            if kind == wanted {
                return rest.get(4..length);
            }
            rest = rest.get(length.next_multiple_of(4).max(4)..).unwrap_or_default();
        }
        None
    }

    /// Parses an address field. The reply's first byte is the family, and an IPv4 address takes the first 4 of the 16
    /// bytes.
    fn address(&self, range: std::ops::Range<usize>) -> Option<IpAddr> {
        let address = <[u8; 16]>::try_from(self.bytes.get(range)?).ok()?;
        match i32::from(*self.bytes.first()?) {
            libc::AF_INET => Some(Ipv4Addr::new(address[0], address[1], address[2], address[3]).into()),
            _ => Some(Ipv6Addr::from(address).to_canonical()),
        }
    }
}

impl NetlinkSerializable for SocketMessage {
    fn message_type(&self) -> u16 {
        self.kind
    }

    fn buffer_len(&self) -> usize {
        self.bytes.len()
    }

    fn serialize(&self, buffer: &mut [u8]) {
        buffer.copy_from_slice(&self.bytes);
    }
}

impl NetlinkDeserializable for SocketMessage {
    type Error = DecodeError;

    fn deserialize(header: &NetlinkHeader, payload: &[u8]) -> Result<Self, DecodeError> {
        Ok(Self {
            kind: header.message_type,
            bytes: payload.to_vec(),
        })
    }
}
