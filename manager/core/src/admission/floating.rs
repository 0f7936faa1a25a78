//! Keeps a floating address from taking an address that the swarm already uses.

use std::net::IpAddr;

use shoal_proto::model::{Cidr, ControlError, HostRoute, Labels, NetworkDriver, Node};

use super::Problems;
use crate::floating::advertised_address;
use crate::labels::floating::FloatingSettings;
use crate::names::display_name;
use crate::store::Tables;

/// Checks the addresses that an update adds.
pub(super) fn check_new_addresses(tables: &Tables, stored: &Labels, labels: &Labels) -> Result<(), ControlError> {
    let existing = FloatingSettings::from_labels(stored).unwrap_or_default().addresses;
    let requested = FloatingSettings::from_labels(labels).unwrap_or_default().addresses;
    let mut problems = Problems::default();
    for address in requested.into_iter().filter(|address| !existing.contains(address)) {
        if let Some(usage) = usage(tables, address) {
            problems.add(format!(
                "floating address {address} is {usage}: choose an unused address"
            ));
        }
    }
    problems.into_result()
}

/// Describes how the swarm already uses the address, if it does.
fn usage(tables: &Tables, address: IpAddr) -> Option<String> {
    if let Some(node) = tables.nodes().find(|node| has_address(node, address)) {
        return Some(format!("the address of node {}", display_name(node)));
    }
    let mut overlays = tables
        .networks()
        .filter(|network| network.spec.driver == NetworkDriver::Overlay);
    if let Some(network) = overlays.find(|network| network.subnets().any(|subnet| subnet.contains(address))) {
        return Some(format!("in a subnet of network {}", network.spec.name));
    }
    let mut routes = tables.nodes().flat_map(|node| &node.description.routes);
    let route = routes.find(|route| is_network_or_broadcast(route, address))?;
    Some(format!("the network or broadcast address of {}", route.subnet))
}

/// Returns whether the address is the first or the last of an IPv4 LAN. A /31 or a /32 reserves neither.
fn is_network_or_broadcast(route: &HostRoute, address: IpAddr) -> bool {
    let (first, last) = route.subnet.bounds();
    // The bounds are integers, so the address is converted through the subnet that contains only itself.
    let (address_bits, _) = Cidr::host(address).bounds();
    let is_lan = route.is_direct && route.subnet.contains(address) && last - first > 1;
    is_lan && address.is_ipv4() && [first, last].contains(&address_bits)
}

fn has_address(node: &Node, address: IpAddr) -> bool {
    let others = [&node.status.address, &node.data_path_address];
    advertised_address(node) == Some(address) || others.iter().any(|text| text.parse() == Ok(address))
}
