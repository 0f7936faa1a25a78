//! The ports that are published on one address: which node has the address, and how to reach them.

use std::net::IpAddr;

use shoal_api::types::{Home, PortConfig, PortProtocol, ServiceSpec};

use super::site::Site;
use crate::output::console::note;

/// The ports of a service that the summary names. A range may have thousands.
const NAMED_PORTS_MAX: usize = 4;

fn bound_ports(spec: &ServiceSpec) -> impl Iterator<Item = &PortConfig> {
    spec.endpoint_spec.iter().flat_map(|endpoint| &endpoint.ports).filter(|port| !port.host_ip.is_empty())
}

/// Every node has it, and only that node reaches it.
fn is_loopback(port: &PortConfig) -> bool {
    port.host_ip.parse::<IpAddr>().is_ok_and(|address| address.is_loopback())
}

/// Returns the ID of the node that is known by the address of one of the service's ports.
pub(super) fn node_with_address<'a>(spec: &ServiceSpec, site: &'a Site) -> Option<&'a String> {
    let mut ports = bound_ports(spec).filter(|port| !is_loopback(port));
    ports.find_map(|port| site.nodes.iter().find(|node| node.status.addr == port.host_ip)).map(|node| &node.id)
}

pub(super) fn report(spec: &ServiceSpec, home: &Home, site: &Site) {
    let is_here = site.node.as_ref() == Some(&home.node_id);
    for port in bound_ports(spec).take(NAMED_PORTS_MAX) {
        let PortConfig { host_ip, published_port, target_port, .. } = port;
        let mut line = format!("Port {target_port} of {} is open only at {host_ip} on {}", spec.name, home.hostname);
        if !is_here && is_loopback(port) && port.protocol == PortProtocol::Tcp {
            line +=
                &format!("; from here, run `shoal service port-forward {} {published_port}:{target_port}`", spec.name);
        }
        note(&line);
    }
}
