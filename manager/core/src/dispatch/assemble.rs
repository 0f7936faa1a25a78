//! Entries of a worker's set, each from the tables.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::model::{
    HostAttachment, LocalNetwork, MountKind, NetworkAssignment, NetworkDriver, NetworkId, NetworkService, NetworkTask,
    Node, NodeId, NodeState, PeerEndpoints, PublicationState, PublishMode, Service, ServiceBackend, ServiceEndpoints,
    ServiceId, Task, TaskAssignment, TaskId, TaskState, Volume, VolumeAssignment, VolumeId,
};
use shoal_proto::template::{Allowance, Scope, TaskContext, Template};

use crate::admit::{is_encrypted, wished_mtu};
use crate::deciders::allocator::overlays;
use crate::deciders::condition::is_gone;
use crate::deciders::volumes::brief;
use crate::store::Tables;

/// The task, when it is the node's affair: from its placement until it is forgotten. A node that was given up for a
/// task does not get it back.
pub(super) fn task(tables: &Tables, node: NodeId, id: TaskId) -> Option<&Arc<Task>> {
    tables.task(id).filter(|task| is_assigned(task, node))
}

/// What the node is told of a task.
pub(super) fn assignment(tables: &Tables, task: &Task) -> TaskAssignment {
    let per_host: Vec<HostAttachment> = per_host(tables, task).collect();
    let mut told = task.clone();
    if let Some(driver) = tables.cluster().and_then(|cluster| cluster.spec.log_driver.as_ref()) {
        Arc::make_mut(&mut told.spec).log_driver.get_or_insert_with(|| driver.clone());
    }
    for volume in tables.task_volumes(task) {
        let mounts = Arc::make_mut(&mut told.spec).container.mounts.iter_mut().enumerate();
        for (_, mount) in mounts.filter(|(place, _)| volume.users[&task.id].mounts.contains(place)) {
            mount.kind = MountKind::Cluster { source: volume.id.to_string() };
        }
    }
    TaskAssignment { task: told, local_network: local_network(tables, task, &per_host), per_host }
}

/// The cluster volumes that a node is to mount, or to unmount.
pub(super) fn volumes(tables: &Tables, node: NodeId) -> BTreeMap<VolumeId, Arc<VolumeAssignment>> {
    let told = |volume: &Arc<Volume>| {
        let publication = volume.publications.get(&node)?;
        let is_attached =
            matches!(publication.state, PublicationState::Published | PublicationState::PendingNodeUnpublish);
        is_attached.then(|| (volume.id, Arc::new((brief(tables, volume), publication.clone()))))
    };
    tables.node_volumes(node).filter_map(told).collect()
}

/// The networks that a task is on, and that each host has for itself.
fn per_host<'a>(tables: &'a Tables, task: &'a Task) -> impl Iterator<Item = HostAttachment> + 'a {
    let wished = task.spec.networks.iter().filter_map(|wish| tables.network_wished(&wish.target));
    wished.filter_map(|network| {
        let (network, spec) = (network.id, &network.spec);
        Some(HostAttachment { network, name: spec.name.clone(), made: spec.per_host.clone()?, internal: spec.internal })
    })
}

/// At most one of the wishes is for the host's network, its bridge or none. Beside networks of the swarm the bridge leads
/// out, unless all of them are internal; those that each host has for itself lead out by themselves.
fn local_network(tables: &Tables, task: &Task, per_host: &[HostAttachment]) -> LocalNetwork {
    let wished = task.spec.networks.iter().find_map(|wish| match wish.target.as_str() {
        "none" => Some(LocalNetwork::None),
        "host" => Some(LocalNetwork::Host),
        target => match tables.network_wished(target).filter(|network| network.spec.per_host.is_none())?.spec.driver {
            NetworkDriver::Host => Some(LocalNetwork::Host),
            NetworkDriver::Bridge => Some(LocalNetwork::Bridge),
            NetworkDriver::Overlay => None,
        },
    });
    let mut overlays = overlays(tables, &task.spec).map(|(network, _)| network.spec.internal).peekable();
    let has_others = overlays.peek().is_some() || !per_host.is_empty();
    let needs_no_bridge = has_others && overlays.all(|internal| internal) && task.host_ports.is_empty();
    wished.unwrap_or(if needs_no_bridge { LocalNetwork::None } else { LocalNetwork::Bridge })
}

