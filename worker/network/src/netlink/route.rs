//! Encodes interfaces, addresses, routes, neighbour entries and FDB entries as rtnetlink messages.
//!
//! A [`RouteChannel`] queues the requests for plan steps, sends them in batches, and resolves interface names to
//! indexes. It does not handle firewall or namespace steps. Invariant: a removal succeeds if its interface is already
//! gone.
//!
//! Deleting an interface is slow, so a container's interface is *retired* instead: it is disabled and moved to a group
//! that `reaper` deletes in one request.

use std::collections::HashMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::{AsRawFd, OwnedFd};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::link::{
    BridgePortState, InfoBridge, InfoBridgePort, InfoData, InfoKind, InfoPortData, InfoPortKind, InfoVeth, InfoVxlan,
    LinkAttribute, LinkFlags, LinkInfo, LinkMessage,
};
use netlink_packet_route::route::{RouteAttribute, RouteFlags, RouteMessage, RouteProtocol, RouteScope, RouteType};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use netlink_sys::protocols::NETLINK_ROUTE;
use nix::libc::{AF_INET6, EAFNOSUPPORT, EEXIST, EINVAL, ENETDOWN, ENODEV, ENOENT, EOPNOTSUPP, ESRCH};

use super::attribute::{bytes, nest};
use super::channel::{Channel, NetlinkRequest, Rejection};
use crate::MacAddress;
use crate::firewall::{BRIDGE_GROUP, ISOLATED_GROUP, NO_MLD_GROUP};
use crate::plan::{Port, Route, Step};

mod drift;
mod dump;
mod floating;
mod macvlan;
mod neighbour;

pub(crate) use dump::FoundLink;

/// The group of an interface that has not been put in another.
const DEFAULT_GROUP: u32 = 0;

/// An rtnetlink socket for one namespace, with a request queue.
#[derive(Debug)]
pub(crate) struct RouteChannel {
    channel: Channel,
    indexes: HashMap<String, u32>,
    queued: Vec<NetlinkRequest<RouteNetlinkMessage>>,
    /// For each queued request, the position of its step in the plan.
    origins: Vec<usize>,
    /// The interface group that is deleted as a batch.
    retired_group: u32,
}

impl RouteChannel {
    /// Opens a channel in the calling thread's network namespace. Retired interfaces are moved to `retired_group`.
    pub(crate) fn open(retired_group: u32) -> io::Result<Self> {
        Ok(Self {
            retired_group,
            channel: Channel::open(NETLINK_ROUTE)?,
            indexes: HashMap::from([("lo".to_owned(), 1)]),
            queued: Vec::new(),
            origins: Vec::new(),
        })
    }

    /// Opens a channel for a caller that retires no interfaces, and therefore needs no group for them.
    pub(crate) fn open_without_retiring() -> io::Result<Self> {
        Self::open(DEFAULT_GROUP)
    }

    /// Records the index of an interface that another namespace's channel creates here.
    pub(crate) fn expect_link(&mut self, name: &str, index: u32) {
        self.indexes.insert(name.to_owned(), index);
    }

    /// Clears the queue and the cached indexes after an error.
    pub(crate) fn reset(&mut self) {
        self.queued.clear();
        self.origins.clear();
        self.indexes.retain(|name, _| name == "lo");
    }

    /// Queues a step. `origin` is its position in the plan, which a rejection reports. The container end of a veth pair
    /// is created in the namespace `inside`.
    pub(crate) fn queue(&mut self, step: &Step, origin: usize, inside: Option<&OwnedFd>) -> Result<(), Rejection> {
        match self.requests(step, inside) {
            Ok(requests) => {
                self.origins.resize(self.origins.len() + requests.len(), origin);
                self.queued.extend(requests);
                Ok(())
            }
            Err(rejection) if only_removes(step) && rejection.error.raw_os_error() == Some(ENODEV) => Ok(()),
            Err(Rejection { position: None, error }) => Err(Rejection {
                position: Some(origin),
                error,
            }),
            Err(rejection) => Err(rejection),
        }
    }

    /// Sends the queued requests.
    pub(crate) fn flush(&mut self) -> Result<(), Rejection> {
        let origins = std::mem::take(&mut self.origins);
        let queued = std::mem::take(&mut self.queued);
        self.channel.perform(queued).map_err(|rejection| Rejection {
            position: rejection.position.and_then(|position| origins.get(position).copied()),
            error: rejection.error,
        })
    }

    /// Deletes all retired interfaces. Succeeds if there are none.
    pub(crate) fn delete_retired(&mut self) -> io::Result<()> {
        let mut group = LinkMessage::default();
        group.attributes.push(LinkAttribute::Group(self.retired_group));
        let request = request(RouteNetlinkMessage::DelLink(group), 0, &[ENODEV]);
        self.channel.perform(vec![request]).map_err(|rejection| rejection.error)
    }

