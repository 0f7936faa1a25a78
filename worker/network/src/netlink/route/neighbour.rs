//! Builds requests for addresses, neighbour entries, bridge and VXLAN FDB entries, and the return route to ::1.

use std::io;
use std::net::{IpAddr, Ipv6Addr};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressHeaderFlags, AddressMessage};
use netlink_packet_route::neighbour::{
    NeighbourAddress, NeighbourAttribute, NeighbourFlags, NeighbourMessage, NeighbourState,
};
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteProtocol, RouteType};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::libc::{EEXIST, ENOENT};

use super::{NetlinkRequest, Rejection, RouteChannel, family, request};
use crate::MacAddress;
use crate::plan::Step;

impl RouteChannel {
    pub(super) fn neighbour_requests(
        &mut self,
        step: &Step,
    ) -> Result<Vec<NetlinkRequest<RouteNetlinkMessage>>, Rejection> {
        Ok(match step {
            Step::Address { link, address } => {
                let mut message = AddressMessage::default();
                message.header.family = family(address.address);
                message.header.prefix_len = address.prefix;
                message.header.index = self.index(link)?;
                if address.address.is_ipv6() {
                    // IPAM guarantees that the address is unique, so skip duplicate address detection.
                    message.header.flags |= AddressHeaderFlags::Nodad;
                }
                message.attributes.push(AddressAttribute::Local(address.address));
                message.attributes.push(AddressAttribute::Address(address.address));
                vec![request(
                    RouteNetlinkMessage::NewAddress(message),
                    NLM_F_CREATE | NLM_F_EXCL,
                    &[EEXIST],
                )]
            }
            Step::LoopbackRoute { link } => vec![loopback_route(self.index(link)?)],
            Step::Forward { link, mac } => vec![added(forward(self.index(link)?, *mac))],
            Step::ForwardRemoved { link, mac } => vec![removed(forward(self.index(link)?, *mac))],
            Step::Tunnel { link, mac, host } => vec![added(tunnel(self.index(link)?, *mac, *host))],
            Step::TunnelRemoved { link, mac, host } => vec![removed(tunnel(self.index(link)?, *mac, *host))],
            Step::Neighbour { link, address, mac } => {
                let mut message = neighbour(self.index(link)?, *address);
                message
                    .attributes
                    .push(NeighbourAttribute::LinkLayerAddress(mac.0.to_vec()));
                vec![added(message)]
            }
            Step::NeighbourRemoved { link, address } => vec![removed(neighbour(self.index(link)?, *address))],
            _ => return Err(io::Error::from(io::ErrorKind::InvalidInput).into()),
        })
    }
}

/// Builds one interface's route to ::1. Each interface needs its own metric, or the routes would replace each other.
fn loopback_route(index: u32) -> NetlinkRequest<RouteNetlinkMessage> {
    let mut message = RouteMessage::default();
    message.header.address_family = AddressFamily::Inet6;
    message.header.destination_prefix_length = 128;
    message.header.table = LOCAL_TABLE;
    message.header.protocol = RouteProtocol::Static;
    message.header.kind = RouteType::Local;
    message.attributes.extend([
        RouteAttribute::Destination(Ipv6Addr::LOCALHOST.into()),
        RouteAttribute::Oif(index),
        RouteAttribute::Priority(LOOPBACK_METRIC.saturating_add(index)),
    ]);
    request(
        RouteNetlinkMessage::NewRoute(message),
        NLM_F_CREATE | NLM_F_EXCL,
        &[EEXIST],
    )
}

/// The ID of the kernel's `local` routing table.
const LOCAL_TABLE: u8 = 255;
/// A higher metric than that of the loopback interface's own route.
const LOOPBACK_METRIC: u32 = 4096;

/// Builds an FDB entry for an interface or its bridge.
fn entry(index: u32, mac: MacAddress) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = AddressFamily::Bridge;
    message.header.ifindex = index;
    message
        .attributes
        .push(NeighbourAttribute::LinkLayerAddress(mac.0.to_vec()));
    message
}

/// Builds the bridge FDB entry that sends frames for `mac` through the port `index`.
fn forward(index: u32, mac: MacAddress) -> NeighbourMessage {
    let mut message = entry(index, mac);
    // For a bridge, NUD_NOARP means a static entry, whereas NUD_PERMANENT means one of its own addresses.
    message.header.state = NeighbourState::Noarp;
    message.header.flags = NeighbourFlags::Controller;
    message
}

/// Builds the FDB entry with which the VXLAN interface `index` sends frames for `mac` to `host`.
fn tunnel(index: u32, mac: MacAddress, host: IpAddr) -> NeighbourMessage {
    let mut message = entry(index, mac);
    message.header.state = NeighbourState::Permanent;
    message.header.flags = NeighbourFlags::Own;
    message
        .attributes
        .push(NeighbourAttribute::Destination(destination(host)));
    message
}

pub(super) fn neighbour(index: u32, address: IpAddr) -> NeighbourMessage {
    let mut message = NeighbourMessage::default();
    message.header.family = family(address);
    message.header.ifindex = index;
    message.header.state = NeighbourState::Permanent;
    message
        .attributes
        .push(NeighbourAttribute::Destination(destination(address)));
    message
}

pub(super) fn destination(address: IpAddr) -> NeighbourAddress {
    match address {
        IpAddr::V4(address) => NeighbourAddress::Inet(address),
        IpAddr::V6(address) => NeighbourAddress::Inet6(address),
    }
}

pub(super) fn added(message: NeighbourMessage) -> NetlinkRequest<RouteNetlinkMessage> {
    request(
        RouteNetlinkMessage::NewNeighbour(message),
        NLM_F_CREATE | NLM_F_REPLACE,
        &[],
    )
}

fn removed(message: NeighbourMessage) -> NetlinkRequest<RouteNetlinkMessage> {
    request(RouteNetlinkMessage::DelNeighbour(message), 0, &[ENOENT])
}
