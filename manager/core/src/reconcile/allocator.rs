//! Allocates cluster-wide resources: published ports and network addresses.
//!
//! Allocations are stored in the objects that hold them and tracked by the store's indexes. The allocator keeps no
//! record of its own, so nothing can leak. Values are allocated round-robin so that a freed one is not reused at once.
//! Subnets are chosen when the network is created, in [`super::subnet`].
//!
//! A published port of 0 in a spec asks for a *dynamic* port, which the allocator chooses. `service.spec.endpoint` is
//! what a service requests now. `service.endpoint` is what was last allocated, with that request in its `spec`.

mod attachments;
mod pool;
mod static_ips;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    Endpoint, EndpointMode, Network, NetworkAttachment, NetworkAttachmentSpec, NetworkDriver, NetworkId, PortConfig,
    PortProtocol, PublishMode, Service, ServiceId, Task, TaskReason, TaskSpec, VirtualIp,
};

use super::compose::{awaits_predecessor, predecessor};
use crate::limits::DYNAMIC_PORTS;
use crate::plan::{Plan, Step};
use crate::predicates::needs_ingress;
use crate::store::Tables;

use pool::Pools;

pub use attachments::decide_attachments;
pub use pool::AllocatorCursor;
pub(crate) use pool::{NO_FREE_ADDRESS, exhausted_network};
pub(crate) use static_ips::{check_virtual_ips, chosen_ip};

/// Returns the overlay networks of a task spec in spec order, excluding the ingress network.
pub fn overlays<'a>(
    tables: &'a Tables,
    spec: &'a TaskSpec,
) -> impl Iterator<Item = (&'a Arc<Network>, &'a NetworkAttachmentSpec)> {
    let found = spec
        .networks
        .iter()
        .filter_map(|requested| Some((tables.resolve_network(&requested.target)?, requested)));
    found.filter(|(network, _)| network.spec.driver == NetworkDriver::Overlay && !network.spec.ingress)
}

/// Allocates the ports and virtual IPs of one service. Existing allocations are kept.
#[must_use]
pub fn decide_service(tables: &Tables, service: &Service, cursor: &mut AllocatorCursor) -> Plan {
    let mut plan = Plan::default();
    cursor.starved.remove(&service.id);
    if is_fully_allocated(tables, service) {
        return plan;
    }
    let Some(endpoint) = allocate_endpoint(tables, service, cursor) else {
        cursor.starved.insert(service.id);
        return plan;
    };
    plan.push(Step::Publish {
        service: service.id,
        endpoint: Box::new(endpoint),
    });
    plan
}

/// Returns the service's endpoint with all ports and virtual IPs allocated, or `None` if any is unavailable.
fn allocate_endpoint(tables: &Tables, service: &Service, cursor: &mut AllocatorCursor) -> Option<Endpoint> {
    let ports = allocate_ports(tables, service, cursor)?;
    let virtual_ips = virtual_ips(tables, service, cursor)?;
    Some(Endpoint {
        spec: service.spec.endpoint.clone(),
        ports,
        virtual_ips,
    })
}

/// Returns the requested ports with dynamic ones allocated, or `None` if any is unavailable.
fn allocate_ports(tables: &Tables, service: &Service, cursor: &mut AllocatorCursor) -> Option<Vec<PortConfig>> {
    let mut taken: BTreeSet<(PortProtocol, u16)> = BTreeSet::new();
    let requested_ports = &service.spec.endpoint.ports;
    let explicit = requested_ports.iter().filter(|port| port.published_port != 0);
    taken.extend(explicit.map(|port| (port.protocol, port.published_port)));
    // A rollback may request a port that another service has taken in the meantime.
    if requested_ports
        .iter()
        .any(|port| is_taken_by_other_service(tables, service.id, port))
    {
        return None;
    }
    let mut ports = Vec::new();
    for requested in requested_ports {
        let mut port = requested.clone();
        if port.mode == PublishMode::Ingress && port.published_port == 0 {
            let kept = previously_allocated_port(service, requested)
                .filter(|number| !taken.contains(&(requested.protocol, *number)));
            port.published_port = kept.or_else(|| free_port(tables, service.id, requested.protocol, &taken, cursor))?;
            taken.insert((port.protocol, port.published_port));
        }
        ports.push(port);
    }
    Some(ports)
}

/// Returns a virtual IP for each of the service's networks, or `None` if one is not available.
fn virtual_ips(tables: &Tables, service: &Service, cursor: &mut AllocatorCursor) -> Option<Vec<VirtualIp>> {
    let mut pools = Pools::new(tables);
    let mut allocated = Vec::new();
    for network in vip_networks(tables, service) {
        let kept = service.endpoint.virtual_ips.iter().find(|vip| vip.network == network);
        if let Some(kept) = kept.filter(|vip| !is_superseded(tables, service, vip)) {
            allocated.push(kept.clone());
            continue;
        }
        let stored = tables.network(network)?;
        let address = match chosen_ip(&service.spec, stored) {
            Some(chosen) => pools.claim(stored, chosen).ok()?,
            None => pools.take(network, cursor)?,
        };
        allocated.push(VirtualIp { network, address });
    }
    Some(allocated)
}

