//! The newest tables, and the rules of slots, addresses and ports that every entry must leave them with.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use shoal_manager_core::deciders::scheduler::REBALANCE;
use shoal_manager_core::store::{Slot, SlotKey};
use shoal_manager_core::{Change, Difference};
use shoal_proto::model::{
    Availability, Cluster, GenericAmount, Guest, GuestId, JobRun, Network, NetworkId, Node, NodeId, NodeState,
    PortProtocol, PublishMode, Service, ServiceId, ServiceMode, Task, TaskId, TaskState, Timestamp, UpdateOrder,
    UpdateState,
};

use super::Violation;
use super::book::Book;
use super::conduct::Conduct;
use super::constraints::all_hold;
use super::service;
use crate::trial::client::written_by;

/// The newest tables, and who claims what.
#[derive(Debug, Default)]
pub(crate) struct Claims {
    pub(crate) cluster: Option<Arc<Cluster>>,
    pub(crate) nodes: BTreeMap<NodeId, Arc<Node>>,
    pub(crate) networks: BTreeMap<NetworkId, Arc<Network>>,
    pub(crate) services: BTreeMap<ServiceId, Arc<Service>>,
    pub(crate) tasks: BTreeMap<TaskId, Arc<Task>>,
    names: BTreeMap<String, ServiceId>,
    /// When a service of the name was removed last.
    removed: BTreeMap<String, Timestamp>,
    /// Tasks wanted running, by slot.
    slots: BTreeMap<SlotKey, BTreeSet<TaskId>>,
    addresses: Holders<(NetworkId, IpAddr), Holder>,
    host_ports: Holders<(NodeId, PortProtocol, u16), TaskId>,
    published: Holders<(PortProtocol, u16), ServiceId>,
    /// Generic resources with names, by node and kind.
    generic: Holders<(NodeId, String, String), TaskId>,
    touched: BTreeSet<SlotKey>,
    /// Runs of scheduled jobs that have begun.
    pub(crate) runs: u64,
    /// Nodes that were drained once: tasks leave them another first.
    drained: BTreeSet<NodeId>,
    /// When each node was silent last: what it had until then has a successor elsewhere first, too.
    silent: BTreeMap<NodeId, Timestamp>,
    /// Tasks that the entry tells to stop while they run on a drained node.
    sent_away: Vec<TaskId>,
    /// Tasks that were forgotten, and not looked for on hosts yet.
    pub(super) forgotten: Vec<Arc<Task>>,
    pub(super) conduct: Conduct,
    /// When anything was written last, by the swarm's time.
    written: Timestamp,
    /// Services that the entry changes, as they were.
    changed: Vec<Arc<Service>>,
}

/// Whoever comes to a node gets there what it reserved.
fn check_share(before: &Task, after: &Task) -> Result<(), Violation> {
    let is_placed = before.status.state < TaskState::Assigned && after.status.state == TaskState::Assigned;
    let reserved = after.spec.resources.generic.iter().filter(|(_, count)| **count > 0);
    let lacks = |(kind, count): &(&String, &u64)| after.generic.get(*kind).map(GenericAmount::count) != Some(**count);
    match reserved.clone().find(lacks).filter(|_| is_placed) {
        None => Ok(()),
        Some(lacking) => {
            let found = format!("task {} of {}: {lacking:?}", after.id, after.service_name);
            Err(Violation { invariant: "a placed task has what it reserved", found })
        }
    }
}

/// What a task holds of its node's generic resources.
fn given(task: &Arc<Task>) -> Vec<((NodeId, String, String), TaskId)> {
    let Some(node) = task.node.filter(|_| !task.status.state.is_terminal()) else { return Vec::new() };
    let named = task.generic.iter().filter_map(|(kind, amount)| match amount {
        GenericAmount::Names(names) => Some((kind, names)),
        GenericAmount::Count(_) => None,
    });
    named.flat_map(|(kind, names)| names.iter().map(|name| ((node, kind.clone(), name.clone()), task.id))).collect()
}

/// Who has an address on a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Holder {
    Node(NodeId),
    Task(TaskId),
    Service(ServiceId),
    Guest(NodeId, GuestId),
}

/// Who holds what, where one should hold each; and what two have held lately.
#[derive(Debug)]
struct Holders<K, H> {
    held: BTreeMap<K, BTreeSet<H>>,
    touched: BTreeSet<K>,
}

impl Claims {
    /// A service by its name.
    pub(crate) fn service_named(&self, name: &str) -> Option<&Arc<Service>> {
        self.names.get(name).and_then(|id| self.services.get(id))
    }

    /// Whether a service was removed. An earlier request that was long under way may have made it anew.
    pub(super) fn is_gone(&self, name: &str) -> bool {
        let removed = self.removed.get(name);
        self.service_named(name).is_none_or(|service| removed.is_some_and(|at| service.meta.created_at >= *at))
    }