pub(super) fn is_assigned(task: &Task, node: NodeId) -> bool {
    let state = task.status.state;
    task.node == Some(node) && state >= TaskState::Assigned && state != TaskState::Orphaned
}

/// Whether the task answers for its service.
pub(super) fn is_backend(task: &Task) -> bool {
    can_answer(task) && task.desired == TaskState::Running && !task.status.draining
}

/// The tasks that answer for a service. Those of nodes that are down do only while there are no others: it may be just
/// their daemons that are away.
fn backends(tables: &Tables, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
    let is_lost = |task: &&Arc<Task>| task.node.is_some_and(|node| is_gone(tables, node));
    let all = move || tables.service_tasks(service).filter(|task| is_backend(task));
    let are_all_lost = all().all(|task| is_lost(&task));
    all().filter(move |task| are_all_lost || !is_lost(task))
}

/// Whether the task would answer for its service if it were asked.
pub(super) fn can_answer(task: &Task) -> bool {
    task.status.present_state() == TaskState::Running && !task.attachments.is_empty()
}

/// The networks and addresses that a placed task holds, and where.
pub(super) fn addresses_held(task: &Task) -> impl Iterator<Item = (NetworkId, NodeId, IpAddr)> {
    let placed = task.status.state >= TaskState::Assigned && !task.status.state.is_terminal();
    let node = task.node.filter(|_| placed);
    task.attachments.iter().filter_map(move |held| Some((held.network, node?, held.address.address)))
}

/// The networks that a node needs: the routing mesh's, and those of its tasks and guests.
pub(super) fn networks_needed(tables: &Tables, node: NodeId) -> BTreeSet<NetworkId> {
    let of_tasks = tables.node_tasks(node).flat_map(|task| addresses_held(task)).map(|(network, ..)| network);
    let of_guests = tables.node(node).into_iter().flat_map(|node| node.guest_addresses()).map(|(network, _)| network);
    of_tasks.chain(of_guests).chain(tables.ingress().map(|network| network.id)).collect()
}

/// The hosts that have something on a network.
pub(super) fn nodes_on(tables: &Tables, network: NetworkId) -> BTreeSet<NodeId> {
    let of_tasks = tables.network_tasks(network).flat_map(|task| addresses_held(task)).map(|(_, node, _)| node);
    let is_ingress = tables.ingress().is_some_and(|ingress| ingress.id == network);
    let has_guests = |node: &Node| node.guest_addresses().any(|(held, _)| held == network);
    of_tasks.chain(tables.nodes().filter(|node| is_ingress || has_guests(node)).map(|node| node.id)).collect()
}

/// The user's networks that a service is on.
pub(super) fn networks_of(tables: &Tables, service: &Service) -> BTreeSet<NetworkId> {
    let given = service.endpoint.virtual_ips.iter().map(|held| held.network);
    overlays(tables, &service.spec.task).map(|(network, _)| network.id).chain(given).collect()
}

pub(super) fn service_endpoints(
    tables: &Tables,
    suspects: &BTreeSet<NodeId>,
    id: ServiceId,
) -> Option<ServiceEndpoints> {
    let service = tables.service(id)?;
    let ingress = tables.ingress()?.id;
    let ports = service.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Ingress);
    let ports: Vec<_> = ports.filter(|port| port.published_port != 0).cloned().collect();
    if ports.is_empty() {
        return None;
    }
    let backend = |task: &Arc<Task>| {
        let (_, node, address) = addresses_held(task).find(|(network, ..)| *network == ingress)?;
        Some((task.id, ServiceBackend { address, node, listening: task.status.ports.listening }))
    };
    let mut backends: BTreeMap<_, _> = backends(tables, id).filter_map(backend).collect();
    leave_out(&mut backends, |backend| suspects.contains(&backend.node));
    Some(ServiceEndpoints { name: service.spec.name.clone(), ports, backends })
}

