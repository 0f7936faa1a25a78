//! Compares hosts with the committed state: containers, secrets, networks and service routing.
//!
//! Each `check_` function describes the first discrepancy, or returns `None` if there is none.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use shoal_manager_core::store::occupies;
use shoal_proto::model::{
    AttachmentAllocation, Network, NetworkId, NetworkService, NetworkTask, Node, NodeId, PeerEndpoints, PeerTable,
    PublishMode, ROUTE, SecretOrConfigId, SecretOrConfigRef, Service, ServiceBackend, ServiceEndpoints, ServiceId,
    ServiceRecord, ServiceSet, Task, TaskId, TaskState,
};

use super::{Swarm, runs};
use crate::fault_test::client::is_driver_backed;
use crate::host::SimHost;
use crate::stream::Stream;

impl Swarm<'_> {
    pub(super) fn check_hosts(&self) -> Option<String> {
        if let Some(problem) = self.check_stream_count() {
            return Some(problem);
        }
        let published = self.expected_published_services();
        let peers = self.expected_peers();
        let all_discovery = self.expected_discovery();
        let mut tasks = self.running_tasks_by_node();
        for host in self.hosts {
            let expected_tasks = tasks.remove(&host.node).unwrap_or_default();
            if let Some(problem) = self
                .check_containers(host, &expected_tasks)
                .or_else(|| self.check_attachments(host))
            {
                return Some(problem);
            }
            let networks = self.expected_networks(host, &expected_tasks);
            let discovery = all_discovery
                .iter()
                .filter(|((network, _), _)| networks.contains(network))
                .map(|(key, service)| (*key, Arc::clone(service)))
                .collect();
            let kernel = &host.kernel;
            let services = ServiceSet {
                // `check_routes` checks these.
                routes: kernel.services.as_ref().and_then(|set| set.routes.clone()),
                published: published.clone(),
                discovery,
                standalone_names: self.expected_standalone_names(&networks),
            };
            if kernel.services.as_deref() != Some(&services) {
                return Some(format!(
                    "{:?} routes {:?}, expected {services:?}",
                    host.id, kernel.services
                ));
            }
            if let Some(problem) = self
                .check_routes(host)
                .or_else(|| self.check_networks(host, &peers, &networks))
            {
                return Some(problem);
            }
        }
        None
    }

    /// Checks that there are as many streams to the managers as hosts.
    fn check_stream_count(&self) -> Option<String> {
        if self.streams.len() != self.hosts.len() {
            let mut seen = BTreeSet::new();
            let duplicates: Vec<&Stream> = self
                .streams
                .values()
                .filter(|stream| !seen.insert(stream.agent))
                .collect();
            return Some(format!("{} streams; duplicates: {duplicates:?}", self.streams.len()));
        }
        None
    }

    fn running_tasks_by_node(&self) -> BTreeMap<NodeId, BTreeSet<TaskId>> {
        let mut tasks: BTreeMap<NodeId, BTreeSet<TaskId>> = BTreeMap::new();
        for task in self.committed().tasks.values().filter(|task| runs(task)) {
            if let Some(node) = task.node {
                tasks.entry(node).or_default().insert(task.id);
            }
        }
        tasks
    }

    /// Checks that a host runs exactly the expected tasks, and has no leftover container, secret or endpoint.
    fn check_containers(&self, host: &SimHost, expected: &BTreeSet<TaskId>) -> Option<String> {
        let kernel = &host.kernel;
        let running: BTreeSet<TaskId> = kernel.running().collect();
        if running != *expected {
            return Some(format!("{:?} runs {running:?}, expected {expected:?}", host.id));
        }
        let stored_tasks = &self.committed().tasks;
        if let Some(stray) = kernel.containers.keys().find(|task| !stored_tasks.contains_key(task)) {
            return Some(format!("{:?} has a container of deleted task {stray}", host.id));
        }
        if let Some(problem) = self.check_secrets(host) {
            return Some(problem);
        }
        let stray = kernel.endpoints.keys().find(|task| !running.contains(task))?;
        Some(format!(
            "{:?} has an endpoint of task {stray}, which does not run",
            host.id
        ))
    }

    /// Checks that the store has exactly the network attachments that a host's standalone containers request, and that
    /// none of them is pending.
    fn check_attachments(&self, host: &SimHost) -> Option<String> {
        let node = self.committed().nodes.get(&host.node);
        let stored = node.map(|node| node.attachments.clone()).unwrap_or_default();
        let stored_specs: BTreeMap<_, _> = stored
            .iter()
            .map(|(id, attachment)| (*id, attachment.spec.clone()))
            .collect();
        let has_pending = stored
            .values()
            .any(|attachment| attachment.allocation == AttachmentAllocation::Pending);
        if stored_specs == host.kernel.attachments && !has_pending {
            return None;
        }
        Some(format!(
            "{:?} has attachments {:?}, but the store has {stored:?}",
            host.id, host.kernel.attachments
        ))
    }

    /// Returns the networks that a host needs for these tasks and for its standalone containers.
    fn expected_networks(&self, host: &SimHost, tasks: &BTreeSet<TaskId>) -> BTreeSet<NetworkId> {
        let mut networks = self.networks_of(tasks);
        if let Some(node) = self.committed().nodes.get(&host.node) {
            let allocated = node
                .attachments
                .values()
                .filter(|attachment| attachment.address().is_some());
            networks.extend(allocated.map(|attachment| attachment.spec.network));
        }
        networks
    }

    /// Checks that a host's proxy has exactly the running tasks of the routed services, each on the route's own port.
    fn check_routes(&self, host: &SimHost) -> Option<String> {
        let routed = self
            .committed()
            .services
            .values()
            .filter(|service| service.spec.labels.contains_key(ROUTE));
        let running = |id| {
            self.tasks_of(id)
                .filter(|task| runs(task))
                .map(|task| task.id)
                .collect()
        };
        let expected: BTreeMap<&String, Vec<TaskId>> = routed
            .map(|service| (&service.spec.name, running(service.id)))
            .collect();
        // A backend lists ports only if they differ from the route's.
        let on_own_port = |record: &ServiceRecord| {
            record
                .backends
                .iter()
                .filter(|(_, backend)| backend.ports.is_empty())
                .map(|(task, _)| *task)
                .collect()
        };
        let table = host.kernel.services.as_ref().and_then(|set| set.routes.as_ref());
        let found = table.map(|table| {
            table
                .services()
                .map(|record| (&record.name, on_own_port(record)))
                .collect()
        });
        (found.as_ref() != Some(&expected)).then(|| format!("{:?} proxies {found:?}, expected {expected:?}", host.id))
    }

    /// Returns the networks that a host with these tasks needs.
    fn networks_of(&self, tasks: &BTreeSet<TaskId>) -> BTreeSet<NetworkId> {
        let tasks = tasks.iter().filter_map(|id| self.committed().tasks.get(id));
        let held = tasks.flat_map(|task| &task.attachments).map(|held| held.network);
        let ingress = self
            .committed()
            .networks
            .values()
            .filter(|network| network.spec.ingress)
            .map(|network| network.id);
        // A network may be removed while its last tasks stop, but not while they run.
        held.chain(ingress).collect()
    }

    /// Checks that a worker has exactly the secrets and configs of its non-terminal tasks.
    fn check_secrets(&self, host: &SimHost) -> Option<String> {
        let held: BTreeSet<SecretOrConfigId> = host
            .agent
            .iter()
            .flat_map(|agent| agent.core.secret_config_ids())
            .collect();
        let tasks = self
            .committed()
            .tasks
            .values()
            .filter(|task| task.node == Some(host.node));
        let tasks = tasks.filter(|task| occupies(task));
        let mut wanted: BTreeSet<SecretOrConfigId> = BTreeSet::new();
        for task in tasks {
            let references = task.spec.container.secrets_and_configs.iter();
            wanted.extend(references.map(|reference| id_on_worker(reference, task.id)));
        }
        (held != wanted).then(|| format!("{:?} has secrets and configs {held:?}, expected {wanted:?}", host.id))
    }

    fn check_networks(&self, host: &SimHost, peers: &PeerTable, networks: &BTreeSet<NetworkId>) -> Option<String> {
        let existing: BTreeSet<NetworkId> = host.kernel.networks.keys().copied().collect();
        if existing != *networks {
            return Some(format!(
                "{:?} has networks {existing:?}, expected {networks:?}",
                host.id
            ));
        }
        for (id, network) in &host.kernel.networks {
            let other_nodes = || {
                peers
                    .on_network(*id)
                    .into_iter()
                    .flat_map(|on_network| on_network.iter())
                    .filter(|(node, _)| **node != host.node)
            };
            if !other_nodes().eq(network.peers.iter()) {
                let expected: BTreeMap<_, _> = other_nodes().collect();
                return Some(format!(
                    "{:?} has peers {:?} on {id}, expected {expected:?}",
                    host.id, network.peers
                ));
            }
        }
        None
    }

    /// Returns the expected service discovery records for each network.
    fn expected_discovery(&self) -> BTreeMap<(NetworkId, ServiceId), Arc<NetworkService>> {
        let mut records = BTreeMap::new();
        for service in self.committed().services.values() {
            for &network in self.committed().networks.keys() {
                if let Some(record) = self.expected_record(service, network) {
                    records.insert((network, service.id), Arc::new(record));
                }
            }
        }
        records
    }

    /// Returns a service's expected discovery record on a network, or `None` if it is not attached to that network.
    fn expected_record(&self, service: &Service, network: NetworkId) -> Option<NetworkService> {
        let stored = self.committed().networks.get(&network)?;
        let names_network = |target: &str| target == network.to_string() || target == stored.spec.name;
        let attachments = &service.spec.task.networks;
        let attachment = attachments
            .iter()
            .find(|attachment| names_network(&attachment.target))?;
        let is_starting =
            |task: &Task| task.desired == TaskState::Running && task.status.effective_state() == TaskState::Starting;
        let vip = service.endpoint.virtual_ips.iter().find(|held| held.network == network);
        Some(NetworkService {
            name: service.spec.name.clone(),
            aliases: attachment.aliases.clone(),
            vip: vip.map(|held| held.address.address),
            tasks: self
                .tasks_of(service.id)
                .filter(|task| runs(task))
                .filter_map(|task| discovery_entry(task, network))
                .collect(),
            starting: self
                .tasks_of(service.id)
                .filter(|task| is_starting(task))
                .filter_map(|task| discovery_entry(task, network))
                .collect(),
            resolves_to_tasks: service.spec.compose_container().is_some(),
        })
    }

    /// Returns the expected DNS names of one node's standalone containers on a network.
    fn standalone_names_of(&self, node: &Node, network: NetworkId) -> BTreeMap<IpAddr, Vec<String>> {
        let on_network = node
            .attachments
            .values()
            .filter(|attachment| attachment.spec.network == network);
        on_network
            .filter_map(|attachment| Some((attachment.address()?.address, attachment.spec.names.clone())))
            .collect()
    }

    /// Returns the expected DNS names of the standalone containers on these networks.
    fn expected_standalone_names(&self, networks: &BTreeSet<NetworkId>) -> BTreeMap<(NetworkId, IpAddr), Vec<String>> {
        let attachments = self
            .committed()
            .nodes
            .values()
            .flat_map(|node| node.attachments.values());
        let found = attachments.filter(|attachment| networks.contains(&attachment.spec.network));
        found
            .filter_map(|attachment| {
                Some((
                    (attachment.spec.network, attachment.address()?.address),
                    attachment.spec.names.clone(),
                ))
            })
            .collect()
    }

    fn ingress_network(&self) -> Option<NetworkId> {
        let mut networks = self.committed().networks.values();
        networks.find(|network| network.spec.ingress).map(|network| network.id)
    }

    /// Returns the ports and backends of the services that publish a port on the routing mesh.
    fn expected_published_services(&self) -> BTreeMap<ServiceId, Arc<ServiceEndpoints>> {
        let ingress = self.ingress_network();
        let mut published = BTreeMap::new();
        for service in self.committed().services.values() {
            let ports: Vec<_> = service
                .endpoint
                .ports
                .iter()
                .filter(|port| port.mode == PublishMode::Ingress && port.published_port != 0)
                .cloned()
                .collect();
            if ports.is_empty() {
                continue;
            }
            let backends = self
                .tasks_of(service.id)
                .filter(|task| runs(task))
                .filter_map(|task| backend_entry(task, ingress?))
                .collect();
            let endpoints = ServiceEndpoints {
                name: service.spec.name.clone(),
                ports,
                backends,
            };
            published.insert(service.id, Arc::new(endpoints));
        }
        published
    }

    /// Returns the addresses that each node should have on each network.
    fn expected_peers(&self) -> PeerTable {
        let is_encrypted = |network: &Network| network.spec.driver_options.contains_key("encrypted");
        let mut peers: BTreeMap<(NetworkId, NodeId), PeerEndpoints> = BTreeMap::new();
        let ingress = self.ingress_network();
        for host in self.hosts {
            let Some(node) = self.committed().nodes.get(&host.node) else {
                continue;
            };
            let ingress_address = ingress.zip(node.ingress_address.map(|address| address.address));
            let task_addresses = self
                .tasks_on(host.node)
                .filter(|task| runs(task))
                .flat_map(|task| &task.attachments)
                .map(|held| (held.network, held.address.address));
            let standalone_addresses = node
                .attachment_addresses()
                .map(|(network, held)| (network, held.address));
            for (network, address) in ingress_address
                .into_iter()
                .chain(task_addresses)
                .chain(standalone_addresses)
            {
                let node_address = ingress_address
                    .filter(|(ingress, _)| *ingress == network)
                    .map(|(_, address)| address);
                let empty = || PeerEndpoints {
                    host: host.ip(),
                    addresses: Vec::new(),
                    node_address,
                    tunnel_keys: Vec::new(),
                    keeps_tunnel: self
                        .committed()
                        .networks
                        .get(&network)
                        .is_some_and(|stored| is_encrypted(stored)),
                    standalone_names: self.standalone_names_of(node, network),
                };
                peers
                    .entry((network, host.node))
                    .or_insert_with(empty)
                    .addresses
                    .push(address);
            }
        }
        for peer in peers.values_mut() {
            peer.addresses.sort();
        }
        peers
            .into_iter()
            .map(|(key, peer)| (key, Arc::new(peer)))
            .collect::<BTreeMap<_, _>>()
            .into()
    }
}