    /// Whose task it is, while that service is there.
    pub(super) fn service_of(&self, task: TaskId) -> Option<&Service> {
        self.tasks.get(&task).and_then(|task| self.services.get(&task.service)).map(AsRef::as_ref)
    }

    /// Whether the task was taken from its node because that no longer fits: it counts as ended then.
    pub(crate) fn is_misfit(&self, task: &Task) -> bool {
        let service = self.services.get(&task.service).map_or(&*task.spec, |service| &service.spec.task);
        let node = task.node.and_then(|node| self.nodes.get(&node));
        task.status.state == TaskState::Rejected
            || node.is_some_and(|node| !all_hold(&service.placement.constraints, node))
    }

    /// Whether another may run for a while in place of the task: its node was drained once, or silent.
    pub(super) fn may_leave(&self, task: &Task) -> bool {
        let was_silent = |node| self.silent.get(&node).is_some_and(|at| task.meta.created_at <= *at);
        task.node.is_some_and(|node| self.drained.contains(&node) || was_silent(node))
    }

    /// An entry changes this.
    pub(crate) fn apply(&mut self, change: &Change, book: &Book) -> Result<(), Violation> {
        self.go_on(change)?;
        match change {
            Change::Cluster(difference) => self.cluster.clone_from(&difference.after),
            Change::Network(difference) => follow(&mut self.networks, difference, |network| network.id),
            // What of them matters is with the workers: see `payloads`.
            Change::Payload(_) | Change::Volume(_) => {}
            Change::Node(difference) => return self.node(difference, book),
            Change::Service(difference) => {
                book.service(difference.before.as_deref(), difference.after.as_deref())?;
                if let (Some(before), Some(after)) = (&difference.before, &difference.after) {
                    self.runs += check_runs(before, after)?;
                    self.changed.push(before.clone());
                }
                self.service(difference);
            }
            Change::Task(difference) => return self.task(difference),
        }
        Ok(())
    }

    /// The swarm's time never goes back, whoever leads: what waits for a moment would wait for ever.
    fn go_on(&mut self, change: &Change) -> Result<(), Violation> {
        let meta = match change {
            Change::Node(difference) => difference.after.as_ref().map(|node| node.meta),
            Change::Service(difference) => difference.after.as_ref().map(|service| service.meta),
            Change::Task(difference) => difference.after.as_ref().map(|task| task.meta),
            Change::Cluster(_) | Change::Network(_) | Change::Payload(_) | Change::Volume(_) => None,
        };
        let Some(now) = meta.map(|meta| meta.updated_at) else { return Ok(()) };
        let before = std::mem::replace(&mut self.written, now);
        if before <= now {
            return Ok(());
        }
        let found = format!("it is {now:?} after {before:?}");
        Err(Violation { invariant: "the swarm's time never goes back", found })
    }

    /// All changes of an entry are made: nothing may be held twice now.
    pub(crate) fn settle(&mut self) -> Result<(), Violation> {
        let violation = |invariant, found| Err(Violation { invariant, found });
        if let Some(found) = self.addresses.held_twice() {
            return violation("no address is held twice", found);
        }
        if let Some(found) = self.host_ports.held_twice() {
            return violation("no host port is held twice", found);
        }
        if let Some(found) = self.published.held_twice() {
            return violation("no published port is held twice", found);
        }
        if let Some(found) = self.generic.held_twice() {
            return violation("no generic resource is given twice", found);
        }
        let sent_away = std::mem::take(&mut self.sent_away);
        if let Some(found) = sent_away.into_iter().find_map(|task| self.leaves_a_gap(task)) {
            return violation("a task leaves a drained node once another runs in its place", found);
        }
        for slot in std::mem::take(&mut self.touched) {
            // What a silent node has is not known, and goes once another runs.
            let is_heard_of = |id: &&TaskId| {
                let node = self.tasks.get(*id).and_then(|task| self.nodes.get(&task.node?));
                node.is_none_or(|node| node.status.state != NodeState::Down)
            };
            let wanted = self.slots.get(&slot).map_or(0, |tasks| tasks.iter().filter(is_heard_of).count());
            let start_first = self.services.get(&slot.0).is_some_and(|service| {
                [&service.spec.update, &service.spec.rollback].iter().any(|it| it.order == UpdateOrder::StartFirst)
                    || service.spec.labels.contains_key(REBALANCE)
            });
            let leaves = |id: &TaskId| self.tasks.get(id).is_some_and(|task| self.may_leave(task));
            let moves = self.slots.get(&slot).is_some_and(|tasks| tasks.iter().any(leaves));
            if wanted > 1 + usize::from(start_first || moves) {
                let found = format!("slot {} of service {}: {:?}", slot.1, slot.0, self.slots.get(&slot));
                return violation("no slot has two wanted running tasks", found);
            }
        }
        for before in std::mem::take(&mut self.changed) {
            if let Some(after) = self.services.get(&before.id) {
                service::check(self, &before, after)?;
            }
        }
        let mut conduct = std::mem::take(&mut self.conduct);
        let outcome = conduct.settle(self);
        self.conduct = conduct;
        outcome
    }

