//! Queries the kernel for interfaces, routes, addresses and VXLAN FDB entries.

use std::collections::BTreeSet;
use std::io;
use std::net::{IpAddr, Ipv4Addr};

use netlink_packet_route::address::AddressMessage;
use netlink_packet_route::link::{
    BridgePortState, InfoBridgePort, InfoData, InfoPortData, InfoVxlan, LinkAttribute, LinkInfo, LinkLayerType,
    LinkMessage,
};
use netlink_packet_route::neighbour::{NeighbourAttribute, NeighbourMessage};
use netlink_packet_route::route::{RouteAddress, RouteAttribute, RouteMessage, RouteType};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::libc::ENODEV;
use shoal_proto::model::{Cidr, HostRoute};

use super::RouteChannel;
use crate::{MacAddress, NetworkError, tag_of_link};

/// An existing interface.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FoundLink {
    pub(crate) name: String,
    pub(crate) index: u32,
    /// In bytes.
    pub(crate) mtu: u32,
    /// The UDP port, if this is a VXLAN interface.
    pub(crate) port: Option<u16>,
    pub(crate) vni: Option<u32>,
    /// `None` unless this is an Ethernet interface.
    pub(crate) mac: Option<MacAddress>,
}

impl FoundLink {
    /// Whether this is a VXLAN interface of Shoal.
    pub(crate) fn is_own_vxlan(&self) -> bool {
        self.vni.is_some() && tag_of_link(&self.name).is_some()
    }

    /// Fails if this interface belongs to another program, and keeps the kernel from creating one with this ID and
    /// port.
    pub(crate) fn check_vxlan_clash(&self, vni: u32, port: u16) -> Result<(), NetworkError> {
        if self.vni == Some(vni) && self.port == Some(port) && !self.is_own_vxlan() {
            return Err(NetworkError::VxlanTaken {
                link: self.name.clone(),
                vni,
                port,
            });
        }
        Ok(())
    }
}

/// An existing VXLAN FDB entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct FoundTunnel {
    pub(crate) mac: MacAddress,
    pub(crate) host: IpAddr,
}

