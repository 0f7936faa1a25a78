//! Builds a packet that the host injects as if it had arrived through the tunnel. The host firewall treats it like a
//! peer's packet, so the VXLAN interface's receive counter shows whether encrypted traffic is allowed in.

use std::net::Ipv6Addr;

use super::frame::{DEVICE_MAC, Header, PROTOCOL_UDP};

/// The destination of pause frames, which no bridge forwards (IEEE 802.1D, table 7-10).
const PAUSE_MAC: [u8; 6] = [0x01, 0x80, 0xc2, 0, 0, 0x01];

/// The EtherType that is reserved for local experiments (IEEE 802, 9.2.3).
const ETHERNET_TYPE: [u8; 2] = [0x88, 0xb5];

/// The minimum Ethernet payload. The interface's receive counter counts only these bytes of the probe.
const PADDING: [u8; 46] = [0; 46];

/// The first word of a VXLAN header, with only the flag that marks the VNI as valid.
const VXLAN_FLAGS: [u8; 4] = [0x08, 0, 0, 0];

/// The first word of an IPv6 header: version 6, without a traffic class or a flow label.
const IPV6_VERSION: [u8; 4] = [0x60, 0, 0, 0];

const HOP_LIMIT: u8 = 64;
const UDP_HEADER_BYTES: u16 = 8;
const NO_CHECKSUM: [u8; 2] = [0, 0];

/// Returns the probe: an empty Ethernet frame in VXLAN (RFC 7348, section 5) from an address adjacent to this host's.
pub(super) fn probe_frame(own_address: Ipv6Addr, port: u16, vni: u32) -> Vec<u8> {
    let vxlan = [
        &VXLAN_FLAGS[..],
        &(vni << 8).to_be_bytes(),
        &PAUSE_MAC,
        &DEVICE_MAC.0,
        &ETHERNET_TYPE,
        &PADDING,
    ]
    .concat();
    let port = port.to_be_bytes();
    let length = (UDP_HEADER_BYTES + vxlan.len() as u16).to_be_bytes();
    let udp = [port, port, length, NO_CHECKSUM].concat();
    let source_address = (own_address.to_bits() ^ 1).to_be_bytes();
    let ip = [
        &IPV6_VERSION[..],
        &length,
        &[PROTOCOL_UDP, HOP_LIMIT],
        &source_address,
        &own_address.octets(),
    ]
    .concat();
    [&Header::default().bytes()[..], &ip, &udp, &vxlan].concat()
}
