//! Builds the entries of a worker's assignment set from the store.
//!
//! A *backend* is a task that receives its service's connections. During a canary deployment, each backend is on the
//! stable or the canary [`Side`]. A *lost* task is one whose node the managers cannot reach, and a *suspect* is a node
//! that its peers cannot reach.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::model::{
    HostAttachment, LocalNetwork, MountKind, NetworkAssignment, NetworkDriver, NetworkId, NetworkService, NetworkTask,
    Node, NodeId, NodeState, PeerEndpoints, PublicationState, PublishMode, Service, ServiceBackend, ServiceEndpoints,
    ServiceId, Side, Task, TaskAssignment, TaskId, TaskState, Volume, VolumeAssignment, VolumeId,
};
use shoal_proto::template::{Budget, Scope, TaskContext, Template};

use crate::backups::slot::{has_standby, is_withheld};
use crate::labels::network_options::{is_encrypted, requested_mtu};
use crate::predicates::{is_lost, keeps_tunnel};
use crate::reconcile::allocator::{chosen_ip, overlays};
use crate::reconcile::compose::inherits_files;
use crate::reconcile::isolation;
use crate::reconcile::readiness::route_check;
use crate::reconcile::volumes::plugin_view;
use crate::store::{Slot, Tables};

/// Returns the task if it belongs in the node's assignments, which it does from assignment until deletion. An orphaned
/// task is never sent again.
pub(super) fn task(tables: &Tables, node: NodeId, id: TaskId) -> Option<&Arc<Task>> {
    tables
        .task(id)
        .filter(|task| is_assigned(task, node) && !is_withheld(tables, task))
        .filter(|task| isolation::may_send(tables, &task.spec, node))
}

/// Builds the assignment for a task.
pub(super) fn assignment(tables: &Tables, task: &Task) -> TaskAssignment {
    let per_host: Vec<HostAttachment> = per_host(tables, task).collect();
    let mut sent = task.clone();
    if let Some(driver) = tables.cluster().and_then(|cluster| cluster.spec.log_driver.as_ref()) {
        Arc::make_mut(&mut sent.spec)
            .log_driver
            .get_or_insert_with(|| driver.clone());
    }
    resolve_cluster_mounts(tables, task, &mut sent);
    if tables.is_drill() {
        let spec = Arc::make_mut(&mut sent.spec);
        isolation::restrict(spec);
        isolation::protect_host(tables, task, &mut spec.container.mounts);
    }
    let previous_spec = tables
        .service(task.service)
        .and_then(|service| service.previous_spec.as_ref());
    let rollback_image = previous_spec.map(|spec| spec.task.container.image.clone());
    // The first image of a spec is the container's own, and the others are those of its mounts.
    let rollback_mount_images = previous_spec
        .iter()
        .flat_map(|spec| spec.task.container.images().skip(1).cloned());
    TaskAssignment {
        task: sent,
        local_network: local_network(tables, task, &per_host),
        per_host,
        rollback_image,
        rollback_mount_images: rollback_mount_images.collect(),
        has_standby: has_standby(tables, task),
        reports_cpu: reports_cpu(tables, task),
        reports_activity: false,
        route_check: route_check(tables, task),
        has_open_requests: false,
        inherits_files: inherits_files(tables, task),
        blocks_egress: tables.is_drill(),
    }
}

/// Points each cluster mount in `sent`, the worker's copy of `task`, at the volume that was chosen for it. The stored
/// mount may only name a group of volumes.
fn resolve_cluster_mounts(tables: &Tables, task: &Task, sent: &mut Task) {
    for volume in tables.task_volumes(task) {
        let mounts = &mut Arc::make_mut(&mut sent.spec).container.mounts;
        for (index, mount) in mounts.iter_mut().enumerate() {
            if volume.users[&task.id].mounts.contains(&index) {
                mount.kind = MountKind::Cluster {
                    source: volume.id.to_string(),
                };
            }
        }
    }
}