    /// Whether nothing serves in the place of a task that was told to stop because its node is drained.
    fn leaves_a_gap(&self, id: TaskId) -> Option<String> {
        let task = self.tasks.get(&id)?;
        let service = self.services.get(&task.service)?;
        let state = service.update_status.as_ref().map(|status| status.state);
        let updates = matches!(state, Some(UpdateState::Updating | UpdateState::RollbackStarted));
        let is_replicated = matches!(service.spec.mode, ServiceMode::Replicated { .. }) && !task.is_at_most_one();
        let key = (task.service, Slot::of(task));
        let others = self.slots.get(&key).into_iter().flatten().filter_map(|id| self.tasks.get(id));
        let is_followed = others.clone().any(|other| other.status.state == TaskState::Running);
        (is_replicated && !updates && !is_followed).then(|| format!("task {id} of {}", task.service_name))
    }

    fn node(&mut self, difference: &Difference<Node>, book: &Book) -> Result<(), Violation> {
        self.conduct.node(difference.before.as_ref().or(difference.after.as_ref()).map(|node| node.id));
        if let (Some(before), Some(after)) = (&difference.before, &difference.after) {
            book.node(after.id, written_by(&before.spec.labels), written_by(&after.spec.labels))?;
        }
        if difference.after.as_ref().is_some_and(|node| node.spec.availability == Availability::Drain) {
            self.drained.extend(difference.after.as_ref().map(|node| node.id));
        }
        if let Some(node) = difference.after.as_ref().filter(|node| node.status.state == NodeState::Down) {
            self.silent.insert(node.id, node.meta.updated_at);
        }
        let ingress = self.networks.values().find(|network| network.spec.ingress).map(|network| network.id);
        let claim = |node: &Arc<Node>| Some(((ingress?, node.ingress_address?.address), Holder::Node(node.id)));
        let guests = |node: &Arc<Node>| {
            let seated = |(id, guest): (&GuestId, &Guest)| {
                Some(((guest.wish.network, guest.address()?.address), Holder::Guest(node.id, *id)))
            };
            node.guests.iter().filter_map(seated).collect::<Vec<_>>()
        };
        let claims = |node: &Arc<Node>| claim(node).into_iter().chain(guests(node)).collect();
        self.addresses.change(&difference.before, &difference.after, claims);
        follow(&mut self.nodes, difference, |node| node.id);
        Ok(())
    }

    fn service(&mut self, difference: &Difference<Service>) {
        self.published.change(&difference.before, &difference.after, |service| {
            let ports = service.endpoint.ports.iter();
            let published = ports.filter(|port| port.mode == PublishMode::Ingress && port.published_port != 0);
            published.map(|port| ((port.protocol, port.published_port), service.id)).collect()
        });
        self.addresses.change(&difference.before, &difference.after, |service| {
            let held = service.endpoint.virtual_ips.iter();
            held.map(|held| ((held.network, held.address.address), Holder::Service(service.id))).collect()
        });
        if let Some(before) = &difference.before {
            self.names.remove(&before.spec.name);
            if difference.after.is_none() {
                self.removed.insert(before.spec.name.clone(), self.written);
            }
        }
        if let Some(after) = &difference.after {
            self.names.insert(after.spec.name.clone(), after.id);
        }
        follow(&mut self.services, difference, |service| service.id);
    }

