//! Which steps of plans still show in the kernel: what somebody else took away is found by looking for it.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage};
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::libc::{EHOSTUNREACH, ENETUNREACH};

use super::survey::address_of;
use super::{RouteChannel, family};
use crate::MacAddress;
use crate::plan::{Route, Step};

/// What plans set beside links and tunnels.
#[derive(Debug, Default)]
pub(crate) struct Standing {
    /// The names of all links.
    pub(crate) links: BTreeSet<String>,
    raised: BTreeSet<String>,
    mtus: BTreeMap<String, u32>,
    /// Ports, and their bridges.
    joined: BTreeSet<(String, String)>,
    addresses: BTreeSet<(String, IpAddr)>,
    neighbours: BTreeSet<(String, IpAddr, MacAddress)>,
    /// Entries of bridges, by port.
    forwards: BTreeSet<(String, MacAddress)>,
}

impl RouteChannel {
    /// Reads it back.
    pub(crate) fn standing(&mut self) -> io::Result<Standing> {
        let (mut standing, mut names, mut ports) = (Standing::default(), BTreeMap::new(), Vec::new());
        for message in self.channel.dump(RouteNetlinkMessage::GetLink(LinkMessage::default()))? {
            let RouteNetlinkMessage::NewLink(link) = message else { continue };
            let name = link.attributes.iter().find_map(|attribute| match attribute {
                LinkAttribute::IfName(name) => Some(name.clone()),
                _ => None,
            });
            let Some(name) = name else { continue };
            if link.header.flags.contains(LinkFlags::Up) {
                standing.raised.insert(name.clone());
            }
            for attribute in &link.attributes {
                match attribute {
                    LinkAttribute::Controller(bridge) => ports.push((name.clone(), *bridge)),
                    LinkAttribute::Mtu(mtu) => standing.mtus.extend([(name.clone(), *mtu)]),
                    _ => {}
                }
            }
            names.insert(link.header.index, name);
        }
        let bridged = ports.into_iter().filter_map(|(port, bridge)| Some((port, names.get(&bridge)?.clone())));
        standing.links = names.values().cloned().collect();
        standing.joined = bridged.collect();
        for message in self.channel.dump(RouteNetlinkMessage::GetAddress(AddressMessage::default()))? {
            let RouteNetlinkMessage::NewAddress(message) = message else { continue };
            let Some(name) = names.get(&message.header.index) else { continue };
            standing.addresses.extend(message.attributes.iter().filter_map(|attribute| match attribute {
                AddressAttribute::Local(address) | AddressAttribute::Address(address) => Some((name.clone(), *address)),
                _ => None,
            }));
        }
        for family in [AddressFamily::Inet, AddressFamily::Inet6, AddressFamily::Bridge] {
            let mut wanted = NeighbourMessage::default();
            wanted.header.family = family;
            for message in self.channel.dump(RouteNetlinkMessage::GetNeighbour(wanted))? {
                let RouteNetlinkMessage::NewNeighbour(message) = message else { continue };
                if let Some(name) = names.get(&message.header.ifindex) {
                    standing.take_neighbour(name, &message);
                }
            }
        }
        Ok(standing)
    }

    /// Whether packets to a destination take this route.
    pub(crate) fn has_route(&mut self, route: &Route) -> io::Result<bool> {
        let subnet = route.destination.network();
        let mut wanted = RouteMessage::default();
        wanted.header.address_family = family(subnet.address);
        wanted.header.destination_prefix_length = if subnet.address.is_ipv4() { 32 } else { 128 };
        wanted.header.flags = RouteFlags::FibMatch;
        // The first address names the subnet; the host itself may have any other.
        wanted.attributes.push(RouteAttribute::Destination(subnet.address.into()));
        let found = match self.channel.get(RouteNetlinkMessage::GetRoute(wanted)) {
            Err(error) if matches!(error.raw_os_error(), Some(ENETUNREACH | EHOSTUNREACH)) => return Ok(false),
            found => found?,
        };
        Ok(found.iter().any(|message| match message {
            RouteNetlinkMessage::NewRoute(found) => found.header.destination_prefix_length == subnet.prefix,
            _ => false,
        }))
    }
}

impl Standing {
    fn take_neighbour(&mut self, name: &str, message: &NeighbourMessage) {
        let (mut mac, mut address, mut is_of_bridge) = (None, None, false);
        for attribute in &message.attributes {
            match attribute {
                NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.as_slice().try_into().ok().map(MacAddress),
                NeighbourAttribute::Destination(destination) => address = address_of(destination),
                NeighbourAttribute::Controller(_) => is_of_bridge = true,
                _ => {}
            }
        }
        let Some(mac) = mac else { return };
        if message.header.family != AddressFamily::Bridge {
            self.neighbours.extend(address.map(|address| (name.to_owned(), address, mac)));
        } else if is_of_bridge {
            self.forwards.insert((name.to_owned(), mac));
        }
    }

    /// Whether any link is a port of this bridge.
    pub(crate) fn has_ports(&self, bridge: &str) -> bool {
        self.joined.iter().any(|(_, controller)| controller == bridge)
    }

    /// Whether the step still shows. `None`: that is not seen here.
    pub(crate) fn shows(&self, step: &Step) -> Option<bool> {
        Some(match step {
            Step::LinkUp { name } => self.raised.contains(name),
            Step::Mtu { name, mtu } => self.mtus.get(name) == Some(mtu),
            Step::TunnelRaised { name, mtu, .. } => self.raised.contains(name) && self.mtus.get(name) == Some(mtu),
            Step::Join { name, bridge, .. } => self.joined.contains(&(name.clone(), bridge.clone())),
            Step::Address { link, address } => self.addresses.contains(&(link.clone(), address.address)),
            Step::Neighbour { link, address, mac } => self.neighbours.contains(&(link.clone(), *address, *mac)),
            Step::Forward { link, mac } => self.forwards.contains(&(link.clone(), *mac)),
            _ => return None,
        })
    }
}