    /// Moves an interface to another namespace.
    pub(crate) fn move_link(&mut self, name: &str, namespace: &OwnedFd) -> io::Result<()> {
        let moved = change(with(link(name, None), LinkAttribute::NetNsFd(namespace.as_raw_fd())));
        self.channel.perform(vec![moved]).map_err(|rejection| rejection.error)
    }

    fn requests(
        &mut self,
        step: &Step,
        inside: Option<&OwnedFd>,
    ) -> Result<Vec<NetlinkRequest<RouteNetlinkMessage>>, Rejection> {
        Ok(match step {
            Step::Bridge { name, mac, mtu } => {
                self.indexes.remove(name);
                let data = InfoData::Bridge(vec![InfoBridge::MulticastSnooping(false)]);
                let mut message = link(name, Some((InfoKind::Bridge, Some(data))));
                message
                    .attributes
                    .extend([LinkAttribute::Address(mac.0.to_vec()), LinkAttribute::Mtu(*mtu)]);
                vec![create(set_up(with_group(message, BRIDGE_GROUP)))]
            }
            Step::BridgeGroup { name } => vec![change(with_group(link(name, None), BRIDGE_GROUP))],
            Step::Vxlan {
                name,
                vni,
                local,
                port,
                mtu,
                lower,
            } => {
                // A recreated interface gets a new index.
                self.indexes.remove(name);
                let mut data = vec![InfoVxlan::Id(*vni), InfoVxlan::Port(*port)];
                match *local {
                    Some(IpAddr::V4(address)) => data.push(InfoVxlan::Local(address)),
                    Some(IpAddr::V6(address)) => data.push(InfoVxlan::Local6(address)),
                    None => {}
                }
                if let Some(lower) = lower {
                    data.push(InfoVxlan::Link(self.index(lower)?));
                    // The lower device is the WireGuard tunnel, whose authentication makes UDP checksums redundant.
                    data.extend([InfoVxlan::UDPZeroCsumTX(true), InfoVxlan::UDPZeroCsumRX(true)]);
                }
                data.extend([InfoVxlan::Learning(false), InfoVxlan::Proxy(true)]);
                let mut message = link(name, Some((InfoKind::Vxlan, Some(InfoData::Vxlan(data)))));
                message.attributes.extend([random_mac(), LinkAttribute::Mtu(*mtu)]);
                vec![create(message)]
            }
            Step::TunnelUp { name, mac, mtu } => {
                // A recreated interface gets a new index.
                self.indexes.remove(name);
                vec![change(tunnel_up(name, *mac, *mtu))]
            }
            Step::Join { name, bridge, port } => {
                let bridge = self.index(bridge)?;
                let mut joined = link(name, None);
                joined.attributes.push(LinkAttribute::Controller(bridge));
                vec![change(joined), change(port_options(name, *port))]
            }
            Step::Veth { bridge, .. } => {
                let bridge = self.index(bridge)?;
                veth_requests(step, bridge, inside)?
            }
            Step::Subinterface { .. } | Step::Vlan { .. } => vec![self.subinterface_request(step, inside)?],
            Step::LinkUp { name } => vec![change(set_up(link(name, None)))],
            Step::LinkLocalGenerated { name } => vec![address_generation(name, GENERATE_EUI64)],
            Step::Mtu { name, mtu } => vec![change(with(link(name, None), LinkAttribute::Mtu(*mtu)))],
            Step::Mac { name, mac } => vec![change(with(link(name, None), LinkAttribute::Address(mac.0.to_vec())))],
            Step::LinkRemoved { name } => {
                self.indexes.remove(name);
                vec![request(RouteNetlinkMessage::DelLink(link(name, None)), 0, &[ENODEV])]
            }
            Step::PortRetired { name } => {
                self.indexes.remove(name);
                let grouped = with_group(link(name, None), self.retired_group);
                let disabled = port_settings(name, vec![InfoBridgePort::State(BridgePortState::Disabled)]);
                // The interface may be down, or it or its bridge may already be gone.
                let tolerated = &[ENETDOWN, ENODEV, EOPNOTSUPP];
                vec![
                    request(RouteNetlinkMessage::NewLink(disabled), 0, tolerated),
                    request(RouteNetlinkMessage::NewLink(grouped), 0, tolerated),
                ]
            }
            Step::Route(route) => {
                let message = RouteNetlinkMessage::NewRoute(self.route(route)?);
                vec![request(message, NLM_F_CREATE | NLM_F_REPLACE, &[])]
            }
            Step::RouteRemoved(route) => {
                vec![request(RouteNetlinkMessage::DelRoute(self.route(route)?), 0, &[ESRCH])]
            }
            Step::SourceRule { source, table } => {
                let message = RouteNetlinkMessage::NewRule(source_rule(*source, *table));
                vec![request(message, NLM_F_CREATE | NLM_F_EXCL, &[EEXIST])]
            }
            Step::SourceRuleRemoved { source, table } => {
                let message = RouteNetlinkMessage::DelRule(source_rule(*source, *table));
                vec![request(message, 0, &[ENOENT])]
            }
            step => self.neighbour_requests(step)?,
        })
    }