pub(super) fn reports_cpu(tables: &Tables, task: &Task) -> bool {
    tables
        .service(task.service)
        .is_some_and(|service| needs_task_samples(service))
}

/// Returns whether the service's autoscaling needs the CPU usage of its tasks.
pub(super) fn needs_task_samples(service: &Service) -> bool {
    service
        .autoscale()
        .is_some_and(|settings| settings.cpu.is_some() || settings.idle.is_some())
}

/// Returns the cluster volumes that a node must mount or unmount.
pub(super) fn volumes(tables: &Tables, node: NodeId) -> BTreeMap<VolumeId, Arc<VolumeAssignment>> {
    let entry = |volume: &Arc<Volume>| {
        let publication = volume.publications.get(&node)?;
        let is_attached = matches!(
            publication.state,
            PublicationState::Published | PublicationState::PendingNodeUnpublish
        );
        is_attached.then(|| (volume.id, Arc::new((plugin_view(tables, volume), publication.clone()))))
    };
    tables.node_volumes(node).filter_map(entry).collect()
}

/// Returns the task's per-host networks: those that each node creates for itself, unlike overlays.
fn per_host<'a>(tables: &'a Tables, task: &'a Task) -> impl Iterator<Item = HostAttachment> + 'a {
    let requested = task
        .spec
        .networks
        .iter()
        .filter_map(|attachment| tables.resolve_network(&attachment.target));
    requested.filter_map(|network| {
        let spec = &network.spec;
        Some(HostAttachment {
            network: network.id,
            name: spec.name.clone(),
            config: spec.per_host.clone()?,
            internal: spec.internal,
            spec: spec.configures_each_host().then(|| Box::new(spec.clone())),
        })
    })
}

/// Chooses which of the predefined networks `host`, `bridge` and `none` the task gets. Its spec may request one.
/// Otherwise it gets the bridge if it has no network, publishes a host port, or needs egress for an overlay that is not
/// internal. Per-host networks provide their own egress.
fn local_network(tables: &Tables, task: &Task, per_host: &[HostAttachment]) -> LocalNetwork {
    let requested = task
        .spec
        .networks
        .iter()
        .find_map(|attachment| predefined_network(tables, &attachment.target));
    if let Some(requested) = requested {
        return requested;
    }
    let mut overlays = overlays(tables, &task.spec).peekable();
    let has_networks = overlays.peek().is_some() || !per_host.is_empty();
    let needs_egress = overlays.any(|(network, _)| !network.spec.internal);
    if !has_networks || needs_egress || !task.host_ports.is_empty() {
        LocalNetwork::Bridge
    } else {
        LocalNetwork::None
    }
}

/// Returns the local network that `target` selects, or `None` unless it is `host`, `bridge` or `none`.
fn predefined_network(tables: &Tables, target: &str) -> Option<LocalNetwork> {
    match target {
        "none" => return Some(LocalNetwork::None),
        "host" => return Some(LocalNetwork::Host),
        _ => {}
    }
    let spec = &tables.resolve_network(target)?.spec;
    if spec.per_host.is_some() {
        return None;
    }
    match spec.driver {
        NetworkDriver::Host => Some(LocalNetwork::Host),
        NetworkDriver::Bridge => Some(LocalNetwork::Bridge),
        NetworkDriver::Overlay => None,
    }
}

pub(super) fn is_assigned(task: &Task, node: NodeId) -> bool {
    let state = task.status.state;
    task.node == Some(node) && state >= TaskState::Assigned && state != TaskState::Orphaned
}

/// Returns whether the task is a load-balancing backend of its service.
pub(super) fn is_backend(task: &Task) -> bool {
    can_serve(task) && task.desired == TaskState::Running && !is_leaving(task)
}

/// Returns whether the task's worker is about to stop it. A task that starts again after a reboot is also marked as
/// draining, but is not leaving.
pub(super) fn is_leaving(task: &Task) -> bool {
    task.status.draining && !task.status.is_restarting()
}

