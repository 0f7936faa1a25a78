//! Counts the used and free addresses of a network's subnets, for `Status` in network inspect.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_api::types::{Ipam, IpamConfig, NetworkResource, NetworkStatus, SubnetStatus};
use shoal_proto::model::{Cidr, Network, NodeView, ServiceView, Task, TaskState};

/// Adds the status to a network of one host, whose containers `resource` lists.
#[must_use]
pub fn with_local_status(mut resource: NetworkResource) -> NetworkResource {
    let endpoints = resource.containers.values();
    let addresses = endpoints.flat_map(|endpoint| [&endpoint.ipv4_address, &endpoint.ipv6_address]);
    let assigned: Vec<Cidr> = addresses.filter_map(|text| text.parse().ok()).collect();
    resource.status = Some(status(&resource.ipam, &assigned));
    resource
}

/// Returns the status of an overlay network, from its virtual IPs, unfinished tasks and standalone containers. Returns
/// `None` for the networks on which others have addresses too: `ingress`, and those that each host allocates.
#[must_use]
pub fn overlay_status(
    network: &Network,
    ipam: &Ipam,
    services: &[ServiceView],
    tasks: &[Task],
    nodes: &[NodeView],
) -> Option<NetworkStatus> {
    if network.spec.ingress || network.spec.per_host.is_some() {
        return None;
    }
    let mut assigned: Vec<Cidr> = Vec::new();
    for vip in services.iter().flat_map(|view| &view.service.endpoint.virtual_ips) {
        if vip.network == network.id {
            assigned.extend(network.addresses(vip.address));
        }
    }
    let unfinished = tasks.iter().filter(|task| task.status.state <= TaskState::Running);
    for attachment in unfinished.flat_map(|task| task.attachments.iter()) {
        if attachment.network == network.id {
            assigned.extend(network.addresses(attachment.address));
        }
    }
    for attachment in nodes.iter().flat_map(|view| view.node.attachments.values()) {
        if attachment.spec.network == network.id
            && let Some(address) = attachment.address()
        {
            assigned.extend(network.addresses(address));
        }
    }
    Some(status(ipam, &assigned))
}

fn status(ipam: &Ipam, assigned: &[Cidr]) -> NetworkStatus {
    let mut status = NetworkStatus::default();
    for config in &ipam.config {
        if let Ok(subnet) = config.subnet.parse() {
            let counts = subnet_status(subnet, config, assigned);
            status.ipam.subnets.insert(config.subnet.clone(), counts);
        }
    }
    status
}

fn subnet_status(subnet: Cidr, config: &IpamConfig, assigned: &[Cidr]) -> SubnetStatus {
    let mut used: BTreeSet<IpAddr> = assigned.iter().map(|cidr| cidr.address).collect();
    let reserved = config.auxiliary_addresses.values().chain([&config.gateway]);
    used.extend(reserved.filter_map(|text| text.parse::<IpAddr>().ok()));
    used.insert(subnet.network().address);
    if subnet.address.is_ipv4() {
        let (_, broadcast) = subnet.bounds();
        used.extend(subnet.address_from_bits(broadcast));
    }
    used.retain(|address| subnet.contains(*address));

    let range: Cidr = config.ip_range.parse().unwrap_or(subnet);
    let (first, last) = range.bounds();
    let capacity = (last - first).saturating_add(1);
    let used_in_range = used.iter().filter(|address| range.contains(**address)).count();
    SubnetStatus {
        ips_in_use: used.len() as u64,
        dynamic_ips_available: u64::try_from(capacity - used_in_range as u128).unwrap_or(u64::MAX),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reserved_and_assigned_addresses_are_in_use() {
        let assigned = ["10.0.0.2/24", "10.0.0.130/24", "fd00::2/48"].map(|text| text.parse::<Cidr>().unwrap());
        for (subnet, range, gateway, expected) in [
            ("10.0.0.0/24", "", "10.0.0.1", (5, 251)),
            ("10.0.0.0/24", "10.0.0.128/25", "10.0.0.1", (5, 126)),
            ("fd00::/48", "", "fd00::1", (3, u64::MAX)),
        ] {
            let config = IpamConfig {
                ip_range: range.to_owned(),
                gateway: gateway.to_owned(),
                ..IpamConfig::default()
            };
            let counts = subnet_status(subnet.parse().unwrap(), &config, &assigned);
            assert_eq!((counts.ips_in_use, counts.dynamic_ips_available), expected);
        }
    }
}
