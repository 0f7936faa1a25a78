//! The objects by identity and by name, and the indexes that passes need.

use std::sync::Arc;

use shoal_proto::model::{
    Cluster, Id, Meta, Network, NetworkId, Node, NodeId, Payload, PayloadId, PortProtocol, Role, Service, ServiceId,
    Task, TaskId, TaskSpec, Timestamp, Version,
};

use super::index::{Addresses, TaskIndex};
use super::networks::Networks;
use super::nodes::Nodes;
use super::payloads::Payloads;
use super::services::Services;
use super::shared::SharedMap;
use super::volumes::Volumes;
use super::{NodeLoad, Slot, SlotKey};
use crate::{Member, ObjectKey};

/// All objects, as of one log index. A copy costs little, however many there are.
#[derive(Debug, Clone, Default)]
pub struct Tables {
    pub(super) index: u64,
    cluster: Option<Arc<Cluster>>,
    nodes: Nodes,
    networks: Networks,
    pub(super) payloads: Payloads,
    pub(super) volumes: Volumes,
    services: Services,
    tasks: SharedMap<TaskId, Arc<Task>>,
    pub(super) task_index: TaskIndex,
    /// When the user's part of an object was last written: what an update must have seen.
    pub(super) spec_written: SharedMap<ObjectKey, Version>,
    written_at: Timestamp,
}

/// How names are compared.
#[must_use]
pub fn folded(name: &str) -> String {
    name.to_lowercase()
}