/// Returns the ID under which a worker holds a secret or config. A secret from a driver has one for each task.
fn id_on_worker(reference: &SecretOrConfigRef, task: TaskId) -> SecretOrConfigId {
    if is_driver_backed(reference.kind, &reference.name) {
        reference.id.for_task(task)
    } else {
        reference.id
    }
}

/// Returns a task's entry in its service's discovery record, if it has a node and an address on the network.
fn discovery_entry(task: &Task, network: NetworkId) -> Option<(TaskId, NetworkTask)> {
    let attachment = task.attachments.iter().find(|held| held.network == network)?;
    let entry = NetworkTask {
        name: task.name(),
        hostname: task.compose_hostname(),
        compose_name: task.compose_name(),
        is_preparing: false,
        address: attachment.address.address,
        node: task.node?,
        listening: task.status.ports.listening,
    };
    Some((task.id, entry))
}

/// Returns a task's entry in its service's backends, if it has a node and an address on the ingress network.
fn backend_entry(task: &Task, ingress: NetworkId) -> Option<(TaskId, ServiceBackend)> {
    let attachment = task.attachments.iter().find(|held| held.network == ingress)?;
    let backend = ServiceBackend {
        address: attachment.address.address,
        node: task.node?,
        listening: task.status.ports.listening,
    };
    Some((task.id, backend))
}