/// Returns whether the task gets no connections because its slot has a ready task.
///
/// With Compose's life cycle, a task is a backend before it is ready. Preferring the ready task keeps a start-first
/// update from losing connections.
fn yields_to_ready_task(tables: &Tables, task: &Task) -> bool {
    let is_ready = |other: &&Arc<Task>| is_backend(other) && !other.status.runs_unready() && !is_lost(tables, other);
    task.status.runs_unready() && tables.slot_tasks((task.service, Slot::of(task))).iter().any(is_ready)
}

/// Returns whether the task's own names resolve although it is not a backend yet, so that replicas can find each other
/// before they are healthy. A hostname from the spec may be known to its peers, so it resolves from assignment on.
pub(super) fn is_starting(task: &Task) -> bool {
    let resolves_from = if task.spec.container.hostname.is_some() {
        TaskState::Assigned
    } else {
        TaskState::Starting
    };
    task.desired == TaskState::Running && (resolves_from..TaskState::Running).contains(&task.status.effective_state())
}

/// Returns whether the task's worker has yet to start its container.
pub(super) fn is_preparing(task: &Task) -> bool {
    task.status.state < TaskState::Starting
}

/// Returns the backends of one version of a service. Lost stable tasks are included only if there are no others,
/// because they may still be running.
pub(super) fn backends(tables: &Tables, service: ServiceId, side: Side) -> impl Iterator<Item = &Arc<Task>> {
    let candidates = || backends_with_lost(tables, service, side);
    let are_all_lost = side == Side::Stable && candidates().all(|task| is_lost(tables, task));
    candidates().filter(move |task| are_all_lost || !is_lost(tables, task))
}

/// Like [`backends`], but always includes the lost tasks.
fn backends_with_lost(tables: &Tables, service: ServiceId, side: Side) -> impl Iterator<Item = &Arc<Task>> {
    let stored = tables.service(service);
    let wants_canary = side == Side::Canary;
    let is_canary = move |task: &Task| stored.is_some_and(|service| service.is_canary_slot(task.slot));
    tables
        .service_tasks(service)
        .filter(move |task| is_backend(task) && is_canary(task) == wants_canary && !yields_to_ready_task(tables, task))
}

/// Returns whether the task could serve connections if it were sent any.
pub(super) fn can_serve(task: &Task) -> bool {
    let is_up = task.status.effective_state() == TaskState::Running || task.status.runs_unready();
    is_up && !task.attachments.is_empty()
}

/// Returns the network, node and address of each attachment of an assigned, non-terminal task.
pub(super) fn task_addresses(task: &Task) -> impl Iterator<Item = (NetworkId, NodeId, IpAddr)> {
    let is_active = task.status.state >= TaskState::Assigned && !task.status.state.is_terminal();
    let node = if is_active { task.node } else { None };
    task.attachments
        .iter()
        .filter_map(move |attachment| Some((attachment.network, node?, attachment.address.address)))
}

/// Returns the networks that a node needs: ingress, and those of its tasks and standalone containers.
pub(super) fn networks_needed(tables: &Tables, node: NodeId) -> BTreeSet<NetworkId> {
    let of_tasks = tables
        .node_tasks(node)
        .flat_map(|task| task_addresses(task))
        .map(|(network, ..)| network);
    let standalone = tables
        .node(node)
        .into_iter()
        .flat_map(|node| node.attachment_addresses())
        .map(|(network, _)| network);
    of_tasks
        .chain(standalone)
        .chain(tables.ingress().map(|network| network.id))
        .collect()
}

