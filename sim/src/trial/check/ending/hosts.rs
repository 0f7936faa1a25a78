//! What hosts lack of what the tables say: containers, secrets, networks, and where connections lead.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use shoal_manager_core::store::occupies;
use shoal_proto::model::{
    GuestPlace, NetworkId, NetworkService, NetworkTask, Node, NodeId, PayloadId, PayloadReference, PeerEndpoints,
    PeerTable, PublishMode, Service, ServiceBackend, ServiceEndpoints, ServiceId, ServiceSet, Task, TaskId,
};

use super::{Swarm, runs};
use crate::host::Host;
use crate::stream::Stream;
use crate::trial::client::is_driven;

impl Swarm<'_> {
    pub(super) fn lacks_on_hosts(&self) -> Option<String> {
        if self.streams.len() != self.hosts.len() {
            let mut seen = BTreeSet::new();
            let again: Vec<&Stream> = self.streams.values().filter(|stream| !seen.insert(stream.agent)).collect();
            return Some(format!("{} streams, of one host twice: {again:?}", self.streams.len()));
        }
        let published = self.expected_services();
        let (peers, names) = (self.expected_peers(), self.expected_names());
        let mut tasks: BTreeMap<NodeId, BTreeSet<TaskId>> = BTreeMap::new();
        for task in self.claims().tasks.values().filter(|task| runs(task)) {
            if let Some(node) = task.node {
                tasks.entry(node).or_default().insert(task.id);
            }
        }
        self.hosts.iter().find_map(|host| {
            let kernel = &host.kernel;
            let running: BTreeSet<TaskId> = kernel.running().collect();
            let wanted = tasks.remove(&host.node).unwrap_or_default();
            if running != wanted {
                return Some(format!("{:?} runs {running:?}, wanted are {wanted:?}", host.id));
            }
            if let Some(stray) = kernel.containers.keys().find(|task| !self.claims().tasks.contains_key(task)) {
                return Some(format!("{:?} has a container of task {stray}, which is no more", host.id));
            }
            if let Some(lack) = self.lacks_payloads(host) {
                return Some(lack);
            }
            if let Some(stray) = kernel.endpoints.keys().find(|task| !running.contains(task)) {
                return Some(format!("{:?} has an endpoint of task {stray}, which does not run", host.id));
            }
            let guests = self.claims().nodes.get(&host.node).map(|node| node.guests.clone()).unwrap_or_default();
            let known: BTreeMap<_, _> = guests.iter().map(|(id, guest)| (*id, guest.wish.clone())).collect();
            if known != kernel.guests || guests.values().any(|guest| guest.place == GuestPlace::Awaited) {
                return Some(format!("{:?} has guests {:?}, known are {guests:?}", host.id, kernel.guests));
            }
            let mut networks = self.networks_of(&running);
            networks.extend(guests.values().filter(|it| it.address().is_some()).map(|guest| guest.wish.network));
            let names = names.iter().filter(|((network, _), _)| networks.contains(network));
            let names = names.map(|(key, service)| (*key, Arc::clone(service))).collect();
            let guests = self.expected_guests(&networks);
            let services = ServiceSet { published: published.clone(), names, guests };
            if kernel.services.as_deref() != Some(&services) {
                return Some(format!("{:?} answers for {:?}, wanted is {services:?}", host.id, kernel.services));
            }
            self.lacks_network(host, &peers, &networks)
        })
    }

    /// The networks that a host with these tasks needs.
    fn networks_of(&self, tasks: &BTreeSet<TaskId>) -> BTreeSet<NetworkId> {
        let tasks = tasks.iter().filter_map(|id| self.claims().tasks.get(id));
        let held = tasks.flat_map(|task| &task.attachments).map(|held| held.network);
        let ingress = self.claims().networks.values().filter(|network| network.spec.ingress).map(|network| network.id);
        // A network may go while its last tasks stop, but not while they run.
        held.chain(ingress).collect()
    }

    /// A worker has the secrets and configs of tasks that have not ended, and no others.
    fn lacks_payloads(&self, host: &Host) -> Option<String> {
        let held: BTreeSet<PayloadId> = host.agent.iter().flat_map(|agent| agent.core.payloads()).collect();
        let tasks = self.claims().tasks.values().filter(|task| task.node == Some(host.node));
        let tasks = tasks.filter(|task| occupies(task));
        let wanted = tasks.flat_map(|task| {
            let told_as =
                |it: &PayloadReference| if is_driven(it.kind, &it.name) { it.id.for_task(task.id) } else { it.id };
            task.spec.container.payloads.iter().map(told_as)
        });
        let wanted: BTreeSet<PayloadId> = wanted.collect();
        (held != wanted).then(|| format!("{:?} has payloads {held:?}, wanted are {wanted:?}", host.id))
    }

    fn lacks_network(&self, host: &Host, peers: &PeerTable, networks: &BTreeSet<NetworkId>) -> Option<String> {
        let standing: BTreeSet<NetworkId> = host.kernel.networks.keys().copied().collect();
        if standing != *networks {
            return Some(format!("{:?} has networks {standing:?}, wanted {networks:?}", host.id));
        }
        host.kernel.networks.iter().find_map(|(id, standing)| {
            let others = || peers.on(*id).into_iter().flat_map(|it| it.iter()).filter(|(node, _)| **node != host.node);
            let wrong = !others().eq(standing.peers.iter());
            let wanted = || others().collect::<BTreeMap<_, _>>();
            wrong.then(|| format!("{:?} has peers {:?} on {id}, wanted {:?}", host.id, standing.peers, wanted()))
        })
    }

    /// What services are to the containers of each network.
    fn expected_names(&self) -> BTreeMap<(NetworkId, ServiceId), Arc<NetworkService>> {
        let on = |service: &Service, network: NetworkId| {
            let stored = self.claims().networks.get(&network)?;
            let is_it = |target: &str| target == network.to_string() || target == stored.spec.name;
            let wish = service.spec.task.networks.iter().find(|wish| is_it(&wish.target))?;
            let task = |task: &Task| {
                let held = task.attachments.iter().find(|held| held.network == network)?;
                Some((
                    task.id,
                    NetworkTask {
                        name: task.name(),
                        hostname: None,
                        address: held.address.address,
                        node: task.node?,
                        listening: task.status.ports.listening,
                    },
                ))
            };
            let vip = service.endpoint.virtual_ips.iter().find(|held| held.network == network);
            Some(Arc::new(NetworkService {
                name: service.spec.name.clone(),
                aliases: wish.aliases.clone(),
                vip: vip.map(|held| held.address.address),
                tasks: self.tasks_of(service.id).filter(|task| runs(task)).filter_map(task).collect(),
            }))
        };
        let services = self.claims().services.values();
        let networks = &self.claims().networks;
        let pairs = services.flat_map(|service| networks.keys().map(move |network| (service, *network)));
        pairs.filter_map(|(service, network)| Some(((network, service.id), on(service, network)?))).collect()
    }

    fn expected_guests_of(&self, node: &Node, network: NetworkId) -> BTreeMap<IpAddr, Vec<String>> {
        let on_it = node.guests.values().filter(|guest| guest.wish.network == network);
        on_it.filter_map(|guest| Some((guest.address()?.address, guest.wish.names.clone()))).collect()
    }

    /// What containers of persons are found by on these networks.
    fn expected_guests(&self, networks: &BTreeSet<NetworkId>) -> BTreeMap<(NetworkId, IpAddr), Vec<String>> {
        let guests = self.claims().nodes.values().flat_map(|node| node.guests.values());
        let found = guests.filter(|guest| networks.contains(&guest.wish.network));
        found.filter_map(|it| Some(((it.wish.network, it.address()?.address), it.wish.names.clone()))).collect()
    }

    fn expected_services(&self) -> BTreeMap<ServiceId, Arc<ServiceEndpoints>> {
        let ingress = self.claims().networks.values().find(|network| network.spec.ingress).map(|network| network.id);
        let published = |service: &Service| {
            let ports = service.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Ingress);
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
                let backends = self.tasks_of(service.id).filter(|task| runs(task)).filter_map(backend).collect();
                (service.id, Arc::new(ServiceEndpoints { name: service.spec.name.clone(), ports, backends }))
            })
        };
        self.claims().services.values().filter_map(|service| published(service)).collect()
    }

    fn expected_peers(&self) -> PeerTable {
        let mut peers: BTreeMap<(NetworkId, NodeId), PeerEndpoints> = BTreeMap::new();
        let ingress = self.claims().networks.values().find(|network| network.spec.ingress).map(|network| network.id);
        for host in self.hosts {
            let Some(node) = self.claims().nodes.get(&host.node) else { continue };
            let own = ingress.zip(node.ingress_address.map(|address| address.address));
            let tasks = self.claims().tasks.values().filter(|task| task.node == Some(host.node) && runs(task));
            let held = tasks.flat_map(|task| &task.attachments).map(|held| (held.network, held.address.address));
            let guests = node.guest_addresses().map(|(network, held)| (network, held.address));
            for (network, address) in own.into_iter().chain(held).chain(guests) {
                let own = own.filter(|(of, _)| *of == network).map(|(_, address)| address);
                let empty = || PeerEndpoints {
                    host: host.ip(),
                    addresses: Vec::new(),
                    own,
                    tunnel_keys: Vec::new(),
                    guests: self.expected_guests_of(node, network),
                };
                peers.entry((network, host.node)).or_insert_with(empty).addresses.push(address);
            }
        }
        peers.values_mut().for_each(|peer| peer.addresses.sort_unstable());
        peers.into_iter().map(|(key, peer)| (key, Arc::new(peer))).collect::<BTreeMap<_, _>>().into()
    }
}