impl RouteChannel {
    /// Looks up an interface by name.
    pub(crate) fn find_link(&mut self, name: &str) -> io::Result<Option<FoundLink>> {
        let mut wanted = LinkMessage::default();
        wanted.attributes.push(LinkAttribute::IfName(name.to_owned()));
        match self.channel.get(RouteNetlinkMessage::GetLink(wanted)) {
            Ok(found) => Ok(found.iter().find_map(found_link)),
            Err(error) if error.raw_os_error() == Some(ENODEV) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Returns whether a bridge port is in the forwarding state.
    pub(crate) fn port_forwards(&mut self, name: &str) -> io::Result<bool> {
        let mut wanted = LinkMessage::default();
        wanted.attributes.push(LinkAttribute::IfName(name.to_owned()));
        let found = self.channel.get(RouteNetlinkMessage::GetLink(wanted))?;
        Ok(found
            .iter()
            .any(|message| matches!(message, RouteNetlinkMessage::NewLink(link) if is_forwarding(link))))
    }

    /// Lists all interfaces.
    pub(crate) fn links(&mut self) -> io::Result<Vec<FoundLink>> {
        let found = self
            .channel
            .dump(RouteNetlinkMessage::GetLink(LinkMessage::default()))?;
        Ok(found.iter().filter_map(found_link).collect())
    }

    /// Lists the addresses of all interfaces.
    pub(crate) fn addresses(&mut self) -> io::Result<BTreeSet<IpAddr>> {
        Ok(self.owned_addresses()?.iter().map(|found| found.address).collect())
    }

    /// Returns the interface that has this address.
    pub(crate) fn link_of_address(&mut self, address: IpAddr) -> io::Result<Option<FoundLink>> {
        let found = self
            .owned_addresses()?
            .into_iter()
            .find(|found| found.address == address);
        found.map_or(Ok(None), |found| self.link_by_index(found.link))
    }

    pub(crate) fn link_by_index(&mut self, index: u32) -> io::Result<Option<FoundLink>> {
        Ok(self.link_at(index)?.iter().find_map(found_link))
    }

    /// Looks up one interface by index, and returns no message if it is gone. This avoids listing all interfaces, which
    /// takes milliseconds on a host with hundreds.
    fn link_at(&mut self, index: u32) -> io::Result<Vec<RouteNetlinkMessage>> {
        let mut wanted = LinkMessage::default();
        wanted.header.index = index;
        match self.channel.get(RouteNetlinkMessage::GetLink(wanted)) {
            Err(error) if error.raw_os_error() == Some(ENODEV) => Ok(Vec::new()),
            found => found,
        }
    }

    /// Lists the Ethernet interfaces that have an IPv4 address.
    pub(crate) fn addressed_links(&mut self) -> io::Result<Vec<FoundLink>> {
        let found = self
            .channel
            .dump(RouteNetlinkMessage::GetAddress(AddressMessage::default()))?;
        let mut indexes = BTreeSet::new();
        for message in &found {
            if let RouteNetlinkMessage::NewAddress(address) = message
                && address.header.family == AddressFamily::Inet
            {
                indexes.insert(address.header.index);
            }
        }
        let mut links = Vec::new();
        for index in indexes {
            for message in self.link_at(index)? {
                if let RouteNetlinkMessage::NewLink(link) = &message
                    && link.header.link_layer_type == LinkLayerType::Ether
                {
                    links.extend(found_link(&message));
                }
            }
        }
        Ok(links)
    }

    /// Destinations of all routes of one address family, except the default route.
    pub(crate) fn route_destinations(&mut self, ipv4: bool) -> io::Result<Vec<Cidr>> {
        let mut wanted = RouteMessage::default();
        wanted.header.address_family = if ipv4 {
            AddressFamily::Inet
        } else {
            AddressFamily::Inet6
        };
        let found = self.channel.dump(RouteNetlinkMessage::GetRoute(wanted))?;
        Ok(found.iter().filter_map(route_destination).collect())
    }

    /// Lists the host's IPv4 unicast routes and its IPv6 LANs, except the default routes and those on Shoal's interfaces.
    pub(crate) fn host_routes(&mut self) -> io::Result<Vec<HostRoute>> {
        let is_host_link = |link: &str| tag_of_link(link).is_none();
        let mut routes = self.routes_via(AddressFamily::Inet, is_host_link)?;
        let ipv6_routes = self.routes_via(AddressFamily::Inet6, is_host_link)?;
        routes.extend(ipv6_routes.into_iter().filter(|route| route.is_direct));
        Ok(routes)
    }

    /// Lists the interfaces of the host's IPv4 default routes.
    pub(crate) fn default_route_links(&mut self) -> io::Result<Vec<String>> {
        let mut wanted = RouteMessage::default();
        wanted.header.address_family = AddressFamily::Inet;
        let mut found = self.channel.dump(RouteNetlinkMessage::GetRoute(wanted))?;
        found.retain(|message| route_destination(message).is_none());
        let mut names = Vec::new();
        for index in found.iter().flat_map(route_links) {
            names.extend(self.link_by_index(index)?.map(|link| link.name));
        }
        Ok(names)
    }

    /// Lists the IPv4 subnets of ingress networks, the only overlay networks that the host has routes to.
    pub(crate) fn mesh_subnets(&mut self) -> io::Result<Vec<Cidr>> {
        // The names of overlay bridges start with `so`.
        let routes = self.routes_via(AddressFamily::Inet, |link| {
            tag_of_link(link).is_some() && link.starts_with("so")
        })?;
        Ok(routes.into_iter().map(|route| route.subnet).collect())
    }

    /// IPv4 subnets of the bridges that any Shoal daemon created, other than `except`.
    pub(crate) fn bridge_subnets(&mut self, except: &str) -> io::Result<Vec<Cidr>> {
        let routes = self.routes_via(AddressFamily::Inet, |link| {
            tag_of_link(link).is_some() && link != except
        })?;
        Ok(routes.into_iter().map(|route| route.subnet).collect())
    }

    /// Lists the unicast routes, except the default route, through the interfaces whose names `include` accepts.
    fn routes_via(&mut self, family: AddressFamily, include: impl Fn(&str) -> bool) -> io::Result<Vec<HostRoute>> {
        let mut wanted = RouteMessage::default();
        wanted.header.address_family = family;
        let mut found = self.channel.dump(RouteNetlinkMessage::GetRoute(wanted))?;
        found.retain(|message| !route_destination(message).is_some_and(is_automatic_ipv6));
        let routed: BTreeSet<u32> = found.iter().flat_map(route_links).collect();
        let mut links = BTreeSet::new();
        for index in routed {
            if self.link_by_index(index)?.is_some_and(|link| include(&link.name)) {
                links.insert(index);
            }
        }
        Ok(found.iter().filter_map(|message| host_route(message, &links)).collect())
    }

    /// Lists the FDB entries of a VXLAN interface.
    pub(crate) fn tunnels(&mut self, link: &str) -> io::Result<Vec<FoundTunnel>> {
        let Some(link) = self.find_link(link)? else {
            return Ok(Vec::new());
        };
        let mut wanted = NeighbourMessage::default();
        wanted.header.family = AddressFamily::Bridge;
        let found = self.channel.dump(RouteNetlinkMessage::GetNeighbour(wanted))?;
        Ok(found
            .iter()
            .filter_map(|message| found_tunnel(message, link.index))
            .collect())
    }
}

fn read_vxlan(info: &LinkInfo, found: &mut FoundLink) {
    let LinkInfo::Data(InfoData::Vxlan(settings)) = info else {
        return;
    };
    for setting in settings {
        match setting {
            InfoVxlan::Port(port) => found.port = Some(*port),
            InfoVxlan::Id(vni) => found.vni = Some(*vni),
            _ => {}
        }
    }
}

fn found_link(message: &RouteNetlinkMessage) -> Option<FoundLink> {
    let RouteNetlinkMessage::NewLink(message) = message else {
        return None;
    };
    let mut found = FoundLink {
        name: String::new(),
        index: message.header.index,
        mtu: 0,
        port: None,
        vni: None,
        mac: None,
    };
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => found.name.clone_from(name),
            LinkAttribute::Mtu(mtu) => found.mtu = *mtu,
            LinkAttribute::Address(mac) if message.header.link_layer_type == LinkLayerType::Ether => {
                found.mac = mac.as_slice().try_into().ok().map(MacAddress);
            }
            LinkAttribute::LinkInfo(infos) => {
                for info in infos {
                    read_vxlan(info, &mut found);
                }
            }
            _ => {}
        }
    }
    Some(found)
}

