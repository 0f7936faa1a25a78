//! Validates the published services and groups their ports by protocol. It does no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{NodeId, PortProtocol};

use crate::config::stable_hash;
use crate::firewall::{IpFamily, PortGroup, PortKey};
use crate::{Backend, NetworkError, PublishedService};

/// Returns the port groups of all services, each under its lowest port.
pub(super) fn port_groups(
    services: &[PublishedService],
    node: NodeId,
) -> Result<BTreeMap<PortKey, PortGroup>, NetworkError> {
    let mut groups = BTreeMap::new();
    let mut seen = BTreeSet::new();
    for service in services {
        let mut by_protocol: BTreeMap<PortProtocol, BTreeMap<u16, u16>> = BTreeMap::new();
        for port in &service.ports {
            let is_duplicate = !seen.insert((port.protocol, port.published));
            if port.published == 0 || is_duplicate {
                return Err(NetworkError::Invalid {
                    field: "published port",
                    value: port.published.to_string(),
                    remedy: "give each service its own port, from 1 to 65535",
                });
            }
            by_protocol
                .entry(port.protocol)
                .or_default()
                .insert(port.published, port.target);
        }
        let mut tasks: Vec<_> = service
            .backends
            .iter()
            .map(|backend| (backend.task_id, backend.address))
            .collect();
        tasks.sort();
        for (protocol, ports) in by_protocol {
            let Some(&lowest) = ports.keys().next() else { continue };
            let mut backends: Vec<IpAddr> = tasks.iter().map(|(_, address)| *address).collect();
            // Each host starts at a different backend; otherwise one backend would get every host's first connection.
            if !backends.is_empty() {
                let start = stable_hash(format!("{node} {lowest}").as_bytes()) % backends.len() as u64;
                backends.rotate_left(start as usize);
            }
            groups.insert((protocol, lowest), PortGroup { ports, backends });
        }
    }
    Ok(groups)
}

/// Returns the tasks that do not listen on an IP family, with that family.
pub(super) fn not_listening(services: &[PublishedService]) -> BTreeSet<(IpAddr, IpFamily)> {
    let mut not_listening = BTreeSet::new();
    for backend in services.iter().flat_map(|service| &service.backends) {
        if let Some(family) = missing_family(backend) {
            not_listening.insert((backend.address, family));
        }
    }
    not_listening
}

/// Returns the first IP family that a task does not listen on.
fn missing_family(backend: &Backend) -> Option<IpFamily> {
    IpFamily::BOTH
        .into_iter()
        .find(|family| !backend.listening.accepts(*family == IpFamily::V4))
}