/// Returns the nodes that have an address on a network.
pub(super) fn nodes_on(tables: &Tables, network: NetworkId) -> BTreeSet<NodeId> {
    let of_tasks = tables
        .network_tasks(network)
        .flat_map(|task| task_addresses(task))
        .map(|(_, node, _)| node);
    let is_ingress = tables.ingress().is_some_and(|ingress| ingress.id == network);
    let has_attachments = |node: &Node| node.attachment_addresses().any(|(attached, _)| attached == network);
    let attached_nodes = tables.nodes().filter(|node| is_ingress || has_attachments(node));
    of_tasks.chain(attached_nodes.map(|node| node.id)).collect()
}

/// Returns the user-defined networks that a service is attached to.
pub(super) fn networks_of(tables: &Tables, service: &Service) -> BTreeSet<NetworkId> {
    let with_vips = service.endpoint.virtual_ips.iter().map(|vip| vip.network);
    overlays(tables, &service.spec.task)
        .map(|(network, _)| network.id)
        .chain(with_vips)
        .collect()
}

/// Returns a service's ingress ports and their backends, or `None` if it publishes none. `suspects` are the nodes that
/// their peers cannot reach.
pub(super) fn service_endpoints(
    tables: &Tables,
    suspects: &BTreeSet<NodeId>,
    id: ServiceId,
) -> Option<ServiceEndpoints> {
    let service = tables.service(id)?;
    let ingress = tables.ingress()?.id;
    let ports = service
        .endpoint
        .ports
        .iter()
        .filter(|port| port.mode == PublishMode::Ingress);
    let ports: Vec<_> = ports.filter(|port| port.published_port != 0).cloned().collect();
    if ports.is_empty() {
        return None;
    }
    let backend = |task: &Arc<Task>| {
        let (_, node, address) = task_addresses(task).find(|(network, ..)| *network == ingress)?;
        Some((
            task.id,
            ServiceBackend {
                address,
                node,
                listening: task.status.ports.listening,
            },
        ))
    };
    let mut backends: BTreeMap<_, _> = backends(tables, id, Side::Stable).filter_map(backend).collect();
    exclude_suspects(&mut backends, |backend| suspects.contains(&backend.node));
    Some(ServiceEndpoints {
        name: service.spec.name.clone(),
        ports,
        backends,
    })
}

/// Returns what DNS and the load balancer need to know of a service on a network, or `None` if it is not attached.
pub(super) fn network_service(
    tables: &Tables,
    suspects: &BTreeSet<NodeId>,
    network: NetworkId,
    id: ServiceId,
) -> Option<NetworkService> {
    let service = tables.service(id)?;
    let (stored, attachment) = overlays(tables, &service.spec.task).find(|(requested, _)| requested.id == network)?;
    let on_network = |task: &Arc<Task>| Some((task.id, network_task(tables, task, network)?));
    let mut tasks: BTreeMap<_, _> = backends(tables, id, Side::Stable).filter_map(on_network).collect();
    exclude_suspects(&mut tasks, |task| suspects.contains(&task.node));
    let starting = tables
        .service_tasks(id)
        .filter(|task| is_starting(task) && !is_lost(tables, task) && !service.is_canary_slot(task.slot));
    let starting = starting
        .filter(|task| !tasks.contains_key(&task.id))
        .filter_map(on_network)
        .collect();
    Some(NetworkService {
        name: service.spec.name.clone(),
        aliases: attachment.aliases.clone(),
        vip: service
            .endpoint
            .virtual_ips
            .iter()
            .find(|held| held.network == network)
            .map(|held| held.address.address),
        tasks,
        starting,
        resolves_to_tasks: service.spec.compose_container().is_some() && chosen_ip(&service.spec, stored).is_none(),
    })
}

/// Returns a task's names and address on a network, or `None` if it has no address there.
fn network_task(tables: &Tables, task: &Task, network: NetworkId) -> Option<NetworkTask> {
    let (_, node, address) = task_addresses(task).find(|(attached, ..)| *attached == network)?;
    Some(NetworkTask {
        name: task.name(),
        hostname: tables.node(node).and_then(|node| hostname(task, node)),
        compose_name: task.compose_name(),
        is_preparing: is_preparing(task),
        address,
        node,
        listening: task.status.ports.listening,
    })
}