impl Tables {
    /// The last entry of the log that these tables reflect.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// The swarm; `None` before this plane has heard of it.
    #[must_use]
    pub fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.cluster.as_ref()
    }

    /// One node.
    #[must_use]
    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.nodes.by_id.get(&id)
    }

    /// All nodes, in the order of their ids.
    pub fn nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.by_id.values()
    }

    /// All nodes, in the order of their ids, with what the tasks on them take up; `None`: nothing.
    pub fn loaded_nodes(&self) -> impl Iterator<Item = (NodeId, &Arc<Node>, Option<&NodeLoad>)> {
        let mut loads = self.task_index.loads.iter().peekable();
        self.nodes.by_id.iter().map(move |(id, node)| {
            while loads.next_if(|(of, _)| *of < id).is_some() {}
            (*id, node, loads.next_if(|(of, _)| *of == id).map(|(_, load)| load))
        })
    }

    /// The node after this one, in the order of their ids.
    #[must_use]
    pub fn node_after(&self, last: Option<NodeId>) -> Option<NodeId> {
        let from = self.nodes.by_id.iter_from(last.unwrap_or(NodeId::from_random(0)));
        from.map(|(id, _)| *id).find(|id| Some(*id) != last)
    }

    /// Nodes without an address on the ingress network, in the order of their ids.
    pub fn unaddressed_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.nodes.unaddressed.iter().copied()
    }

    /// Nodes with an address on the ingress network, or on the one that was there, in the order of their ids.
    pub fn addressed_nodes(&self) -> impl Iterator<Item = NodeId> {
        let is_any = self.nodes.unaddressed.len() < self.nodes.by_id.len();
        let nodes = self.nodes().filter(move |node| is_any && node.ingress_address.is_some());
        nodes.map(|node| node.id)
    }

    /// Nodes with guests that have no address, in the order of their ids.
    pub fn nodes_with_new_guests(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.hosting.iter().filter_map(|id| self.node(*id))
    }

    /// Nodes that are managers, in the order of their numbers in the consensus.
    pub fn managers(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.nodes.managers.values().filter_map(|id| self.node(*id))
    }

    /// The manager with this number in the consensus.
    #[must_use]
    pub fn manager(&self, raft_id: u64) -> Option<&Arc<Node>> {
        self.nodes.managers.get(&raft_id).and_then(|id| self.node(*id))
    }

    /// One network.
    #[must_use]
    pub fn network(&self, id: NetworkId) -> Option<&Arc<Network>> {
        self.networks.by_id.get(&id)
    }

    /// All networks, in the order of their ids.
    pub fn networks(&self) -> impl Iterator<Item = &Arc<Network>> {
        self.networks.by_id.values()
    }

    /// The network of that name, letter case aside.
    #[must_use]
    pub fn network_named(&self, name: &str) -> Option<&Arc<Network>> {
        self.networks.named(name)
    }

    /// The network that a spec's wish names, by name or by id.
    #[must_use]
    pub fn network_wished(&self, target: &str) -> Option<&Arc<Network>> {
        let by_id = || target.parse().ok().and_then(|id| self.network(id));
        self.network_named(target).or_else(by_id)
    }

    /// The routing mesh's network.
    #[must_use]
    pub fn ingress(&self) -> Option<&Arc<Network>> {
        self.networks.ingress()
    }

    /// One service.
    #[must_use]
    pub fn service(&self, id: ServiceId) -> Option<&Arc<Service>> {
        self.services.by_id.get(&id)
    }

    /// All services, in the order of their ids.
    pub fn services(&self) -> impl Iterator<Item = &Arc<Service>> {
        self.services.by_id.values()
    }

    /// Services that are to run on every node, in the order of their ids.
    pub fn global_services(&self) -> impl Iterator<Item = ServiceId> {
        self.services.global.keys().copied()
    }

    /// The next identity after this one of a service that is there, or that has tasks.
    #[must_use]
    pub fn service_after(&self, last: Option<ServiceId>) -> Option<ServiceId> {
        let first = last.unwrap_or(ServiceId::from_random(0));
        let stored = self.services.by_id.iter_from(first).map(|(id, _)| *id).find(|id| Some(*id) != last);
        let begin = if last.is_some() { Slot::Node(NodeId::from_random(u128::MAX)) } else { Slot::FIRST };
        let with_tasks = self.slot_entries((first, begin)).map(|((id, _), _)| id).find(|id| Some(*id) != last);
        stored.into_iter().chain(with_tasks).min()
    }

    /// The service of that name, letter case aside.
    #[must_use]
    pub fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.services.named(name)
    }

    /// Who has a published port in ingress mode.
    #[must_use]
    pub fn publisher(&self, protocol: PortProtocol, port: u16) -> Option<ServiceId> {
        self.services.published.get(&(protocol, port)).copied()
    }

    /// One task.
    #[must_use]
    pub fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(&id)
    }

    /// All tasks, in the order of their ids.
    pub fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.tasks.values()
    }

    /// The tasks of a service, slot by slot.
    pub fn service_tasks(&self, service: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        self.slot_entries((service, Slot::FIRST)).take_while(move |(key, _)| key.0 == service).map(|(_, task)| task)
    }

    /// The slots of a service that have tasks, in order, with their tasks, oldest first.
    pub fn service_slots(&self, service: ServiceId) -> impl Iterator<Item = (Slot, Vec<&Arc<Task>>)> {
        let mut rest =
            self.slot_entries((service, Slot::FIRST)).take_while(move |(key, _)| key.0 == service).peekable();
        std::iter::from_fn(move || {
            let ((_, slot), first) = rest.next()?;
            let mut tasks = vec![first];
            while let Some((_, next)) = rest.next_if(|(key, _)| key.1 == slot) {
                tasks.push(next);
            }
            Some((slot, by_age(tasks)))
        })
    }

    /// How many tasks a service has.
    #[must_use]
    pub fn service_task_count(&self, service: ServiceId) -> usize {
        self.slot_entries((service, Slot::FIRST)).take_while(|(key, _)| key.0 == service).count()
    }

    /// How many tasks there are.
    #[must_use]
    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// The tasks of a slot, oldest first.
    #[must_use]
    pub fn slot_tasks(&self, key: SlotKey) -> Vec<&Arc<Task>> {
        by_age(self.slot_entries(key).take_while(|(of, _)| *of == key).map(|(_, task)| task).collect())
    }

    /// The slots of a service that have tasks.
    pub fn slots_of(&self, service: ServiceId) -> impl Iterator<Item = SlotKey> {
        self.slots_from((service, Slot::FIRST))
    }

    /// The same from one of them on.
    pub fn slots_from(&self, first: SlotKey) -> impl Iterator<Item = SlotKey> {
        let mut last = None;
        let of_service = self.slot_entries(first).map(|(key, _)| key);
        of_service.take_while(move |key| key.0 == first.0).filter(move |key| last.replace(*key) != Some(*key))
    }

    fn slot_entries(&self, from: SlotKey) -> impl Iterator<Item = (SlotKey, &Arc<Task>)> {
        let first = (from, TaskId::from_random(0));
        self.task_index.slots.iter_from(first).map(|((key, _), task)| (*key, task))
    }

    /// The tasks that are, or were, on a node.
    pub fn node_tasks(&self, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        let from = self.task_index.by_node.iter_from((node, TaskId::from_random(0))).map(|(key, ())| *key);
        from.take_while(move |(of, _)| *of == node).filter_map(|(_, id)| self.task(id))
    }

    /// How many tasks are, or were, on a node.
    #[must_use]
    pub fn node_task_count(&self, node: NodeId) -> usize {
        let from = self.task_index.by_node.iter_from((node, TaskId::from_random(0)));
        from.take_while(|((of, _), ())| *of == node).count()
    }

    /// The tasks that hold an address on a network.
    pub fn network_tasks(&self, network: NetworkId) -> impl Iterator<Item = &Arc<Task>> {
        let from = self.task_index.by_network.iter_from((network, TaskId::from_random(0))).map(|(key, ())| *key);
        from.take_while(move |(of, _)| *of == network).filter_map(|(_, id)| self.task(id))
    }

    /// Tasks in state new.
    pub fn fresh_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.task_index.fresh.values()
    }

    /// Tasks that wait for a node.
    pub fn unplaced_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.bound_tasks().chain(self.free_tasks())
    }

    /// Tasks that wait for the node that they are made for.
    pub fn bound_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.task_index.bound.values()
    }

    /// Tasks that wait for any node: those of one version of a service together, by slot.
    pub fn free_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.task_index.unplaced.values()
    }

    /// Tasks under a lease that have not ended, of all services that bear or bore this name.
    pub fn leased_tasks(&self, name: &str) -> impl Iterator<Item = &Arc<Task>> {
        let from = self.task_index.leased.iter_from((name.to_owned(), TaskId::from_random(0)));
        from.take_while(move |((of, _), _)| of == name).map(|(_, task)| task)
    }

    /// Tasks that run and are about to be stopped.
    pub fn leaving_tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.task_index.leaving.values()
    }

    /// What the tasks on a node take up.
    #[must_use]
    pub fn load(&self, node: NodeId) -> NodeLoad {
        self.task_index.loads.get(&node).cloned().unwrap_or_default()
    }

    /// Active tasks of a service on a node.
    #[must_use]
    pub fn active_on(&self, service: ServiceId, node: NodeId) -> u64 {
        self.task_index.active.get(&(service, node)).copied().unwrap_or(0)
    }

    /// The nodes that have active tasks of a service, and how many.
    pub fn nodes_with(&self, service: ServiceId) -> impl Iterator<Item = (NodeId, u64)> {
        let from = self.task_index.active.iter_from((service, NodeId::from_random(0)));
        from.take_while(move |((of, _), _)| *of == service).map(|((_, node), count)| (*node, *count))
    }

    /// Addresses in use.
    #[must_use]
    pub fn addresses(&self) -> &Addresses {
        &self.task_index.addresses
    }

    /// The managers, in the order of their numbers in the consensus.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let member = |node: &Arc<Node>| {
            let manager = node.manager.as_ref()?;
            Some(Member { raft_id: manager.raft_id, node: node.id, address: manager.address.clone() })
        };
        self.managers().filter_map(member).collect()
    }

    /// The role that a node's certificate should have now: what the certificate authority issues, and what the node is
    /// told. A manager that is to become a worker keeps its certificate until it has left the consensus.
    #[must_use]
    pub fn certificate_role(&self, id: NodeId) -> Option<Role> {
        let node = self.node(id)?;
        let manages = node.spec.role == Role::Manager || node.manager.is_some();
        Some(if manages { Role::Manager } else { Role::Worker })
    }

    /// When the user's part of an object was last written: an update that has seen at least this version has missed
    /// nothing that a person did.
    #[must_use]
    pub fn spec_written(&self, key: ObjectKey) -> Version {
        self.spec_written.get(&key).copied().unwrap_or_default()
    }

    /// When a node, a service or a task was written last, by the clock of who led then.
    #[must_use]
    pub fn written_at(&self) -> Timestamp {
        self.written_at
    }

    /// The version of an object; `None`: there is none.
    #[must_use]
    pub fn version(&self, key: ObjectKey) -> Option<Version> {
        match key {
            ObjectKey::Cluster => self.cluster.as_ref().map(|object| object.meta.version),
            ObjectKey::Node(id) => self.node(id).map(|object| object.meta.version),
            ObjectKey::Network(id) => self.network(id).map(|object| object.meta.version),
            ObjectKey::Payload(id) => self.payload(id).map(|object| object.meta.version),
            ObjectKey::Volume(id) => self.volume(id).map(|object| object.meta.version),
            ObjectKey::Service(id) => self.service(id).map(|object| object.meta.version),
            ObjectKey::Task(id) => self.task(id).map(|object| object.meta.version),
        }
    }

    /// The spec of one version of a service, shared with the tasks that are made from it.
    #[must_use]
    pub fn shared_spec(&self, service: ServiceId, version: Version) -> Option<Arc<TaskSpec>> {
        if let Some((spec, _)) = self.task_index.specs.get(&(service, version)) {
            return Some(spec.clone());
        }
        let stored = self.service(service)?;
        let spec = if stored.spec_version == version {
            &stored.spec.task
        } else if stored.previous_spec_version == Some(version) {
            &stored.previous_spec.as_ref()?.task
        } else {
            return None;
        };
        // A service that was only scaled has the same spec under another version.
        let shared = self.task_index.specs.iter_from((service, Version(0))).take_while(|((of, _), _)| *of == service);
        let equal = shared.into_iter().find(|(_, (shared, _))| **shared == *spec);
        Some(equal.map_or_else(|| Arc::new(spec.clone()), |(_, (shared, _))| shared.clone()))
    }
}

