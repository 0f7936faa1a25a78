//! Compares hosts with the committed state: containers, secrets, networks and service routing.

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
        if self.streams.len() != self.hosts.len() {
            let mut seen = BTreeSet::new();
            let again: Vec<&Stream> = self
                .streams
                .values()
                .filter(|stream| !seen.insert(stream.agent))
                .collect();
            return Some(format!("{} streams; duplicates: {again:?}", self.streams.len()));
        }
        let published = self.expected_services();
        let peers = self.expected_peers();
        let names = self.expected_names();
        let mut tasks: BTreeMap<NodeId, BTreeSet<TaskId>> = BTreeMap::new();
        for task in self.committed().tasks.values().filter(|task| runs(task)) {
            if let Some(node) = task.node {
                tasks.entry(node).or_default().insert(task.id);
            }
        }
        self.hosts.iter().find_map(|host| {
            let kernel = &host.kernel;
            let running: BTreeSet<TaskId> = kernel.running().collect();
            let wanted = tasks.remove(&host.node).unwrap_or_default();
            if running != wanted {
                return Some(format!("{:?} runs {running:?}, expected {wanted:?}", host.id));
            }
            if let Some(stray) = kernel
                .containers
                .keys()
                .find(|task| !self.committed().tasks.contains_key(task))
            {
                return Some(format!("{:?} has a container of deleted task {stray}", host.id));
            }
            if let Some(problem) = self.check_secrets(host) {
                return Some(problem);
            }
            if let Some(stray) = kernel.endpoints.keys().find(|task| !running.contains(task)) {
                return Some(format!(
                    "{:?} has an endpoint of task {stray}, which does not run",
                    host.id
                ));
            }
            let attachments = self
                .committed()
                .nodes
                .get(&host.node)
                .map(|node| node.attachments.clone())
                .unwrap_or_default();
            let known: BTreeMap<_, _> = attachments
                .iter()
                .map(|(id, attachment)| (*id, attachment.spec.clone()))
                .collect();
            if known != kernel.attachments
                || attachments
                    .values()
                    .any(|attachment| attachment.allocation == AttachmentAllocation::Pending)
            {
                return Some(format!(
                    "{:?} has attachments {:?}, but the store has {attachments:?}",
                    host.id, kernel.attachments
                ));
            }
            let mut networks = self.networks_of(&running);
            networks.extend(
                attachments
                    .values()
                    .filter(|attachment| attachment.address().is_some())
                    .map(|attachment| attachment.spec.network),
            );
            let names = names.iter().filter(|((network, _), _)| networks.contains(network));
            let names = names.map(|(key, service)| (*key, Arc::clone(service))).collect();
            let attachments = self.expected_attachments(&networks);
            let services = ServiceSet {
                routes: kernel.services.as_ref().and_then(|set| set.routes.clone()),
                published: published.clone(),
                discovery: names,
                standalone_names: attachments,
            };
            if kernel.services.as_deref() != Some(&services) {
                return Some(format!(
                    "{:?} routes {:?}, expected {services:?}",
                    host.id, kernel.services
                ));
            }
            self.check_routes(host)
                .or_else(|| self.check_networks(host, &peers, &networks))
        })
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
        let wanted = tasks.flat_map(|task| {
            let sent_as = |reference: &SecretOrConfigRef| {
                if is_driver_backed(reference.kind, &reference.name) {
                    reference.id.for_task(task.id)
                } else {
                    reference.id
                }
            };
            task.spec.container.secrets_and_configs.iter().map(sent_as)
        });
        let wanted: BTreeSet<SecretOrConfigId> = wanted.collect();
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
        host.kernel.networks.iter().find_map(|(id, existing)| {
            let others = || {
                peers
                    .on_network(*id)
                    .into_iter()
                    .flat_map(|on_network| on_network.iter())
                    .filter(|(node, _)| **node != host.node)
            };
            let wrong = !others().eq(existing.peers.iter());
            let wanted = || others().collect::<BTreeMap<_, _>>();
            wrong.then(|| {
                format!(
                    "{:?} has peers {:?} on {id}, expected {:?}",
                    host.id,
                    existing.peers,
                    wanted()
                )
            })
        })
    }

    /// Returns the expected service discovery records for each network.
    fn expected_names(&self) -> BTreeMap<(NetworkId, ServiceId), Arc<NetworkService>> {
        let on = |service: &Service, network: NetworkId| {
            let stored = self.committed().networks.get(&network)?;
            let is_it = |target: &str| target == network.to_string() || target == stored.spec.name;
            let attachment = service
                .spec
                .task
                .networks
                .iter()
                .find(|attachment| is_it(&attachment.target))?;
            let task = |task: &Task| {
                let held = task.attachments.iter().find(|held| held.network == network)?;
                Some((
                    task.id,
                    NetworkTask {
                        name: task.name(),
                        hostname: task.compose_hostname(),
                        compose_name: task.compose_name(),
                        address: held.address.address,
                        node: task.node?,
                        listening: task.status.ports.listening,
                    },
                ))
            };
            let is_starting = |task: &Task| {
                task.desired == TaskState::Running && task.status.effective_state() == TaskState::Starting
            };
            let vip = service.endpoint.virtual_ips.iter().find(|held| held.network == network);
            Some(Arc::new(NetworkService {
                name: service.spec.name.clone(),
                aliases: attachment.aliases.clone(),
                vip: vip.map(|held| held.address.address),
                tasks: self
                    .tasks_of(service.id)
                    .filter(|task| runs(task))
                    .filter_map(task)
                    .collect(),
                starting: self
                    .tasks_of(service.id)
                    .filter(|task| is_starting(task))
                    .filter_map(task)
                    .collect(),
                resolves_to_tasks: service.spec.compose_container().is_some(),
            }))
        };
        let services = self.committed().services.values();
        let networks = &self.committed().networks;
        let pairs = services.flat_map(|service| networks.keys().map(move |network| (service, *network)));
        pairs
            .filter_map(|(service, network)| Some(((network, service.id), on(service, network)?)))
            .collect()
    }

    fn expected_attachments_of(&self, node: &Node, network: NetworkId) -> BTreeMap<IpAddr, Vec<String>> {
        let on_it = node
            .attachments
            .values()
            .filter(|attachment| attachment.spec.network == network);
        on_it
            .filter_map(|attachment| Some((attachment.address()?.address, attachment.spec.names.clone())))
            .collect()
    }

    /// Returns the expected DNS names of the standalone containers on these networks.
    fn expected_attachments(&self, networks: &BTreeSet<NetworkId>) -> BTreeMap<(NetworkId, IpAddr), Vec<String>> {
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

    fn expected_services(&self) -> BTreeMap<ServiceId, Arc<ServiceEndpoints>> {
        let ingress = self
            .committed()
            .networks
            .values()
            .find(|network| network.spec.ingress)
            .map(|network| network.id);
        let published = |service: &Service| {
            let ports = service
                .endpoint
                .ports
                .iter()
                .filter(|port| port.mode == PublishMode::Ingress);
            let ports: Vec<_> = ports.filter(|port| port.published_port != 0).cloned().collect();
            (!ports.is_empty()).then(|| {
                let backend = |task: &Task| {
                    let held = task.attachments.iter().find(|held| Some(held.network) == ingress)?;
                    Some((
                        task.id,
                        ServiceBackend {
                            address: held.address.address,
                            node: task.node?,
                            listening: task.status.ports.listening,
                        },
                    ))
                };
                let backends = self
                    .tasks_of(service.id)
                    .filter(|task| runs(task))
                    .filter_map(backend)
                    .collect();
                (
                    service.id,
                    Arc::new(ServiceEndpoints {
                        name: service.spec.name.clone(),
                        ports,
                        backends,
                    }),
                )
            })
        };
        self.committed()
            .services
            .values()
            .filter_map(|service| published(service))
            .collect()
    }

    fn expected_peers(&self) -> PeerTable {
        let is_encrypted = |network: &Network| network.spec.driver_options.contains_key("encrypted");
        let mut peers: BTreeMap<(NetworkId, NodeId), PeerEndpoints> = BTreeMap::new();
        let ingress = self
            .committed()
            .networks
            .values()
            .find(|network| network.spec.ingress)
            .map(|network| network.id);
        for host in self.hosts {
            let Some(node) = self.committed().nodes.get(&host.node) else {
                continue;
            };
            let own = ingress.zip(node.ingress_address.map(|address| address.address));
            let tasks = self
                .committed()
                .tasks
                .values()
                .filter(|task| task.node == Some(host.node) && runs(task));
            let held = tasks
                .flat_map(|task| &task.attachments)
                .map(|held| (held.network, held.address.address));
            let attachments = node
                .attachment_addresses()
                .map(|(network, held)| (network, held.address));
            for (network, address) in own.into_iter().chain(held).chain(attachments) {
                let own = own.filter(|(of, _)| *of == network).map(|(_, address)| address);
                let empty = || PeerEndpoints {
                    host: host.ip(),
                    addresses: Vec::new(),
                    node_address: own,
                    tunnel_keys: Vec::new(),
                    keeps_tunnel: self
                        .committed()
                        .networks
                        .get(&network)
                        .is_some_and(|stored| is_encrypted(stored)),
                    standalone_names: self.expected_attachments_of(node, network),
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