fn is_forwarding(link: &LinkMessage) -> bool {
    let forwards = |option: &InfoBridgePort| *option == InfoBridgePort::State(BridgePortState::Forwarding);
    link.attributes.iter().any(|attribute| match attribute {
        LinkAttribute::LinkInfo(info) => info.iter().any(|info| match info {
            LinkInfo::PortData(InfoPortData::BridgePort(options)) => options.iter().any(forwards),
            _ => false,
        }),
        _ => false,
    })
}

fn route_destination(message: &RouteNetlinkMessage) -> Option<Cidr> {
    let RouteNetlinkMessage::NewRoute(message) = message else {
        return None;
    };
    let address = message.attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Destination(RouteAddress::Inet(address)) => Some(IpAddr::V4(*address)),
        RouteAttribute::Destination(RouteAddress::Inet6(address)) => Some(IpAddr::V6(*address)),
        _ => None,
    })?;
    Some(Cidr {
        address,
        prefix: message.header.destination_prefix_length,
    })
}

/// Returns the indexes of a route's output interfaces.
pub(super) fn route_links(message: &RouteNetlinkMessage) -> Vec<u32> {
    let RouteNetlinkMessage::NewRoute(message) = message else {
        return Vec::new();
    };
    let links = message.attributes.iter().flat_map(|attribute| match attribute {
        RouteAttribute::Oif(link) => vec![*link],
        RouteAttribute::MultiPath(hops) => hops.iter().map(|hop| hop.interface_index).collect(),
        _ => Vec::new(),
    });
    links.filter(|index| *index != 0).collect()
}

/// Parses a unicast route through one of `links`. Returns `None` for any other route, and for the default route.
fn host_route(message: &RouteNetlinkMessage, links: &BTreeSet<u32>) -> Option<HostRoute> {
    let subnet = route_destination(message)?;
    let uses_one_of_links = route_links(message).iter().any(|link| links.contains(link));
    let RouteNetlinkMessage::NewRoute(message) = message else {
        return None;
    };
    if message.header.kind != RouteType::Unicast || !uses_one_of_links {
        return None;
    }
    let has_gateway = message
        .attributes
        .iter()
        .any(|attribute| matches!(attribute, RouteAttribute::Gateway(_) | RouteAttribute::MultiPath(_)));
    Some(HostRoute {
        subnet,
        is_direct: !has_gateway,
    })
}

/// Returns whether the kernel adds a route to this IPv6 destination for each interface or address, whatever its subnet.
fn is_automatic_ipv6(destination: Cidr) -> bool {
    let IpAddr::V6(address) = destination.address else {
        return false;
    };
    let is_one_address = destination == Cidr::host(destination.address);
    is_one_address || address.is_unicast_link_local() || address.is_multicast()
}

fn found_tunnel(message: &RouteNetlinkMessage, link: u32) -> Option<FoundTunnel> {
    let RouteNetlinkMessage::NewNeighbour(message) = message else {
        return None;
    };
    if message.header.ifindex != link {
        return None;
    }
    let mut mac = None;
    let mut host = None;
    for attribute in &message.attributes {
        match attribute {
            NeighbourAttribute::LinkLayerAddress(bytes) => mac = bytes.as_slice().try_into().ok().map(MacAddress),
            // In the bridge family the crate leaves addresses as bytes.
            NeighbourAttribute::Destination(destination) => host = address_of(destination),
            _ => {}
        }
    }
    Some(FoundTunnel { mac: mac?, host: host? })
}

pub(super) fn address_of(destination: &netlink_packet_route::neighbour::NeighbourAddress) -> Option<IpAddr> {
    use netlink_packet_route::neighbour::NeighbourAddress;
    match destination {
        NeighbourAddress::Inet(address) => Some(IpAddr::V4(*address)),
        NeighbourAddress::Inet6(address) => Some(IpAddr::V6(*address)),
        NeighbourAddress::Other(bytes) => match bytes.len() {
            4 => <[u8; 4]>::try_from(bytes.as_slice())
                .ok()
                .map(|bytes| IpAddr::V4(Ipv4Addr::from(bytes))),
            16 => <[u8; 16]>::try_from(bytes.as_slice()).ok().map(IpAddr::from),
            _ => None,
        },
        _ => None,
    }
}