/// Changes, object by object. Each answers what was there before.
impl Tables {
    /// An entry of the log that holds no command: the tables reflect it as they are.
    pub fn advance(&mut self, index: u64) {
        self.index = index;
    }

    pub(super) fn set_cluster(&mut self, cluster: Option<Arc<Cluster>>) -> Option<Arc<Cluster>> {
        let before = std::mem::replace(&mut self.cluster, cluster);
        let specs = (before.as_ref().map(|object| &object.spec), self.cluster.as_ref().map(|object| &object.spec));
        if specs.0 != specs.1 {
            self.note_spec(ObjectKey::Cluster);
        }
        before
    }

    pub(super) fn set_node(&mut self, id: NodeId, node: Option<Arc<Node>>) -> Option<Arc<Node>> {
        let ingress = self.ingress().map(|network| network.id);
        self.note_time(node.as_ref().map(|node| node.meta));
        let before = self.nodes.set(id, node.clone());
        let addresses = &mut self.task_index.addresses;
        if let (Some(network), Some(old)) = (ingress, before.as_ref().and_then(|node| node.ingress_address)) {
            addresses.release(network, old.address);
        }
        if let (Some(network), Some(new)) = (ingress, node.as_ref().and_then(|node| node.ingress_address)) {
            addresses.hold(network, new.address);
        }
        before.iter().flat_map(|node| node.guest_addresses()).for_each(|(on, at)| addresses.release(on, at.address));
        node.iter().flat_map(|node| node.guest_addresses()).for_each(|(on, at)| addresses.hold(on, at.address));
        if before.as_ref().map(|node| &node.spec) != node.as_ref().map(|node| &node.spec) {
            self.note_spec(ObjectKey::Node(id));
        }
        before
    }

