//! Looks up the host's interfaces, above all the underlay: the interface that carries overlay traffic to other hosts.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv6Addr};

use crate::NetworkError;
use crate::error::kernel;
use crate::executor::Executor;
use crate::limits::DEFAULT_UNDERLAY_MTU;
use crate::netlink::FoundLink;
use crate::plan::Underlay;

pub(super) fn link_names(executor: &mut Executor) -> Result<BTreeSet<String>, NetworkError> {
    let links = executor.routes.links().map_err(kernel("list links"))?;
    Ok(links.into_iter().map(|link| link.name).collect())
}

/// Returns the interface that has the data path address, or `None` if the address belongs to a NAT device in front of
/// this host.
pub(super) fn underlay_link(executor: &mut Executor, address: IpAddr) -> Result<Option<FoundLink>, NetworkError> {
    executor
        .routes
        .link_of_address(address)
        .map_err(kernel("list addresses"))
}

/// Returns the MTU of the underlay interface in bytes, or a default if there is no such interface or it is the
/// loopback.
pub(super) fn underlay_mtu(link: Option<&FoundLink>) -> u32 {
    match link {
        Some(link) if link.name != "lo" => link.mtu,
        // The loopback MTU is far larger than that of any real interface.
        _ => DEFAULT_UNDERLAY_MTU,
    }
}

/// Looks up the underlay interface and returns its MTU in bytes, before any VXLAN or WireGuard overhead is subtracted.
pub(super) fn read_underlay_mtu(executor: &mut Executor, address: IpAddr) -> Result<u32, NetworkError> {
    let link = underlay_link(executor, address)?;
    Ok(underlay_mtu(link.as_ref()))
}

/// Returns the underlay of an unencrypted network, given the data path's address and port.
pub(super) fn plain_underlay(executor: &mut Executor, address: IpAddr, port: u16) -> Result<Underlay, NetworkError> {
    // Behind NAT, the host does not have the address, so the kernel must choose the source of each packet.
    let local = if underlay_link(executor, address)?.is_some() {
        Some(address)
    } else if address.is_ipv6() {
        // A VXLAN device needs a local address to select its IP family.
        Some(IpAddr::V6(Ipv6Addr::UNSPECIFIED))
    } else {
        None
    };
    Ok(Underlay {
        local,
        port,
        device: None,
    })
}
