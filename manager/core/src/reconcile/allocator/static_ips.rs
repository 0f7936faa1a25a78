//! The virtual IPs that services choose with `shoal.virtual-ips`.
//!
//! The subnets of overlay networks do not overlap, so an address names its network.

use std::net::IpAddr;

use shoal_proto::model::{EndpointMode, Network, ServiceSpec};
use shoal_syntax::label::{self, LabelError, VIRTUAL_IPS};

use super::overlays;
use super::pool::{Pools, chosen_ips, is_host_address};
use crate::store::Tables;

/// Returns the address that the spec chooses on this network, if any.
pub(crate) fn chosen_ip(spec: &ServiceSpec, network: &Network) -> Option<IpAddr> {
    chosen_ips(spec).find(|address| has_configured_subnet(network, *address))
}

/// Returns whether the address is in a subnet that the user has set. One from the swarm's pools does not count, because
/// it may differ when the network is created again.
fn has_configured_subnet(network: &Network, address: IpAddr) -> bool {
    network.spec.ipam.iter().any(|config| config.subnet.contains(address))
}

/// Fails unless the service has, or can get, each address that it chooses.
pub(crate) fn check_virtual_ips(tables: &Tables, spec: &ServiceSpec) -> Result<(), LabelError> {
    let stored = tables.service_named(&spec.name);
    for entry in label::entries(&spec.labels, VIRTUAL_IPS) {
        let invalid = |fix: &str| Err(LabelError::invalid(VIRTUAL_IPS, entry, fix));
        let Ok(address) = entry.parse() else {
            return invalid("write an IP address");
        };
        let mut networks = overlays(tables, &spec.task).map(|(network, _)| network);
        let Some(network) = networks.find(|network| has_configured_subnet(network, address)) else {
            return invalid("attach the service to an overlay network whose configured subnet has this address");
        };
        if spec.endpoint.mode != EndpointMode::Vip {
            return invalid("use the endpoint mode vip");
        }
        if chosen_ip(spec, network) != Some(address) {
            return invalid("choose one address on each network");
        }
        if !network.subnets().any(|subnet| is_host_address(subnet, address)) {
            return invalid("use an address in the subnet other than its first and last");
        }
        let mut others = tables
            .services()
            .filter(|other| !other.spec.name.eq_ignore_ascii_case(&spec.name));
        if let Some(other) = others.find(|other| chosen_ips(&other.spec).any(|chosen| chosen == address)) {
            return invalid(&format!("service {} has this address: choose another", other.spec.name));
        }
        let is_already_held = stored.is_some_and(|service| {
            service
                .endpoint
                .virtual_ips
                .iter()
                .any(|vip| vip.address.address == address)
        });
        if !is_already_held && let Err(reason) = Pools::new(tables).claim(network, address) {
            return invalid(&format!(
                "{reason}; choose another, or remove the stack and deploy it again"
            ));
        }
    }
    Ok(())
}