/// Returns whether the service's labels now choose a different virtual IP on the network of `vip`.
fn is_superseded(tables: &Tables, service: &Service, vip: &VirtualIp) -> bool {
    let chosen = tables
        .network(vip.network)
        .and_then(|network| chosen_ip(&service.spec, network));
    chosen.is_some_and(|chosen| chosen != vip.address.address)
}

/// Returns the networks on which the service needs a virtual IP.
fn vip_networks<'a>(tables: &'a Tables, service: &'a Service) -> impl Iterator<Item = NetworkId> + 'a {
    let has_vip = service.spec.endpoint.mode == EndpointMode::Vip;
    overlays(tables, &service.spec.task)
        .filter(move |_| has_vip)
        .map(|(network, _)| network.id)
}

fn is_taken_by_other_service(tables: &Tables, own: ServiceId, port: &PortConfig) -> bool {
    port.mode == PublishMode::Ingress
        && port.published_port != 0
        && tables
            .publisher(port.protocol, port.published_port)
            .is_some_and(|owner| owner != own)
}

/// Returns whether the service has all the ports and virtual IPs that its current spec requires.
fn is_fully_allocated(tables: &Tables, service: &Service) -> bool {
    let held = &service.endpoint.virtual_ips;
    has_ports(service)
        && vip_networks(tables, service).eq(held.iter().map(|vip| vip.network))
        && !held.iter().any(|vip| is_superseded(tables, service, vip))
}

/// Returns whether all ports of the service's current spec are allocated.
fn has_ports(service: &Service) -> bool {
    if service.endpoint.spec != service.spec.endpoint {
        return false;
    }
    let numbered = |port: &PortConfig| port.mode == PublishMode::Host || port.published_port != 0;
    service.endpoint.ports.len() == service.spec.endpoint.ports.len() && service.endpoint.ports.iter().all(numbered)
}

/// Explains why the service's ports cannot be allocated and how to fix it. Returns `None` if they can.
pub(crate) fn port_allocation_error(tables: &Tables, service: &Service) -> Option<String> {
    allocate_ports(tables, service, &mut AllocatorCursor::default())
        .is_none()
        .then(|| service_allocation_error(tables, service))
}

/// Returns the number that a dynamic port had before, so that an update keeps it.
///
/// The port may also have been given explicitly with a number in the dynamic range. That happens after a migration from
/// Docker, which writes the numbers that Docker had allocated into the specs.
fn previously_allocated_port(service: &Service, requested: &PortConfig) -> Option<u16> {
    let previous_ports = || service.endpoint.spec.ports.iter().zip(&service.endpoint.ports);
    let was_explicit = |old: &PortConfig| {
        if !DYNAMIC_PORTS.contains(&old.published_port) {
            return false;
        }
        let as_dynamic = PortConfig {
            published_port: 0,
            ..old.clone()
        };
        as_dynamic == *requested && !service.spec.endpoint.ports.contains(old)
    };
    let unchanged = previous_ports().find(|(old, _)| *old == requested);
    unchanged
        .or_else(|| previous_ports().find(|(old, _)| was_explicit(old)))
        .map(|(_, allocated)| allocated.published_port)
        .filter(|number| *number != 0)
}

/// Returns the next free dynamic port after the last allocated one, wrapping around, and advances the cursor.
fn free_port(
    tables: &Tables,
    service: ServiceId,
    protocol: PortProtocol,
    taken: &BTreeSet<(PortProtocol, u16)>,
    cursor: &mut AllocatorCursor,
) -> Option<u16> {
    let after = cursor
        .ports
        .get(&protocol)
        .map_or(*DYNAMIC_PORTS.start(), |last| last + 1);
    let candidates = (after..=*DYNAMIC_PORTS.end()).chain(DYNAMIC_PORTS);
    let is_free = |port: &u16| {
        !taken.contains(&(protocol, *port)) && tables.publisher(protocol, *port).is_none_or(|owner| owner == service)
    };
    let port = candidates.into_iter().find(is_free)?;
    cursor.ports.insert(protocol, port);
    Some(port)
}

/// Allocates an ingress address to each node that lacks one. If there is no ingress network, releases the addresses
/// from the previous one.
#[must_use]
pub fn decide_nodes(tables: &Tables, cursor: &mut AllocatorCursor) -> Plan {
    let mut plan = Plan::default();
    let Some(ingress) = tables.ingress().map(|network| network.id) else {
        plan.steps.extend(
            tables
                .addressed_nodes()
                .map(|node| Step::SetIngressAddress { node, address: None }),
        );
        return plan;
    };
    let mut pools = Pools::new(tables);
    for node in tables.unaddressed_nodes() {
        let Some(address) = pools.take(ingress, cursor) else {
            break;
        };
        plan.push(Step::SetIngressAddress {
            node,
            address: Some(address),
        });
    }
    plan
}