/// Returns the task's expanded hostname, unless that is the short ID of its container.
fn hostname(task: &Task, node: &Node) -> Option<String> {
    let Some(hostname) = &task.spec.container.hostname else {
        return task.compose_hostname();
    };
    let template = Template::parse(hostname, Scope::Spec).ok()?;
    template
        .expand(&TaskContext::new(task, &node.description), &mut Budget::for_name())
        .ok()
}

/// Removes suspected backends, unless none would remain, because the suspicion may be wrong.
pub(super) fn exclude_suspects<T>(backends: &mut BTreeMap<TaskId, T>, is_suspect: impl Fn(&T) -> bool) {
    if backends.values().any(|backend| !is_suspect(backend)) {
        backends.retain(|_, backend| !is_suspect(backend));
    }
}

/// Returns what other nodes need to reach a node's addresses on a network, or `None` if it has no address there.
pub(super) fn peer_endpoints(tables: &Tables, network: NetworkId, node: NodeId) -> Option<PeerEndpoints> {
    let stored = tables.node(node)?;
    let host = stored.data_path_address.parse().ok()?;
    let is_ingress = tables.ingress().is_some_and(|ingress| ingress.id == network);
    let ingress_node_address = if is_ingress {
        stored.ingress_address.map(|address| address.address)
    } else {
        None
    };
    let tasks = tables
        .node_tasks(node)
        .flat_map(|task| task_addresses(task))
        .filter(|(attached, ..)| *attached == network)
        .map(|(.., address)| address);
    let standalone = stored
        .attachment_addresses()
        .filter(|(attached, _)| *attached == network)
        .map(|(_, allocated)| allocated.address);
    let mut addresses: Vec<IpAddr> = ingress_node_address
        .into_iter()
        .chain(tasks)
        .chain(standalone)
        .collect();
    addresses.sort_unstable();
    let uses_wireguard = tables
        .network(network)
        .is_some_and(|network| is_encrypted(&network.spec));
    let tunnel_keys = if uses_wireguard {
        stored.description.tunnel_keys.clone()
    } else {
        Vec::new()
    };
    (!addresses.is_empty()).then_some(PeerEndpoints {
        host,
        addresses,
        node_address: ingress_node_address,
        tunnel_keys,
        keeps_tunnel: uses_wireguard && keeps_tunnel(stored),
        standalone_names: standalone_names(stored, network),
    })
}

/// Returns the DNS names of the node's standalone containers. A down node has none, so that they get no traffic.
fn standalone_names(node: &Node, network: NetworkId) -> BTreeMap<IpAddr, Vec<String>> {
    if node.status.state == NodeState::Down {
        return BTreeMap::new();
    }
    let attached = node
        .attachments
        .values()
        .filter(|attachment| attachment.spec.network == network);
    attached
        .filter_map(|attachment| Some((attachment.address()?.address, attachment.spec.names.clone())))
        .collect()
}

/// Builds a node's view of a network. The ingress network is sent only once the node has an address on it.
pub(super) fn network(tables: &Tables, id: NetworkId, node: &Node) -> Option<NetworkAssignment> {
    let network = tables.network(id)?;
    let node_address = if network.spec.ingress {
        node.ingress_address
    } else {
        None
    };
    if network.spec.ingress && node_address.is_none() {
        return None;
    }
    Some(NetworkAssignment {
        name: network.spec.name.clone(),
        ingress: network.spec.ingress,
        subnet: network.subnet?,
        extra_subnets: network.extra_subnets.clone(),
        vni: network.vni?,
        data_path_port: tables.cluster()?.data_path_port,
        node_address,
        mtu: requested_mtu(&network.spec),
        internal: network.spec.internal,
        encrypted: is_encrypted(&network.spec),
        ipam: network.spec.ipam.clone(),
    })
}
