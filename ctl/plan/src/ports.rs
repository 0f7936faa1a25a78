//! Handles the ports that are published on a single address: finds the node that has the address, and tells the user
//! where those ports and the services' state are.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_api::types::{Home, PortConfig, PortProtocol, ServiceSpec};
use shoal_compose::Stack;

use crate::facts::SwarmFacts;

/// The ports of a service that the summary names. A range may have thousands.
const NAMED_PORTS_MAX: usize = 4;

/// Returns the service's ports that are published on one address, and not on all.
pub(crate) fn bound_ports(spec: &ServiceSpec) -> impl Iterator<Item = &PortConfig> {
    spec.endpoint_spec
        .iter()
        .flat_map(|endpoint| &endpoint.ports)
        .filter(|port| !port.host_ip.is_empty())
}

/// Returns whether the port is published on a loopback address, which says nothing about the node.
fn is_loopback(port: &PortConfig) -> bool {
    port.host_ip
        .parse::<IpAddr>()
        .is_ok_and(|address| address.is_loopback())
}

/// Returns the ID of the node that is known by the address of one of the service's ports.
pub(crate) fn node_with_address<'a>(spec: &ServiceSpec, swarm: &'a SwarmFacts) -> Option<&'a str> {
    let mut ports = bound_ports(spec).filter(|port| !is_loopback(port));
    ports
        .find_map(|port| swarm.nodes.iter().find(|node| node.status.addr == port.host_ip))
        .map(|node| node.id.as_str())
}

/// Returns lines that say on which nodes the state lives, and where the ports with an address are.
#[must_use]
pub fn describe_homes(stack: &Stack, homes: &[Home], swarm: &SwarmFacts) -> Vec<String> {
    let mut lines = Vec::new();
    let mut by_node: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for home in homes {
        if let Some(service) = stack.services.iter().find(|service| service.spec.name == home.service) {
            by_node.entry(&home.hostname).or_default().push(&home.service);
            lines.extend(
                bound_ports(&service.spec)
                    .take(NAMED_PORTS_MAX)
                    .map(|port| describe_port(port, home, swarm)),
            );
        }
    }
    for (node, services) in by_node {
        lines.push(format!("The state of {} lives on {node}", services.join(", ")));
    }
    lines
}

fn describe_port(port: &PortConfig, home: &Home, swarm: &SwarmFacts) -> String {
    let PortConfig {
        host_ip,
        published_port,
        target_port,
        ..
    } = port;
    let Home { service, hostname, .. } = home;
    let mut line = format!("Port {target_port} of {service} is open only at {host_ip} on {hostname}");
    let is_here = swarm.client_node.as_ref() == Some(&home.node_id);
    if !is_here && is_loopback(port) && port.protocol == PortProtocol::Tcp {
        line += &format!("; from here, run `shoal service port-forward {service} {published_port}:{target_port}`");
    }
    line
}