    fn route(&mut self, route: &Route) -> Result<RouteMessage, Rejection> {
        let mut message = RouteMessage::default();
        message.header.address_family = family(route.destination.address);
        message.header.destination_prefix_length = route.destination.prefix;
        message.header.table = route.table;
        message.header.protocol = RouteProtocol::Static;
        message.header.kind = RouteType::Unicast;
        message.header.scope = if route.gateway.is_some() {
            RouteScope::Universe
        } else {
            RouteScope::Link
        };
        message.attributes.push(RouteAttribute::Oif(self.index(&route.link)?));
        if route.destination.prefix > 0 {
            message
                .attributes
                .push(RouteAttribute::Destination(route.destination.network().address.into()));
        }
        if let Some(gateway) = route.gateway {
            message.header.flags = RouteFlags::Onlink;
            message.attributes.push(RouteAttribute::Gateway(gateway.into()));
        }
        if let Some(source) = route.source {
            message.attributes.push(RouteAttribute::PrefSource(source.into()));
        }
        if let Some(metric) = route.metric {
            message.attributes.push(RouteAttribute::Priority(metric));
        }
        Ok(message)
    }

    /// Returns an interface's index. If it is not cached, first sends the queued requests, which may create the
    /// interface.
    fn index(&mut self, name: &str) -> Result<u32, Rejection> {
        if let Some(index) = self.indexes.get(name) {
            return Ok(*index);
        }
        self.flush()?;
        let found = self
            .find_link(name)?
            .ok_or_else(|| io::Error::from_raw_os_error(ENODEV))?;
        self.indexes.insert(name.to_owned(), found.index);
        Ok(found.index)
    }
}

/// Returns the requests that create a veth pair and then set its bridge port options.
fn veth_requests(
    step: &Step,
    bridge: u32,
    inside: Option<&OwnedFd>,
) -> io::Result<Vec<NetlinkRequest<RouteNetlinkMessage>>> {
    let Step::Veth {
        name,
        port,
        inside: inner,
        index,
        mac,
        mtu,
        ..
    } = step
    else {
        return Ok(Vec::new());
    };
    let namespace = inside.ok_or_else(|| io::Error::from(io::ErrorKind::InvalidInput))?;
    let mut peer = link(inner, None);
    peer.header.index = *index;
    peer.attributes.extend([
        LinkAttribute::NetNsFd(namespace.as_raw_fd()),
        LinkAttribute::Address(mac.0.to_vec()),
        LinkAttribute::Mtu(*mtu),
    ]);
    let data = InfoData::Veth(InfoVeth::Peer(peer));
    let mut message = link(name, Some((InfoKind::Veth, Some(data))));
    message.attributes.extend([
        random_mac(),
        LinkAttribute::Controller(bridge),
        LinkAttribute::Mtu(*mtu),
    ]);
    let created = request(RouteNetlinkMessage::NewLink(message), NLM_F_CREATE | NLM_F_EXCL, &[]);
    Ok(vec![
        created,
        without_link_local(name),
        change(set_up(port_options(name, *port))),
    ])
}

fn tunnel_up(name: &str, mac: MacAddress, mtu: u32) -> LinkMessage {
    let mut message = set_up(link(name, None));
    message.header.flags |= LinkFlags::Noarp;
    message.header.change_mask |= LinkFlags::Noarp;
    message
        .attributes
        .extend([LinkAttribute::Address(mac.0.to_vec()), LinkAttribute::Mtu(mtu)]);
    message
}

fn port_options(name: &str, port: Port) -> LinkMessage {
    // Hairpin mode is needed because, with br_netfilter, DNAT can legitimately send a frame back to its sender. On the
    // VXLAN port it could create a loop: frames have no hop limit, so if a peer's address is one of this host's own,
    // they would circle forever.
    let mut options = vec![InfoBridgePort::HairpinMode(port != Port::Tunnel)];
    match port {
        Port::Learning | Port::DefaultBridge | Port::GatewayOnly => {}
        Port::Isolated => options.push(InfoBridgePort::Isolated(true)),
        Port::Static | Port::Tunnel => {
            options.extend([InfoBridgePort::Learning(false), InfoBridgePort::UnicastFlood(false)]);
        }
    }
    let group = match port {
        Port::GatewayOnly => ISOLATED_GROUP,
        Port::DefaultBridge | Port::Static => NO_MLD_GROUP,
        Port::Learning | Port::Isolated | Port::Tunnel => DEFAULT_GROUP,
    };
    with_group(port_settings(name, options), group)
}

