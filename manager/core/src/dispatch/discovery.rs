//! The service discovery records that all workers share: service endpoints, and the peers on each network.
//!
//! The records are built from the store, compared and kept once, however many workers receive them. Each session tracks
//! which networks its worker has. A worker that has a network has been sent all of that network's records.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AssignmentDiff, EndpointDigest, NetworkId, NetworkService, NodeId, PeerEndpoints, Revision, ServiceEndpoints,
    ServiceId,
};

use super::assignments;
use crate::store::Tables;

/// The records that every worker with a session has been sent, except for those marked stale.
#[derive(Debug, Default)]
pub(super) struct Discovery {
    pub(super) stale: StaleRecords,
    /// The services with published ports. `None` until the first worker needs them.
    services: Option<BTreeMap<ServiceId, Arc<ServiceEndpoints>>>,
    /// The networks that some worker has or had.
    networks: BTreeMap<NetworkId, NetworkRecords>,
    /// The names of the networks that standalone containers may attach to.
    attachable: Option<Arc<BTreeMap<NetworkId, String>>>,
}

/// The records that may have changed.
#[derive(Debug, Default)]
pub(super) struct StaleRecords {
    pub(super) services: BTreeSet<ServiceId>,
    pub(super) peers: BTreeSet<(NetworkId, NodeId)>,
    pub(super) names: BTreeSet<(NetworkId, ServiceId)>,
    /// The set of networks, or their properties, may have changed.
    pub(super) networks: bool,
}

/// The records of one network.
#[derive(Debug)]
struct NetworkRecords {
    /// How to reach each node's addresses on the network.
    peers: BTreeMap<NodeId, Arc<PeerEndpoints>>,
    /// Each service's DNS names, virtual IP and tasks on the network.
    names: BTreeMap<ServiceId, Arc<NetworkService>>,
}

/// The records that have changed. `None` means removed.
#[derive(Debug, Default)]
pub(super) struct DiscoveryChanges {
    services: BTreeMap<ServiceId, Option<Arc<ServiceEndpoints>>>,
    /// For each of the `services` whose ports are unchanged, a copy of its record without the ports. Sending this copy
    /// saves space, because a port range has thousands of entries.
    without_ports: BTreeMap<ServiceId, Arc<ServiceEndpoints>>,
    peers: BTreeMap<(NetworkId, NodeId), Option<Arc<PeerEndpoints>>>,
    names: BTreeMap<(NetworkId, ServiceId), Option<Arc<NetworkService>>>,
    /// Each worker's set of networks may also have changed.
    pub(super) networks: bool,
}

impl DiscoveryChanges {
    pub(super) fn is_empty(&self) -> bool {
        !self.networks && self.services.is_empty() && self.peers.is_empty() && self.names.is_empty()
    }

    /// Adds the changes to the diff of a worker that was up to date. `keeps_network` selects the networks that it had
    /// and still has.
    pub(super) fn add_to_diff(
        &self,
        node: NodeId,
        format_version: FormatVersion,
        keeps_network: impl Fn(&NetworkId) -> bool,
        diff: &mut AssignmentDiff,
    ) {
        diff.services
            .extend(self.services.iter().map(|(id, record)| (*id, record.clone())));
        // A record without ports means that the worker keeps those that it has. That takes format version 3, and a
        // worker that has had its first diff.
        let can_omit_ports = format_version >= FormatVersion::V3 && diff.base != Revision(0);
        if can_omit_ports {
            for (id, record) in &self.without_ports {
                diff.services.insert(*id, Some(Arc::clone(record)));
            }
        }
        let peers = self
            .peers
            .iter()
            .filter(|((network, peer), _)| *peer != node && keeps_network(network));
        diff.peers.extend(peers.map(|(key, record)| (*key, record.clone())));
        let names = self.names.iter().filter(|((network, _), _)| keeps_network(network));
        diff.discovery.extend(names.map(|(key, record)| (*key, record.clone())));
    }
}

impl Discovery {
    /// Rebuilds the stale records and returns those that changed. `suspects` are the nodes that their peers cannot
    /// reach.
    pub(super) fn update(&mut self, tables: &Tables, suspects: &BTreeSet<NodeId>) -> DiscoveryChanges {
        let stale = std::mem::take(&mut self.stale);
        let mut changes = DiscoveryChanges {
            networks: stale.networks,
            ..DiscoveryChanges::default()
        };
        if stale.networks {
            self.attachable = None;
        }
        self.update_services(tables, suspects, stale.services, &mut changes);
        for (network, node) in stale.peers {
            if let Some(records) = self.networks.get_mut(&network) {
                let record = assignments::peer_endpoints(tables, network, node);
                if let Replacement::Changed(record) = replace(&mut records.peers, node, record) {
                    changes.peers.insert((network, node), record);
                }
            }
        }
        for (network, service) in stale.names {
            if let Some(records) = self.networks.get_mut(&network) {
                let record = assignments::network_service(tables, suspects, network, service);
                if let Replacement::Changed(record) = replace(&mut records.names, service, record) {
                    changes.names.insert((network, service), record);
                }
            }
        }
        changes
    }

