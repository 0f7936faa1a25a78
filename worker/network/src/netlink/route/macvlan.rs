//! Builds requests for macvlan, ipvlan and VLAN interfaces.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::RouteNetlinkMessage;
use netlink_packet_route::link::{
    InfoData, InfoIpVlan, InfoKind, InfoMacVlan, InfoVlan, IpVlanFlags, IpVlanMode, LinkAttribute, MacVlanMode,
};

use super::{NetlinkRequest, Rejection, RouteChannel, create, link, request};
use crate::plan::Step;
use crate::{IpvlanFlag, IpvlanMode, LinkSharing, MacvlanMode};

impl RouteChannel {
    /// Builds the request for a `Subinterface` or `Vlan` step. The former needs `inside`, the container's namespace.
    pub(super) fn subinterface_request(
        &mut self,
        step: &Step,
        inside: Option<&OwnedFd>,
    ) -> Result<NetlinkRequest<RouteNetlinkMessage>, Rejection> {
        Ok(match step {
            Step::Subinterface { parent, .. } => shared_subinterface(step, self.index(parent)?, inside)?,
            Step::Vlan { name, parent, number } => vlan(name, self.index(parent)?, *number),
            _ => return Err(io::Error::from(io::ErrorKind::InvalidInput).into()),
        })
    }
}

/// Creates a macvlan or ipvlan interface in `namespace` on a parent in this namespace.
fn shared_subinterface(
    step: &Step,
    parent: u32,
    namespace: Option<&OwnedFd>,
) -> io::Result<NetlinkRequest<RouteNetlinkMessage>> {
    let namespace = namespace.ok_or(io::ErrorKind::InvalidInput)?;
    let Step::Subinterface {
        sharing,
        inside: name,
        index,
        mac,
        mtu,
        ..
    } = step
    else {
        return Err(io::ErrorKind::InvalidInput.into());
    };
    let mut message = link(name, Some(kind(*sharing)));
    message.header.index = *index;
    message.attributes.extend([
        LinkAttribute::Link(parent),
        LinkAttribute::NetNsFd(namespace.as_raw_fd()),
        LinkAttribute::Mtu(*mtu),
    ]);
    if let Some(mac) = mac {
        message.attributes.push(LinkAttribute::Address(mac.0.to_vec()));
    }
    Ok(request(
        RouteNetlinkMessage::NewLink(message),
        NLM_F_CREATE | NLM_F_EXCL,
        &[],
    ))
}

/// Creates a VLAN interface.
fn vlan(name: &str, parent: u32, number: u16) -> NetlinkRequest<RouteNetlinkMessage> {
    let data = InfoData::Vlan(vec![InfoVlan::Id(number)]);
    let mut message = link(name, Some((InfoKind::Vlan, Some(data))));
    message.attributes.push(LinkAttribute::Link(parent));
    create(message)
}

fn kind(sharing: LinkSharing) -> (InfoKind, Option<InfoData>) {
    match sharing {
        LinkSharing::Macvlan(mode) => {
            let mode = match mode {
                MacvlanMode::Bridge => MacVlanMode::Bridge,
                MacvlanMode::Private => MacVlanMode::Private,
                MacvlanMode::Vepa => MacVlanMode::Vepa,
                MacvlanMode::Passthru => MacVlanMode::Passthrough,
            };
            (
                InfoKind::MacVlan,
                Some(InfoData::MacVlan(vec![InfoMacVlan::Mode(mode)])),
            )
        }
        LinkSharing::Ipvlan(mode, flag) => {
            let mode = match mode {
                IpvlanMode::L2 => IpVlanMode::L2,
                IpvlanMode::L3 => IpVlanMode::L3,
                IpvlanMode::L3s => IpVlanMode::L3S,
            };
            let flag = match flag {
                IpvlanFlag::Bridge => IpVlanFlags::empty(),
                IpvlanFlag::Private => IpVlanFlags::Private,
                IpvlanFlag::Vepa => IpVlanFlags::Vepa,
            };
            (
                InfoKind::IpVlan,
                Some(InfoData::IpVlan(vec![InfoIpVlan::Mode(mode), InfoIpVlan::Flags(flag)])),
            )
        }
    }
}
