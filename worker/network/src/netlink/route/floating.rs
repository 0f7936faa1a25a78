//! Adds, finds and removes floating addresses, which are IP addresses that move between hosts.
//!
//! Such an address has no prefix route, so its metric is free to hold the [`Tag`] that identifies the daemon that added
//! it. Unlike a file, that record cannot outlive the address or be lost in a crash.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_REPLACE};
use netlink_packet_route::address::{AddressAttribute, AddressFlags, AddressMessage, AddressScope, CacheInfo};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage, NeighbourState};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::libc::{EADDRNOTAVAIL, ENODEV, IFNAMSIZ};
use shoal_proto::model::Cidr;

use super::dump::route_links;
use super::neighbour::{added, destination, neighbour};
use super::{FoundLink, NetlinkRequest, RouteChannel, family, request};
use crate::Tag;
use crate::firewall::NextHop;

/// A floating address has this first byte in its metric. The other three bytes hold the tag of the daemon that added
/// it.
const FLOATING_METRIC: u32 = 0x5f00_0000;
const FIRST_BYTE: u32 = 0xff00_0000;

/// The lifetime of an address that does not expire.
const FOREVER: u32 = u32::MAX;

/// The prefix of IPv6 link-local addresses.
const LINK_LOCAL: u128 = 0xfe80 << 112;

/// An address of this host, with the metric that tells who added it.
#[derive(Debug)]
pub(crate) struct OwnedAddress {
    pub(crate) address: IpAddr,
    pub(crate) link: u32,
    metric: u32,
}

impl OwnedAddress {
    pub(crate) fn is_floating(&self) -> bool {
        self.metric & FIRST_BYTE == FLOATING_METRIC
    }

    /// Returns whether it is a floating address of the daemon with this tag.
    pub(crate) fn is_of(&self, tag: Tag) -> bool {
        self.metric == FLOATING_METRIC | tag.number()
    }
}

impl RouteChannel {
    /// Lists the addresses of all interfaces.
    pub(crate) fn owned_addresses(&mut self) -> io::Result<Vec<OwnedAddress>> {
        let mut found = Vec::new();
        let query = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        for message in self.channel.dump(query)? {
            let RouteNetlinkMessage::NewAddress(message) = message else {
                continue;
            };
            let mut address = None;
            let mut metric = 0;
            for attribute in message.attributes {
                match attribute {
                    // For IPv6 the kernel reports the address as IFA_ADDRESS only, unless that is a peer's.
                    AddressAttribute::Local(local) => address = Some(local),
                    AddressAttribute::Address(other) => address = address.or(Some(other)),
                    AddressAttribute::RoutePriority(priority) => metric = priority,
                    _ => {}
                }
            }
            if let Some(address) = address {
                found.push(OwnedAddress {
                    address,
                    link: message.header.index,
                    metric,
                });
            }
        }
        Ok(found)
    }

    /// Adds a floating address. It can move to another host, so the kernel must not choose it as the source of outgoing
    /// connections. An IPv4 address therefore gets host scope, and an IPv6 address is marked as deprecated.
    ///
    /// The kernel removes the address after `lifetime` seconds, if that is given. Adding it again sets a new lifetime.
    pub(crate) fn add_floating(
        &mut self,
        address: IpAddr,
        link: &FoundLink,
        tag: Tag,
        lifetime: Option<u32>,
    ) -> io::Result<()> {
        let mut message = address_message(address, link.index);
        let mut lifetimes = CacheInfo::default();
        lifetimes.ifa_valid = lifetime.unwrap_or(FOREVER);
        message
            .attributes
            .push(AddressAttribute::RoutePriority(FLOATING_METRIC | tag.number()));
        if address.is_ipv4() {
            message.header.scope = AddressScope::Host;
            lifetimes.ifa_preferred = lifetimes.ifa_valid;
            // The kernel lists addresses of host scope first. The label keeps `ifconfig` and similar programs from
            // taking this one for the interface's own address.
            let label = format!("{}:f", link.name);
            if label.len() < IFNAMSIZ {
                message.attributes.push(AddressAttribute::Label(label));
            }
        } else {
            // Its preferred lifetime stays zero, which makes it deprecated.
            message.attributes.push(AddressAttribute::Flags(
                AddressFlags::Nodad | AddressFlags::Noprefixroute,
            ));
        }
        message.attributes.push(AddressAttribute::CacheInfo(lifetimes));
        self.perform_one(request(
            RouteNetlinkMessage::NewAddress(message),
            NLM_F_CREATE | NLM_F_REPLACE,
            &[],
        ))
    }

