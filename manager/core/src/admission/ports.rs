//! Validation of published ports, within one service and against other services.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{EndpointMode, EndpointSpec, PortProtocol, PublishMode, Service, ServiceId, ServiceSpec};

use super::Problems;
use crate::limits::PORTS_PER_SERVICE;
use crate::store::Tables;

/// The published port of a spec that leaves the choice of the port to the swarm.
const AUTOMATIC_PORT: u16 = 0;

/// Checks the ports of one service, without regard to other services.
pub(super) fn check_endpoint(spec: &EndpointSpec, problems: &mut Problems) {
    problems.add_if(spec.ports.len() > PORTS_PER_SERVICE, || {
        format!(
            "EndpointSpec: too many published ports: {}, at most {PORTS_PER_SERVICE}; publish a smaller range, or use the \
             host network",
            spec.ports.len()
        )
    });
    let ingress = spec.ports.iter().filter(|port| port.mode == PublishMode::Ingress);
    problems.add_if(spec.mode == EndpointMode::DnsRoundRobin && ingress.count() > 0, || {
        "EndpointSpec: port published with ingress mode can't be used with dnsrr mode: publish with mode=host, or use \
         endpoint mode vip"
            .to_owned()
    });
    // The host addresses on which each combination of protocol and published port is bound so far.
    let mut seen: BTreeMap<_, BTreeSet<_>> = BTreeMap::new();
    for port in &spec.ports {
        problems.add_if(port.target_port == 0, || {
            "EndpointSpec: target port 0 is invalid: use the container's port, 1 to 65535".to_owned()
        });
        let published = port.published_port;
        let bindings = seen.entry((port.protocol, published)).or_default();
        let is_new = bindings.insert(&port.host_address);
        // A port without a host address is bound on all of them.
        let overlaps = bindings.len() > 1 && bindings.contains(&None);
        let is_duplicate = !is_new || overlaps;
        problems.add_if(published != AUTOMATIC_PORT && is_duplicate, || {
            format!("EndpointSpec: duplicate published ports provided: {published} is listed twice; publish it once")
        });
    }
}

/// The default manager port. It is reserved on every node because any node may be promoted.
const DEFAULT_MANAGER_PORT: u16 = 2377;

/// Rejects ports that nodes use for cluster traffic. A service on such a port would cut the nodes off from each other.
pub(super) fn check_reserved_ports(tables: &Tables, spec: &EndpointSpec, problems: &mut Problems) {
    let mut manager_ports = BTreeSet::from([DEFAULT_MANAGER_PORT]);
    for member in tables.members() {
        if let Some((_, port)) = member.address.rsplit_once(':')
            && let Ok(port) = port.parse::<u16>()
        {
            manager_ports.insert(port);
        }
    }
    let data_path_port = tables.cluster().map_or(0, |cluster| cluster.data_path_port);
    // The fallback VXLAN port and WireGuard's port lie at fixed distances from the data path port.
    let vxlan_ports = [data_path_port, data_path_port.saturating_sub(3)];
    let wireguard_port = data_path_port.saturating_add(1);
    for port in spec.ports.iter().filter(|port| port.published_port != AUTOMATIC_PORT) {
        let number = port.published_port;
        let is_udp = port.protocol == PortProtocol::Udp;
        let used_by = if manager_ports.contains(&number) {
            "managers"
        } else if is_udp && vxlan_ports.contains(&number) {
            "overlay networks"
        } else if is_udp && number == wireguard_port {
            "encrypted networks"
        } else {
            continue;
        };
        problems.add(format!(
            "port '{number}' can't be published: the swarm uses it for {used_by}; choose another"
        ));
    }
}

/// Rejects ports that another service already publishes. Two services may share a port in host mode; their tasks are
/// then never placed on the same node.
pub(super) fn check_conflicts(
    tables: &Tables,
    updated_service: Option<ServiceId>,
    spec: &EndpointSpec,
    problems: &mut Problems,
) {
    let mut users: BTreeMap<(PortProtocol, u16), Vec<(&Service, PublishMode)>> = BTreeMap::new();
    // Only the users of the requested ports are collected.
    for requested in &spec.ports {
        users.insert((requested.protocol, requested.published_port), Vec::new());
    }
    for service in tables.services().filter(|service| Some(service.id) != updated_service) {
        for port in service.spec.endpoint.ports.iter().chain(&service.endpoint.ports) {
            if let Some(users) = users.get_mut(&(port.protocol, port.published_port)) {
                users.push((&**service, port.mode));
            }
        }
    }
    for requested in spec.ports.iter().filter(|port| port.published_port != AUTOMATIC_PORT) {
        let port = requested.published_port;
        let Some(port_users) = users.get(&(requested.protocol, port)) else {
            continue;
        };
        let conflicts = |mode: PublishMode| mode == PublishMode::Ingress || requested.mode == PublishMode::Ingress;
        let Some((service, mode)) = port_users.iter().find(|(_, mode)| conflicts(*mode)) else {
            continue;
        };
        let port_kind = match mode {
            PublishMode::Ingress => "an ingress port",
            PublishMode::Host => "a host-published port",
        };
        let name = &service.spec.name;
        let id = service.id;
        problems.add(format!(
            "port '{port}' is already in use by service '{name}' ({id}) as {port_kind}"
        ));
    }
}

/// Returns the part of a spec that counts toward its size limit. Unnamed ingress ports have a fixed size and their own
/// limit. Host-mode ports count, because every task holds a copy.
pub(super) fn without_ingress_ports(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.endpoint
        .ports
        .retain(|port| port.mode == PublishMode::Host || !port.name.is_empty() || port.host_address.is_some());
    spec
}
