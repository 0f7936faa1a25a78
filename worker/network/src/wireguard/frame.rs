//! The frames that cross the TAP device: the header before each packet, and the offsets within a packet.
//!
//! Owns the encoding of `virtio_net_hdr_v1_hash_tunnel` and the Internet checksum. `segment` and `coalesce` do the
//! splitting and merging. Invariant: nothing here accesses memory outside the given slice.

use crate::MacAddress;

/// The number of bytes before each packet: the virtio-net header and an Ethernet header. Without the latter, the kernel
/// (6.17 and later, as far as is known) accepts no GSO packet inside a UDP tunnel.
pub(super) const HEADER: usize = OFFLOADS + ETHERNET;

/// The sizes of the virtio-net header and the Ethernet header.
const OFFLOADS: usize = 24;
const ETHERNET: usize = 14;

/// The MAC address of every tunnel device. It need not be unique, because each device is alone on its link.
pub(crate) const DEVICE_MAC: MacAddress = MacAddress([0x02, 0x53, 0x68, 0x6f, 0x61, 0x6c]);

/// The size of an IPv6 header.
pub(super) const IPV6: usize = 40;

/// The largest packet that the kernel sends or accepts, excluding [`HEADER`].
pub(super) const PACKET_MAX: usize = 65_535 + IPV6;

/// The checksum at `checksum_start + checksum_offset` covers only the pseudo-header and must be completed.
pub(super) const NEEDS_CHECKSUM: u8 = 1;
pub(super) const GSO_NONE: u8 = 0;
pub(super) const GSO_TCP4: u8 = 1;
pub(super) const GSO_TCP6: u8 = 4;
pub(super) const GSO_UDP: u8 = 5;
/// The packet to be segmented is inside a UDP tunnel over IPv6.
pub(super) const GSO_TUNNEL_IPV6: u8 = 0x40;

const PROTOCOL_TCP: u8 = 6;
pub(super) const PROTOCOL_UDP: u8 = 17;

/// The virtio-net header of a packet. Offsets are relative to the packet's first byte.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) flags: u8,
    pub(super) gso_type: u8,
    /// The total header length of a GSO packet, in bytes.
    pub(super) headers: u16,
    /// The payload size of each segment, in bytes.
    pub(super) gso_size: u16,
    pub(super) checksum_start: u16,
    pub(super) checksum_offset: u16,
    /// The offset of the tunnel's UDP header.
    pub(super) outer_transport: u16,
    /// The offset of the IP header of the container's packet.
    pub(super) inner_network: u16,
}

impl Header {
    /// Parses the header. Returns `None` if the frame is too short.
    pub(super) fn read(frame: &[u8]) -> Option<Self> {
        let frame: &[u8; HEADER] = frame.first_chunk()?;
        let word = |at: usize| u16::from_ne_bytes([frame[at], frame[at + 1]]);
        // The kernel's offsets include the Ethernet header, and those in `Header` do not.
        let offset = |at: usize| word(at).saturating_sub(ETHERNET as u16);
        Some(Self {
            flags: frame[0],
            gso_type: frame[1],
            headers: offset(2),
            gso_size: word(4),
            checksum_start: offset(6),
            checksum_offset: word(8),
            outer_transport: offset(20),
            inner_network: offset(22),
        })
    }

    /// Encodes the virtio-net and Ethernet headers that precede the packet.
    pub(super) fn bytes(&self) -> [u8; HEADER] {
        let mut bytes = [0; HEADER];
        bytes[0] = self.flags;
        bytes[1] = self.gso_type;
        if self.flags & NEEDS_CHECKSUM != 0 {
            let offset = |at: u16| at + ETHERNET as u16;
            // Each field with its position in the header, in bytes.
            let words = [
                (2, offset(self.headers)),
                (4, self.gso_size),
                (6, offset(self.checksum_start)),
                (8, self.checksum_offset),
                (20, offset(self.outer_transport)),
                (22, offset(self.inner_network)),
            ];
            for (at, word) in words {
                bytes[at..at + 2].copy_from_slice(&word.to_ne_bytes());
            }
        }
        // The Ethernet header: destination, source and EtherType.
        bytes[OFFLOADS..OFFLOADS + 6].copy_from_slice(&DEVICE_MAC.0);
        bytes[OFFLOADS + 6..OFFLOADS + 12].copy_from_slice(&DEVICE_MAC.0);
        bytes[OFFLOADS + 12..].copy_from_slice(&IPV6_TYPE);
        bytes
    }
}