    pub(crate) fn remove_floating(&mut self, found: &OwnedAddress) -> io::Result<()> {
        let message = RouteNetlinkMessage::DelAddress(address_message(found.address, found.link));
        self.perform_one(request(message, 0, &[EADDRNOTAVAIL, ENODEV]))
    }

    /// Returns the interface of the route to an address.
    pub(crate) fn link_towards(&mut self, address: IpAddr) -> io::Result<Option<FoundLink>> {
        let mut wanted = RouteMessage::default();
        wanted.header.address_family = family(address);
        wanted.header.destination_prefix_length = Cidr::host(address).prefix;
        wanted.attributes.push(RouteAttribute::Destination(address.into()));
        // Any error counts as no route, because each kind of missing or rejecting route has its own error code.
        let found = self
            .channel
            .get(RouteNetlinkMessage::GetRoute(wanted))
            .unwrap_or_default();
        found
            .iter()
            .flat_map(route_links)
            .next()
            .map_or(Ok(None), |index| self.link_by_index(index))
    }

    /// Lists the destination and the gateway, if any, of each route in the family of `address`.
    pub(crate) fn destinations(&mut self, address: IpAddr) -> io::Result<Vec<(Cidr, Option<IpAddr>)>> {
        let mut wanted = RouteMessage::default();
        wanted.header.address_family = family(address);
        let mut found = Vec::new();
        for message in self.channel.dump(RouteNetlinkMessage::GetRoute(wanted))? {
            let RouteNetlinkMessage::NewRoute(route) = message else {
                continue;
            };
            // A default route states no destination. Its prefix length is zero, so any address will do.
            let mut subnet = Cidr {
                address,
                prefix: route.header.destination_prefix_length,
            };
            let mut gateway = None;
            for attribute in route.attributes {
                match attribute {
                    RouteAttribute::Destination(RouteAddress::Inet(first)) => subnet.address = IpAddr::V4(first),
                    RouteAttribute::Destination(RouteAddress::Inet6(first)) => subnet.address = IpAddr::V6(first),
                    RouteAttribute::Gateway(RouteAddress::Inet(via)) => gateway = Some(IpAddr::V4(via)),
                    RouteAttribute::Gateway(RouteAddress::Inet6(via)) => gateway = Some(IpAddr::V6(via)),
                    _ => {}
                }
            }
            found.push((subnet.network(), gateway));
        }
        Ok(found)
    }

    /// Makes an IPv4 neighbour usable as a next hop for IPv6. This derives a link-local IPv6 address from `host`, and
    /// adds a neighbour entry that maps it to the host's MAC address and expires by itself. Returns `None` if the
    /// kernel does not know that MAC address.
    pub(crate) fn ipv6_next_hop(&mut self, host: Ipv4Addr) -> io::Result<Option<NextHop>> {
        let mut wanted = NeighbourMessage::default();
        wanted.header.family = AddressFamily::Inet;
        let key = NeighbourAttribute::Destination(destination(host.into()));
        for message in self.channel.dump(RouteNetlinkMessage::GetNeighbour(wanted))? {
            let RouteNetlinkMessage::NewNeighbour(found) = message else {
                continue;
            };
            let mac = found
                .attributes
                .iter()
                .find(|attribute| matches!(attribute, NeighbourAttribute::LinkLayerAddress(_)));
            if let Some(mac) = mac
                && found.attributes.contains(&key)
            {
                let address = Ipv6Addr::from_bits(LINK_LOCAL | host.to_ipv6_mapped().to_bits()).into();
                let mut entry = neighbour(found.header.ifindex, address);
                entry.header.state = NeighbourState::Reachable;
                entry.attributes.push(mac.clone());
                self.perform_one(added(entry))?;
                return Ok(Some(NextHop {
                    address,
                    link: Some(found.header.ifindex),
                }));
            }
        }
        Ok(None)
    }

    fn perform_one(&mut self, request: NetlinkRequest<RouteNetlinkMessage>) -> io::Result<()> {
        self.channel.perform(vec![request]).map_err(|rejection| rejection.error)
    }
}

fn address_message(address: IpAddr, link: u32) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = family(address);
    message.header.prefix_len = Cidr::host(address).prefix;
    message.header.index = link;
    message
        .attributes
        .extend([AddressAttribute::Local(address), AddressAttribute::Address(address)]);
    message
}