/// Allocates addresses to new tasks and makes them ready for scheduling, until the plan is full. Tasks that need no
/// address are made ready at once.
#[must_use]
pub fn decide_tasks(tables: &Tables, cursor: &mut AllocatorCursor) -> Plan {
    let mut plan = Plan::default();
    let mut pools = Pools::new(tables);
    // If allocation fails for one task, it fails for every task with the same spec.
    let mut errors: BTreeMap<_, String> = BTreeMap::new();
    for task in tables.new_tasks().filter(|task| crate::predicates::is_live(task)) {
        if plan.is_full() {
            break;
        }
        if awaits_predecessor(tables, task) {
            continue;
        }
        let Some(service) = tables.service(task.service) else {
            plan.push(Step::Admit {
                task: task.id,
                attachments: Vec::new(),
            });
            continue;
        };
        let spec_key = (task.service, task.spec_version);
        if let Some(error) = errors.get(&spec_key) {
            set_address_error(task, error, &mut plan);
            continue;
        }
        match attachments(tables, service, task, &mut pools, cursor) {
            Ok(attachments) => plan.push(Step::Admit {
                task: task.id,
                attachments,
            }),
            Err(error) => {
                set_address_error(task, &error, &mut plan);
                errors.insert(spec_key, error);
            }
        }
    }
    plan
}

/// Records why a task has no addresses, unless it has that error already.
fn set_address_error(task: &Task, error: &str, plan: &mut Plan) {
    if task.status.error != error {
        plan.push(Step::SetError {
            task: task.id,
            reason: TaskReason::Address,
            error: error.to_owned(),
        });
    }
}

/// Allocates an address on each of the task's networks. The error explains what is missing and how to fix it.
fn attachments(
    tables: &Tables,
    service: &Service,
    task: &Task,
    pools: &mut Pools<'_>,
    cursor: &mut AllocatorCursor,
) -> Result<Vec<NetworkAttachment>, String> {
    // Each network, with the task's aliases on it.
    let mut networks: Vec<(&Network, &[String])> = Vec::new();
    if needs_ingress(service) {
        let ingress = tables
            .ingress()
            .ok_or("service needs ingress network, but no ingress network is present")?;
        networks.push((ingress, &[]));
    }
    for requested in &task.spec.networks {
        let is_local = matches!(requested.target.as_str(), "host" | "bridge" | "none");
        if !is_local && tables.resolve_network(&requested.target).is_none() {
            let target = &requested.target;
            return Err(format!(
                "network {target} was removed: update the service to use existing networks"
            ));
        }
    }
    networks
        .extend(overlays(tables, &task.spec).map(|(network, requested)| (&**network, requested.aliases.as_slice())));
    if !networks.is_empty() && !is_fully_allocated(tables, service) {
        return Err(service_allocation_error(tables, service));
    }
    let mut allocated = Vec::new();
    // A task that continues a Compose container inherits its addresses if they are free. The names of a Compose service
    // resolve to its tasks, and programs such as nginx resolve them only once.
    let earlier: &[NetworkAttachment] = match predecessor(tables, task) {
        Some(earlier_task) => &earlier_task.attachments,
        None => &[],
    };
    for (network, aliases) in networks {
        let previous = earlier.iter().find(|held| held.network == network.id);
        let inherited = previous.and_then(|held| pools.claim(network, held.address.address).ok());
        let Some(address) = inherited.or_else(|| pools.take(network.id, cursor)) else {
            pools.release(&allocated);
            return Err(pools.exhaustion_message(network));
        };
        allocated.push(NetworkAttachment {
            network: network.id,
            address,
            aliases: aliases.to_vec(),
        });
    }
    Ok(allocated)
}

/// Explains which allocation the service lacks and how to fix it.
fn service_allocation_error(tables: &Tables, service: &Service) -> String {
    let taken = service
        .spec
        .endpoint
        .ports
        .iter()
        .find(|port| is_taken_by_other_service(tables, service.id, port));
    if let Some(port) = taken {
        return format!(
            "port {} is published by another service: choose another one",
            port.published_port
        );
    }
    if !has_ports(service) {
        let (first, last) = DYNAMIC_PORTS.into_inner();
        return format!("no free port: all of {first}-{last} are published; specify a port, or remove a service");
    }
    if let Err(error) = check_virtual_ips(tables, &service.spec) {
        return error.to_string();
    }
    let lacks = |network: &NetworkId| !service.endpoint.virtual_ips.iter().any(|vip| vip.network == *network);
    let network = vip_networks(tables, service)
        .find(lacks)
        .and_then(|network| tables.network(network));
    network.map_or_else(
        || "the service's addresses are being allocated".to_owned(),
        |network| Pools::new(tables).exhaustion_message(network),
    )
}