const IPV6_TYPE: [u8; 2] = [0x86, 0xdd];

/// An Internet checksum: a sum of 16-bit words in native byte order that is folded only at the end.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Checksum(u64);

impl Checksum {
    /// Adds bytes, which must start at an even offset of the checksummed data.
    #[must_use]
    pub(crate) fn add(self, bytes: &[u8]) -> Self {
        let (words, remainder) = bytes.as_chunks();
        let mut sum = self.0;
        for word in words {
            sum += u64::from(u32::from_ne_bytes(*word));
        }
        let mut rest = [0; 4];
        rest[..remainder.len()].copy_from_slice(remainder);
        Self(sum + u64::from(u32::from_ne_bytes(rest)))
    }

    /// Returns the folded sum, as stored for a pseudo-header-only checksum.
    pub(crate) fn folded(self) -> [u8; 2] {
        let mut sum = self.0;
        while sum > 0xffff {
            sum = (sum & 0xffff) + (sum >> 16);
        }
        (sum as u16).to_ne_bytes()
    }

    /// Returns the complement of the folded sum, as stored in a packet.
    pub(crate) fn complement(self) -> [u8; 2] {
        (!u16::from_ne_bytes(self.folded())).to_ne_bytes()
    }

    /// Returns whether the data, including its checksum field, is intact.
    pub(crate) fn is_valid(self) -> bool {
        self.folded() == [0xff, 0xff]
    }
}

/// Returns the pseudo-header checksum of addresses, protocol and length. `network` starts at the IP header.
pub(super) fn pseudo_header(network: &[u8], length: usize) -> Option<Checksum> {
    let ip_version = network.first()? >> 4;
    let (addresses, protocol) = match ip_version {
        4 => (network.get(12..20)?, *network.get(9)?),
        6 => (network.get(8..40)?, *network.get(6)?),
        _ => return None,
    };
    let length = u32::try_from(length).ok()?;
    Some(
        Checksum::default()
            .add(addresses)
            .add(&length.to_be_bytes())
            .add(&[0, protocol]),
    )
}

/// Sets the length in an IP header and, for IPv4, recomputes the header checksum.
fn set_network_length(network: &mut [u8], length: usize) {
    let ip_version = network[0] >> 4;
    match ip_version {
        4 => {
            // The total length is in bytes 2..4, and the checksum in bytes 10..12.
            network[2..4].copy_from_slice(&(length as u16).to_be_bytes());
            network[10..12].fill(0);
            let end = usize::from(network[0] & 0xf) * 4;
            let sum = Checksum::default().add(&network[..end]).complement();
            network[10..12].copy_from_slice(&sum);
        }
        // IPv6's payload length excludes the header.
        _ => network[4..6].copy_from_slice(&((length - IPV6) as u16).to_be_bytes()),
    }
}

/// The header offsets in a tunnelled TCP or UDP packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Layout {
    /// The tunnel's UDP header.
    pub(super) outer_transport: usize,
    /// The IP header of the container's packet.
    pub(super) network: usize,
    /// The TCP or UDP header of the container's packet.
    pub(super) transport: usize,
    /// The container's data.
    pub(super) payload: usize,
    pub(super) is_tcp: bool,
}