pub(super) fn network_service(
    tables: &Tables,
    suspects: &BTreeSet<NodeId>,
    (network, id): (NetworkId, ServiceId),
) -> Option<NetworkService> {
    let service = tables.service(id)?;
    let (_, wish) = overlays(tables, &service.spec.task).find(|(wished, _)| wished.id == network)?;
    let on_network = |task: &Arc<Task>| {
        let (_, node, address) = addresses_held(task).find(|(held, ..)| *held == network)?;
        let hostname = tables.node(node).and_then(|node| hostname(task, node));
        Some((
            task.id,
            NetworkTask { name: task.name(), hostname, address, node, listening: task.status.ports.listening },
        ))
    };
    let mut tasks: BTreeMap<_, _> = backends(tables, id).filter_map(on_network).collect();
    leave_out(&mut tasks, |task| suspects.contains(&task.node));
    Some(NetworkService {
        name: service.spec.name.clone(),
        aliases: wish.aliases.clone(),
        vip: service.endpoint.virtual_ips.iter().find(|held| held.network == network).map(|held| held.address.address),
        tasks,
    })
}

/// The host name that a task's service gives it.
fn hostname(task: &Task, node: &Node) -> Option<String> {
    let template = Template::parse(task.spec.container.hostname.as_ref()?, Scope::Spec).ok()?;
    template.expand(&TaskContext::new(task, &node.description), &mut Allowance::of_name()).ok()
}

/// Takes those out that are suspected, unless nobody would be left: suspicion may be wrong.
fn leave_out<T>(backends: &mut BTreeMap<TaskId, T>, is_suspect: impl Fn(&T) -> bool) {
    if backends.values().any(|backend| !is_suspect(backend)) {
        backends.retain(|_, backend| !is_suspect(backend));
    }
}

pub(super) fn peer_endpoints(tables: &Tables, (network, node): (NetworkId, NodeId)) -> Option<PeerEndpoints> {
    let stored = tables.node(node)?;
    let host = stored.data_path_address.parse().ok()?;
    let is_ingress = tables.ingress().is_some_and(|ingress| ingress.id == network);
    let own = stored.ingress_address.filter(|_| is_ingress).map(|address| address.address);
    let held = tables.node_tasks(node).flat_map(|task| addresses_held(task));
    let tasks = held.filter(|(held, ..)| *held == network).map(|(.., address)| address);
    let of_guests = stored.guest_addresses().filter(|(held, _)| *held == network).map(|(_, held)| held.address);
    let mut addresses: Vec<IpAddr> = own.into_iter().chain(tasks).chain(of_guests).collect();
    addresses.sort_unstable();
    let tunnels = tables.network(network).is_some_and(|network| is_encrypted(&network.spec));
    let tunnel_keys = if tunnels { stored.description.tunnel_keys.clone() } else { Vec::new() };
    (!addresses.is_empty()).then_some(PeerEndpoints {
        host,
        addresses,
        own,
        tunnel_keys,
        guests: guest_names(stored, network),
    })
}

/// What guests are found by; nobody is led to those of a node that is down.
fn guest_names(node: &Node, network: NetworkId) -> BTreeMap<IpAddr, Vec<String>> {
    let on_it = node.guests.values().filter(|guest| guest.wish.network == network);
    let on_it = on_it.filter(|_| node.status.state != NodeState::Down);
    on_it.filter_map(|guest| Some((guest.address()?.address, guest.wish.names.clone()))).collect()
}

/// A network as one node sees it. The routing mesh's comes to a node that has its address there.
pub(super) fn network(tables: &Tables, id: NetworkId, node: &Node) -> Option<NetworkAssignment> {
    let network = tables.network(id)?;
    let node_address = node.ingress_address.filter(|_| network.spec.ingress);
    if network.spec.ingress && node_address.is_none() {
        return None;
    }
    Some(NetworkAssignment {
        name: network.spec.name.clone(),
        ingress: network.spec.ingress,
        subnet: network.subnet?,
        further_subnets: network.further_subnets.clone(),
        vni: network.vni?,
        data_path_port: tables.cluster()?.data_path_port,
        node_address,
        mtu: wished_mtu(&network.spec),
        internal: network.spec.internal,
        encrypted: is_encrypted(&network.spec),
    })
}