fn port_settings(name: &str, options: Vec<InfoBridgePort>) -> LinkMessage {
    let mut message = link(name, None);
    message.attributes.push(LinkAttribute::LinkInfo(vec![
        LinkInfo::PortKind(InfoPortKind::Bridge),
        LinkInfo::PortData(InfoPortData::BridgePort(options)),
    ]));
    message
}

fn source_rule(source: IpAddr, table: u8) -> RuleMessage {
    let mut message = RuleMessage::default();
    message.header.family = family(source);
    message.header.src_len = if source.is_ipv4() { 32 } else { 128 };
    message.header.table = table;
    message.header.action = RuleAction::ToTable;
    message.attributes.push(RuleAttribute::Source(source));
    message
}

/// Starts a message about the interface `name`. `kind` is needed only to create the interface.
fn link(name: &str, kind: Option<(InfoKind, Option<InfoData>)>) -> LinkMessage {
    let mut message = LinkMessage::default();
    message.attributes.push(LinkAttribute::IfName(name.to_owned()));
    if let Some((kind, data)) = kind {
        let mut info = vec![LinkInfo::Kind(kind)];
        if let Some(data) = data {
            info.push(LinkInfo::Data(data));
        }
        message.attributes.push(LinkAttribute::LinkInfo(info));
    }
    message
}

fn with(mut message: LinkMessage, attribute: LinkAttribute) -> LinkMessage {
    message.attributes.push(attribute);
    message
}

fn with_group(message: LinkMessage, group: u32) -> LinkMessage {
    with(message, LinkAttribute::Group(group))
}

/// Returns a random, locally administered MAC address for a new interface. If the kernel chose the address, udev would
/// replace it, which flushes the interface's neighbour entries. udev keeps an address that was given at creation.
fn random_mac() -> LinkAttribute {
    let mut mac: [u8; 6] = rand::random();
    mac[0] = 0x06;
    LinkAttribute::Address(mac.to_vec())
}

/// Keeps an interface from getting an IPv6 link-local address, whose routes make adding further interfaces slower.
fn without_link_local(name: &str) -> NetlinkRequest<RouteNetlinkMessage> {
    address_generation(name, GENERATE_NONE)
}

/// Values of `addr_gen_mode`.
const GENERATE_EUI64: u8 = 0;
const GENERATE_NONE: u8 = 1;

fn address_generation(name: &str, mode: u8) -> NetlinkRequest<RouteNetlinkMessage> {
    const AF_SPEC: u16 = 26;
    const ADDR_GEN_MODE: u16 = 8;
    let mode = nest(AF_SPEC, &[nest(AF_INET6 as u16, &[bytes(ADDR_GEN_MODE, &[mode])])]);
    // The kernel or the interface may have no IPv6.
    request(
        RouteNetlinkMessage::NewLink(with(link(name, None), LinkAttribute::Other(mode))),
        0,
        &[EAFNOSUPPORT, EINVAL],
    )
}

fn set_up(mut message: LinkMessage) -> LinkMessage {
    message.header.flags |= LinkFlags::Up;
    message.header.change_mask |= LinkFlags::Up;
    message
}

/// Creates an interface. Succeeds if one with this name already exists.
fn create(message: LinkMessage) -> NetlinkRequest<RouteNetlinkMessage> {
    request(
        RouteNetlinkMessage::NewLink(message),
        NLM_F_CREATE | NLM_F_EXCL,
        &[EEXIST],
    )
}

/// Changes an existing interface.
fn change(message: LinkMessage) -> NetlinkRequest<RouteNetlinkMessage> {
    request(RouteNetlinkMessage::NewLink(message), 0, &[])
}

/// Builds a request. The errno values in `tolerated` count as success.
fn request(message: RouteNetlinkMessage, flags: u16, tolerated: &'static [i32]) -> NetlinkRequest<RouteNetlinkMessage> {
    NetlinkRequest {
        message,
        flags,
        tolerated,
    }
}

fn family(address: IpAddr) -> AddressFamily {
    match address {
        IpAddr::V4(_) => AddressFamily::Inet,
        IpAddr::V6(_) => AddressFamily::Inet6,
    }
}

fn only_removes(step: &Step) -> bool {
    matches!(
        step,
        Step::LinkRemoved { .. }
            | Step::RouteRemoved(_)
            | Step::SourceRuleRemoved { .. }
            | Step::ForwardRemoved { .. }
            | Step::TunnelRemoved { .. }
            | Step::NeighbourRemoved { .. }
    )
}