    fn update_services(
        &mut self,
        tables: &Tables,
        suspects: &BTreeSet<NodeId>,
        stale: BTreeSet<ServiceId>,
        changes: &mut DiscoveryChanges,
    ) {
        let Some(services) = &mut self.services else { return };
        for id in stale {
            let rebuilt = assignments::service_endpoints(tables, suspects, id);
            let before = services.get(&id).cloned();
            let Replacement::Changed(after) = replace(services, id, rebuilt) else {
                continue;
            };
            if let (Some(before), Some(after)) = (&before, &after)
                && before.ports == after.ports
            {
                let without_ports = ServiceEndpoints {
                    name: after.name.clone(),
                    ports: Vec::new(),
                    backends: after.backends.clone(),
                };
                changes.without_ports.insert(id, Arc::new(without_ports));
            }
            changes.services.insert(id, after);
        }
    }

    /// Drops the records of removed networks.
    pub(super) fn forget_networks(&mut self, tables: &Tables) {
        self.networks.retain(|id, _| tables.network(*id).is_some());
    }

    /// Returns the names of the networks that standalone containers may attach to.
    pub(super) fn attachable(&mut self, tables: &Tables) -> Arc<BTreeMap<NetworkId, String>> {
        let build = || {
            let open = tables
                .networks()
                .filter(|network| network.spec.attachable && !network.spec.ingress);
            Arc::new(open.map(|network| (network.id, network.spec.name.clone())).collect())
        };
        Arc::clone(self.attachable.get_or_insert_with(build))
    }

    /// Adds all published services to a worker's diff.
    pub(super) fn add_services(&mut self, tables: &Tables, suspects: &BTreeSet<NodeId>, diff: &mut AssignmentDiff) {
        let build = || {
            let entry = |id| Some((id, Arc::new(assignments::service_endpoints(tables, suspects, id)?)));
            tables.services().filter_map(|service| entry(service.id)).collect()
        };
        let services = self.services.get_or_insert_with(build);
        diff.services = services
            .iter()
            .map(|(id, record)| (*id, Some(Arc::clone(record))))
            .collect();
    }

    /// Adds all records of a network that is new to the worker.
    pub(super) fn add_network(
        &mut self,
        network: NetworkId,
        node: NodeId,
        tables: &Tables,
        suspects: &BTreeSet<NodeId>,
        diff: &mut AssignmentDiff,
    ) {
        let records = self
            .networks
            .entry(network)
            .or_insert_with(|| NetworkRecords::build(network, tables, suspects));
        for (peer, record) in &records.peers {
            if *peer != node {
                diff.peers.insert((network, *peer), Some(Arc::clone(record)));
            }
        }
        for (service, record) in &records.names {
            diff.discovery.insert((network, *service), Some(Arc::clone(record)));
        }
    }

    /// Removes all records of a network from the worker.
    pub(super) fn retract_network(
        &self,
        network: NetworkId,
        node: NodeId,
        changes: &DiscoveryChanges,
        diff: &mut AssignmentDiff,
    ) {
        // The worker may still have records that have just been removed, and that only `changes` lists.
        let mut peers: Vec<(NetworkId, NodeId)> =
            changes.peers.keys().copied().filter(|(id, _)| *id == network).collect();
        let mut names: Vec<(NetworkId, ServiceId)> =
            changes.names.keys().copied().filter(|(id, _)| *id == network).collect();
        if let Some(records) = self.networks.get(&network) {
            peers.extend(records.peers.keys().map(|peer| (network, *peer)));
            names.extend(records.names.keys().map(|service| (network, *service)));
        }
        peers.retain(|(_, peer)| *peer != node);
        diff.peers.extend(peers.into_iter().map(|key| (key, None)));
        diff.discovery.extend(names.into_iter().map(|key| (key, None)));
    }

    /// Returns the digest of the endpoints sent to a worker that has these networks.
    pub(super) fn digest<'a>(&'a self, node: NodeId, networks: impl Iterator<Item = &'a NetworkId> + Clone) -> u64 {
        let records = networks.filter_map(|id| Some((*id, self.networks.get(id)?)));
        let names = records.clone().flat_map(|(network, records)| {
            records
                .names
                .iter()
                .map(move |(service, record)| ((network, *service), &**record))
        });
        let peers = records.flat_map(|(network, records)| {
            records
                .peers
                .iter()
                .map(move |(peer, record)| ((network, *peer), &**record))
        });
        let services = self.services.iter().flatten().map(|(id, record)| (*id, &**record));
        EndpointDigest::compute(services, names, peers.filter(|((_, peer), _)| *peer != node))
    }
}

impl NetworkRecords {
    fn build(network: NetworkId, tables: &Tables, suspects: &BTreeSet<NodeId>) -> Self {
        let mut peers = BTreeMap::new();
        for node in assignments::nodes_on(tables, network) {
            if let Some(record) = assignments::peer_endpoints(tables, network, node) {
                peers.insert(node, Arc::new(record));
            }
        }
        let mut names = BTreeMap::new();
        for service in tables.services() {
            if let Some(record) = assignments::network_service(tables, suspects, network, service.id) {
                names.insert(service.id, Arc::new(record));
            }
        }
        Self { peers, names }
    }
}

enum Replacement<V> {
    Unchanged,
    /// The value for a diff: the new record, or `None` for a removal.
    Changed(Option<Arc<V>>),
}

/// Sets an entry, or removes it if `record` is `None`.
fn replace<K: Ord, V: PartialEq>(map: &mut BTreeMap<K, Arc<V>>, key: K, record: Option<V>) -> Replacement<V> {
    if map.get(&key).map(|stored| &**stored) == record.as_ref() {
        return Replacement::Unchanged;
    }
    let record = record.map(Arc::new);
    match &record {
        Some(value) => map.insert(key, Arc::clone(value)),
        None => map.remove(&key),
    };
    Replacement::Changed(record)
}
