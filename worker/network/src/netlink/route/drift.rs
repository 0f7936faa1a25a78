//! Reads the kernel's network configuration in order to check which plan steps are still in effect.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use netlink_packet_route::address::{AddressAttribute, AddressMessage};
use netlink_packet_route::link::{LinkAttribute, LinkFlags, LinkMessage};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage};
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::libc::{EHOSTUNREACH, ENETUNREACH};

use super::dump::address_of;
use super::{RouteChannel, family};
use crate::MacAddress;
use crate::plan::{Route, Step};

/// A snapshot of a namespace's interfaces, addresses, neighbours and bridge FDB.
#[derive(Debug, Default)]
pub(crate) struct LinkSnapshot {
    /// The names of all interfaces.
    pub(crate) links: BTreeSet<String>,
    up: BTreeSet<String>,
    mtus: BTreeMap<String, u32>,
    macs: BTreeMap<String, Vec<u8>>,
    /// Pairs of a port and its bridge.
    bridge_ports: BTreeSet<(String, String)>,
    addresses: BTreeSet<(String, IpAddr)>,
    neighbours: BTreeSet<(String, IpAddr, MacAddress)>,
    /// Bridge FDB entries, by port.
    fdb: BTreeSet<(String, MacAddress)>,
}

impl RouteChannel {
    /// Reads a snapshot from the kernel.
    pub(crate) fn snapshot(&mut self) -> io::Result<LinkSnapshot> {
        let mut snapshot = LinkSnapshot::default();
        let names = self.read_links(&mut snapshot)?;
        self.read_addresses(&mut snapshot, &names)?;
        self.read_neighbours(&mut snapshot, &names)?;
        Ok(snapshot)
    }

    /// Adds the interfaces to the snapshot, and returns their names by index.
    fn read_links(&mut self, snapshot: &mut LinkSnapshot) -> io::Result<BTreeMap<u32, String>> {
        let mut names = BTreeMap::new();
        let mut ports = Vec::new();
        let request = RouteNetlinkMessage::GetLink(LinkMessage::default());
        for message in self.channel.dump(request)? {
            let RouteNetlinkMessage::NewLink(link) = message else {
                continue;
            };
            let name = link.attributes.iter().find_map(|attribute| match attribute {
                LinkAttribute::IfName(name) => Some(name.clone()),
                _ => None,
            });
            let Some(name) = name else { continue };
            if link.header.flags.contains(LinkFlags::Up) {
                snapshot.up.insert(name.clone());
            }
            for attribute in &link.attributes {
                match attribute {
                    LinkAttribute::Controller(bridge) => ports.push((name.clone(), *bridge)),
                    LinkAttribute::Address(mac) => {
                        snapshot.macs.insert(name.clone(), mac.clone());
                    }
                    LinkAttribute::Mtu(mtu) => {
                        snapshot.mtus.insert(name.clone(), *mtu);
                    }
                    _ => {}
                }
            }
            names.insert(link.header.index, name);
        }
        let bridged = ports
            .into_iter()
            .filter_map(|(port, bridge)| Some((port, names.get(&bridge)?.clone())));
        snapshot.links = names.values().cloned().collect();
        snapshot.bridge_ports = bridged.collect();
        Ok(names)
    }

    fn read_addresses(&mut self, snapshot: &mut LinkSnapshot, names: &BTreeMap<u32, String>) -> io::Result<()> {
        let request = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        for message in self.channel.dump(request)? {
            let RouteNetlinkMessage::NewAddress(message) = message else {
                continue;
            };
            let Some(name) = names.get(&message.header.index) else {
                continue;
            };
            for attribute in &message.attributes {
                if let AddressAttribute::Local(address) | AddressAttribute::Address(address) = attribute {
                    snapshot.addresses.insert((name.clone(), *address));
                }
            }
        }
        Ok(())
    }

    fn read_neighbours(&mut self, snapshot: &mut LinkSnapshot, names: &BTreeMap<u32, String>) -> io::Result<()> {
        for family in [AddressFamily::Inet, AddressFamily::Inet6, AddressFamily::Bridge] {
            let mut wanted = NeighbourMessage::default();
            wanted.header.family = family;
            for message in self.channel.dump(RouteNetlinkMessage::GetNeighbour(wanted))? {
                let RouteNetlinkMessage::NewNeighbour(message) = message else {
                    continue;
                };
                if let Some(name) = names.get(&message.header.ifindex) {
                    snapshot.add_neighbour(name, &message);
                }
            }
        }
        Ok(())
    }

    /// Returns whether packets to the route's destination match a route with its prefix length.
    pub(crate) fn has_route(&mut self, route: &Route) -> io::Result<bool> {
        let subnet = route.destination.network();
        let mut wanted = RouteMessage::default();
        wanted.header.address_family = family(subnet.address);
        wanted.header.destination_prefix_length = if subnet.address.is_ipv4() { 32 } else { 128 };
        wanted.header.flags = RouteFlags::FibMatch;
        // Look up the network address, because any other address might be the host's own.
        wanted
            .attributes
            .push(RouteAttribute::Destination(subnet.address.into()));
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

impl LinkSnapshot {
    /// Records a neighbour entry or a bridge's FDB entry, which the kernel reports in the same kind of message. The FDB
    /// entries of a VXLAN interface itself are skipped.
    fn add_neighbour(&mut self, name: &str, message: &NeighbourMessage) {
        let mut mac = None;
        let mut address = None;
        let mut is_bridge_entry = false;
        for attribute in &message.attributes {
            match attribute {
                NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.as_slice().try_into().ok().map(MacAddress),
                NeighbourAttribute::Destination(destination) => address = address_of(destination),
                NeighbourAttribute::Controller(_) => is_bridge_entry = true,
                _ => {}
            }
        }
        let Some(mac) = mac else { return };
        if message.header.family != AddressFamily::Bridge {
            if let Some(address) = address {
                self.neighbours.insert((name.to_owned(), address, mac));
            }
        } else if is_bridge_entry {
            self.fdb.insert((name.to_owned(), mac));
        }
    }

    /// Returns whether the bridge has any ports.
    pub(crate) fn has_ports(&self, bridge: &str) -> bool {
        self.bridge_ports.iter().any(|(_, controller)| controller == bridge)
    }

    /// Returns whether the step is still in effect, or `None` if the snapshot does not cover it.
    pub(crate) fn is_applied(&self, step: &Step) -> Option<bool> {
        let has_mac = |name: &str, mac: &MacAddress| self.macs.get(name).is_some_and(|found| *found == mac.0);
        Some(match step {
            Step::Mac { name, mac } => has_mac(name, mac),
            Step::LinkUp { name } => self.up.contains(name),
            Step::Mtu { name, mtu } => self.mtus.get(name) == Some(mtu),
            Step::TunnelUp { name, mac, mtu } => {
                self.up.contains(name) && has_mac(name, mac) && self.mtus.get(name) == Some(mtu)
            }
            Step::Join { name, bridge, .. } => self.bridge_ports.contains(&(name.clone(), bridge.clone())),
            Step::Address { link, address } => self.addresses.contains(&(link.clone(), address.address)),
            Step::Neighbour { link, address, mac } => self.neighbours.contains(&(link.clone(), *address, *mac)),
            Step::Forward { link, mac } => self.fdb.contains(&(link.clone(), *mac)),
            _ => return None,
        })
    }
}