impl Layout {
    /// Parses a VXLAN packet over IPv6 that carries TCP or UDP without fragmentation or IP options.
    pub(super) fn from_vxlan(packet: &[u8], vxlan_port: u16) -> Option<Self> {
        // The inner Ethernet frame follows the IPv6 header, and the UDP and VXLAN headers of 8 bytes each.
        const FRAME: usize = IPV6 + 8 + 8;
        const NETWORK: usize = FRAME + ETHERNET;
        const IPV4_TYPE: [u8; 2] = [0x08, 0x00];
        // The first byte of an IPv4 header of 20 bytes.
        const IPV4_WITHOUT_OPTIONS: u8 = 0x45;
        // The packet must at least extend past an inner IPv4 header.
        if packet.len() <= NETWORK + 20 {
            return None;
        }
        let is_udp_over_ipv6 = packet[0] >> 4 == 6 && packet[6] == PROTOCOL_UDP;
        let is_vxlan = is_udp_over_ipv6 && packet[IPV6 + 2..IPV6 + 4] == vxlan_port.to_be_bytes();
        if !is_vxlan {
            return None;
        }
        let ether_type = [packet[FRAME + 12], packet[FRAME + 13]];
        // In IPv4, a fragment has the "more fragments" flag or a fragment offset.
        let is_ipv4_fragment = || packet[NETWORK + 6] & 0x3f != 0 || packet[NETWORK + 7] != 0;
        let (protocol, transport) = match (ether_type, packet[NETWORK]) {
            (IPV4_TYPE, IPV4_WITHOUT_OPTIONS) if !is_ipv4_fragment() => (packet[NETWORK + 9], NETWORK + 20),
            (IPV6_TYPE, first) if first >> 4 == 6 && packet.len() > NETWORK + IPV6 => {
                (packet[NETWORK + 6], NETWORK + IPV6)
            }
            _ => return None,
        };
        Self::with_transport(packet, IPV6, NETWORK, transport, protocol)
    }

    /// Takes the layout of a GSO packet from its virtio-net header.
    pub(super) fn from_header(packet: &[u8], header: &Header) -> Option<Self> {
        let outer = usize::from(header.outer_transport);
        let network = usize::from(header.inner_network);
        let transport = usize::from(header.checksum_start);
        // The container wrote the inner IP header, so its version and length may contradict the offsets.
        let network_bytes = match packet.get(network)? {
            // IPv4 has the header length, in words of 4 bytes, below the version.
            first @ 0x45..=0x4f => usize::from(first & 0xf) * 4,
            0x60..=0x6f => IPV6,
            _ => return None,
        };
        let in_order = outer >= IPV6 && outer + 8 <= network && network + network_bytes <= transport;
        let protocol = match header.gso_type & !GSO_TUNNEL_IPV6 {
            GSO_TCP4 | GSO_TCP6 => PROTOCOL_TCP,
            GSO_UDP => PROTOCOL_UDP,
            _ => return None,
        };
        if in_order {
            Self::with_transport(packet, outer, network, transport, protocol)
        } else {
            None
        }
    }

    /// Completes a layout with the offset of the payload. Returns `None` unless the packet has a whole TCP or UDP
    /// header at `transport`.
    fn with_transport(
        packet: &[u8],
        outer_transport: usize,
        network: usize,
        transport: usize,
        protocol: u8,
    ) -> Option<Self> {
        let header_bytes = match protocol {
            // TCP's data offset counts words of 4 bytes.
            PROTOCOL_TCP => usize::from(packet.get(transport + 12)? >> 4) * 4,
            PROTOCOL_UDP => 8,
            _ => return None,
        };
        let payload = transport + header_bytes;
        let is_tcp = protocol == PROTOCOL_TCP;
        let header_bytes_min = if is_tcp { 20 } else { 8 };
        if header_bytes < header_bytes_min || payload > packet.len() {
            return None;
        }
        Some(Self {
            outer_transport,
            network,
            transport,
            payload,
            is_tcp,
        })
    }

    /// Sets every length in the headers to that of `packet`.
    pub(super) fn set_lengths(&self, packet: &mut [u8]) {
        let length = packet.len();
        set_network_length(packet, length);
        let outer = (length - self.outer_transport) as u16;
        packet[self.outer_transport + 4..self.outer_transport + 6].copy_from_slice(&outer.to_be_bytes());
        set_network_length(&mut packet[self.network..], length - self.network);
        if !self.is_tcp {
            let inner = (length - self.transport) as u16;
            packet[self.transport + 4..self.transport + 6].copy_from_slice(&inner.to_be_bytes());
        }
    }

    /// Returns the offset of the inner transport checksum.
    pub(super) fn checksum(&self) -> usize {
        self.transport + self.checksum_offset()
    }

    /// Returns the offset of the checksum within the TCP or UDP header.
    pub(super) fn checksum_offset(&self) -> usize {
        if self.is_tcp { 16 } else { 6 }
    }
}
