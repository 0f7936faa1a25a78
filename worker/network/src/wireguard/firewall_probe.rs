//! Builds a packet that the host injects as if it had arrived through the tunnel. The host firewall treats it like a
//! peer's packet, so the VXLAN interface's receive counter shows whether encrypted traffic is allowed in.

use std::net::Ipv6Addr;

use super::frame::{DEVICE_MAC, Header, PROTOCOL_UDP};

/// The destination of pause frames, which no bridge forwards (IEEE 802.1D, table 7-10).
const PAUSE_MAC: [u8; 6] = [0x01, 0x80, 0xc2, 0, 0, 0x01];

/// For local experiments (IEEE 802, 9.2.3).
const ETHERNET_TYPE: [u8; 2] = [0x88, 0xb5];

/// The minimum Ethernet payload, which is all that the interface counts.
const PADDING: [u8; 46] = [0; 46];

/// Returns the probe: an empty Ethernet frame in VXLAN (RFC 7348, section 5) from an address adjacent to this host's.
pub(super) fn probe_frame(own: Ipv6Addr, port: u16, vni: u32) -> Vec<u8> {
    let vxlan = [
        &[0x08, 0, 0, 0][..],
        &(vni << 8).to_be_bytes(),
        &PAUSE_MAC,
        &DEVICE_MAC.0,
        &ETHERNET_TYPE,
        &PADDING,
    ]
    .concat();
    let port = port.to_be_bytes();
    let length = (8 + vxlan.len() as u16).to_be_bytes();
    let udp = [port, port, length, [0, 0]].concat();
    let from = (own.to_bits() ^ 1).to_be_bytes();
    let ip = [&[0x60, 0, 0, 0][..], &length, &[PROTOCOL_UDP, 64], &from, &own.octets()].concat();
    [&Header::default().bytes()[..], &ip, &udp, &vxlan].concat()
}
