//! A packet that this host hands to itself as if it came out of the tunnel. The host's filters judge it as they do
//! those of peers, so whether a network's VXLAN device counts it says whether they let encrypted networks in.

use std::net::Ipv6Addr;

use super::frame::{DEVICE_MAC, Header, PROTOCOL_UDP};

/// Of pause frames, which no bridge passes on (IEEE 802.1D, table 7-10).
const NOBODY: [u8; 6] = [0x01, 0x80, 0xc2, 0, 0, 0x01];

/// For local experiments (IEEE 802, 9.2.3).
const ETHERNET_TYPE: [u8; 2] = [0x88, 0xb5];

/// The least that a frame holds, and all that the device counts of it.
const PADDING: [u8; 46] = [0; 46];

/// The frame for the device: an empty frame of Ethernet in VXLAN (RFC 7348, section 5), from a neighbouring address.
pub(super) fn knock(own: Ipv6Addr, port: u16, vni: u32) -> Vec<u8> {
    let vxlan =
        [&[0x08, 0, 0, 0][..], &(vni << 8).to_be_bytes(), &NOBODY, &DEVICE_MAC.0, &ETHERNET_TYPE, &PADDING].concat();
    let (port, length) = (port.to_be_bytes(), (8 + vxlan.len() as u16).to_be_bytes());
    let udp = [port, port, length, [0, 0]].concat();
    let from = (own.to_bits() ^ 1).to_be_bytes();
    let ip = [&[0x60, 0, 0, 0][..], &length, &[PROTOCOL_UDP, 64], &from, &own.octets()].concat();
    [&Header::default().bytes()[..], &ip, &udp, &vxlan].concat()
}