    pub(super) fn set_network(&mut self, id: NetworkId, network: Option<Arc<Network>>) -> Option<Arc<Network>> {
        let was = self.ingress().map(|network| network.id);
        let before = self.networks.set(id, network);
        let is = self.ingress().map(|network| network.id);
        if was != is {
            // What nodes hold, they hold on the one that there is.
            let addresses = &mut self.task_index.addresses;
            for held in self.nodes.by_id.values().filter_map(|node| node.ingress_address) {
                was.iter().for_each(|network| addresses.release(*network, held.address));
                is.iter().for_each(|network| addresses.hold(*network, held.address));
            }
        }
        before
    }

    pub(super) fn set_payload(&mut self, id: PayloadId, payload: Option<Arc<Payload>>) -> Option<Arc<Payload>> {
        let before = self.payloads.set(id, payload);
        self.note_spec(ObjectKey::Payload(id));
        before
    }

    pub(super) fn set_service(&mut self, id: ServiceId, service: Option<Arc<Service>>) -> Option<Arc<Service>> {
        self.note_time(service.as_ref().map(|service| service.meta));
        let before = self.services.set(id, service.clone());
        let addresses = &mut self.task_index.addresses;
        for held in before.iter().flat_map(|service| &service.endpoint.virtual_ips) {
            addresses.release(held.network, held.address.address);
        }
        for held in service.iter().flat_map(|service| &service.endpoint.virtual_ips) {
            addresses.hold(held.network, held.address.address);
        }
        if before.as_ref().map(|service| &service.spec) != service.as_ref().map(|service| &service.spec) {
            self.note_spec(ObjectKey::Service(id));
        }
        before
    }

    pub(super) fn set_task(&mut self, id: TaskId, task: Option<Arc<Task>>) -> Option<Arc<Task>> {
        self.note_time(task.as_ref().map(|task| task.meta));
        let before = match task.clone() {
            Some(task) => self.tasks.insert(id, task),
            None => self.tasks.remove(&id),
        };
        self.task_index.follow([before.as_ref(), task.as_ref()]);
        before
    }

    /// Takes up all tasks at once, where there is none yet.
    pub(super) fn fill_tasks(&mut self, tasks: &[Arc<Task>]) {
        self.tasks = tasks.iter().map(|task| (task.id, Arc::clone(task))).collect();
        self.task_index.fill(tasks);
        self.note_time(tasks.iter().map(|task| task.meta).max_by_key(|meta| meta.updated_at));
    }

    fn note_time(&mut self, written: Option<Meta>) {
        self.written_at = self.written_at.max(written.unwrap_or_default().updated_at);
    }

    pub(super) fn note_spec(&mut self, key: ObjectKey) {
        match self.version(key) {
            Some(version) => self.spec_written.insert(key, version),
            None => self.spec_written.remove(&key),
        };
    }
}

fn by_age(mut tasks: Vec<&Arc<Task>>) -> Vec<&Arc<Task>> {
    tasks.sort_by_key(|task| (task.meta.created_at, task.id));
    tasks
}