    fn task(&mut self, difference: &Difference<Task>) -> Result<(), Violation> {
        self.conduct.task(difference);
        if difference.after.is_none() {
            self.forgotten.extend(difference.before.clone());
        }
        if let (Some(before), Some(after)) = (&difference.before, &difference.after) {
            check_life(before, after)?;
            check_share(before, after)?;
            let node = after.node.and_then(|node| self.nodes.get(&node));
            let is_drained = node.is_some_and(|node| {
                node.spec.availability == Availability::Drain && node.status.state != NodeState::Down
            });
            let told = before.desired <= TaskState::Running && after.desired == TaskState::Shutdown;
            if is_drained && told && after.status.state == TaskState::Running {
                self.sent_away.push(after.id);
            }
        }
        self.addresses.change(&difference.before, &difference.after, |task| {
            let held: &[_] = if task.status.state.is_terminal() { &[] } else { &task.attachments };
            held.iter().map(|at| ((at.network, at.address.address), Holder::Task(task.id))).collect()
        });
        self.host_ports.change(&difference.before, &difference.after, |task| {
            // A global service's task knows its node before it is placed there.
            let placed = task.status.state >= TaskState::Assigned && !task.status.state.is_terminal();
            let wanted = task.desired <= TaskState::Complete && placed;
            let Some(node) = task.node.filter(|_| wanted) else { return Vec::new() };
            let fixed = task.host_ports.iter().filter(|port| port.published_port != 0);
            fixed.map(|port| ((node, port.protocol, port.published_port), task.id)).collect()
        });
        self.generic.change(&difference.before, &difference.after, given);
        for (task, present) in [(&difference.before, false), (&difference.after, true)] {
            let wanted = |task: &&Arc<Task>| task.desired == TaskState::Running && !task.status.state.is_terminal();
            let Some(task) = task.as_ref().filter(wanted) else { continue };
            let key = (task.service, Slot::of(task));
            let slot = self.slots.entry(key).or_default();
            if present {
                slot.insert(task.id)
            } else {
                slot.remove(&task.id)
            };
            if slot.is_empty() {
                self.slots.remove(&key);
            }
            self.touched.insert(key);
        }
        follow(&mut self.tasks, difference, |task| task.id);
        Ok(())
    }
}

/// A run that is due begins once: the last that is due, later than all before it, as one with its execution. How many do.
fn check_runs(before: &Service, after: &Service) -> Result<u64, Violation> {
    let (Some(was), Some(is)) = (&before.timetable, &after.timetable) else { return Ok(0) };
    let known = |run: &&JobRun| was.runs.iter().any(|known| known.iteration == run.iteration && known.due == run.due);
    let fresh: Vec<&JobRun> = is.runs.iter().filter(|run| !known(run)).collect();
    // An update that is forced and the run that it asks for may be one entry.
    let asked = was.asked || before.spec.task.force_update != after.spec.task.force_update;
    let is_right = |run: &&JobRun| {
        let on_time = run.due.0 % HOUR == 0 && run.due > was.settled && run.due <= is.settled;
        let by_hand = asked && !is.asked && run.due == run.began;
        (by_hand || (on_time && run.began.0 - run.due.0 < HOUR)) && run.iteration == after.meta.version
    };
    if is.settled >= was.settled && fresh.len() <= 1 + usize::from(asked) && fresh.iter().all(is_right) {
        return Ok(fresh.len() as u64);
    }
    let found = format!("job {} went from {was:?} to {is:?}", after.spec.name);
    Err(Violation { invariant: "a run that is due begins once", found })
}

/// States only rise, and a task stays where it was placed.
fn check_life(before: &Task, after: &Task) -> Result<(), Violation> {
    let sinks = after.status.state < before.status.state || after.desired < before.desired;
    let moves = before.node.is_some() && after.node != before.node;
    if !sinks && !moves {
        return Ok(());
    }
    let text = |task: &Task| format!("{:?}/{:?} on {:?}", task.status.state, task.desired, task.node);
    let found = format!("task {} went from {} to {}", after.id, text(before), text(after));
    Err(Violation { invariant: "a task's states rise, on one node", found })
}

fn follow<K: Ord, T>(table: &mut BTreeMap<K, Arc<T>>, difference: &Difference<T>, key: impl Fn(&T) -> K) {
    match (&difference.before, &difference.after) {
        (_, Some(after)) => drop(table.insert(key(after), after.clone())),
        (Some(before), None) => drop(table.remove(&key(before))),
        (None, None) => {}
    }
}

impl<K: Ord + Clone + std::fmt::Debug, H: Ord + Copy + std::fmt::Debug> Holders<K, H> {
    fn change<T>(&mut self, before: &Option<Arc<T>>, after: &Option<Arc<T>>, claims: impl Fn(&Arc<T>) -> Vec<(K, H)>) {
        for (key, holder) in before.iter().flat_map(&claims) {
            if let Some(holders) = self.held.get_mut(&key) {
                holders.remove(&holder);
                if holders.is_empty() {
                    self.held.remove(&key);
                }
            }
        }
        for (key, holder) in after.iter().flat_map(&claims) {
            let holders = self.held.entry(key.clone()).or_default();
            if holders.insert(holder) && holders.len() > 1 {
                self.touched.insert(key);
            }
        }
    }

    fn held_twice(&mut self) -> Option<String> {
        let touched = std::mem::take(&mut self.touched);
        let twice = touched.iter().find(|key| self.held.get(key).is_some_and(|holders| holders.len() > 1))?;
        Some(format!("{twice:?} by {:?}", self.held.get(twice)))
    }
}

impl<K, H> Default for Holders<K, H> {
    fn default() -> Self {
        Self { held: BTreeMap::new(), touched: BTreeSet::new() }
    }
}

/// Between two runs of the clients' jobs, in nanoseconds.
pub(crate) const HOUR: i64 = 3_600_000_000_000;
