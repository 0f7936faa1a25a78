//! Indexes tasks by service and slot, by node and by scheduling state, and tracks the resources that they use.
//!
//! The indexes are derived from the tasks, and one also from which nodes exist. [`TaskIndex::update`] sees every
//! version of every task and applies the difference between two versions.
//!
//! A task is *live* if it is desired to run, now or later. It *occupies* its node from its assignment until it is
//! terminal, and is *active* while both hold. An *at-most-one* task must never run beside its replacement.

use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::model::{NetworkId, NodeId, ServiceId, Task, TaskId, TaskSpec, TaskState, Version};
use shoal_syntax::label::HOME;

use super::cow_map::CowMap;
use super::mounts::has_local_volumes;
use super::node_usage::is_active;
use super::slot_status::SlotStatusIndex;
use super::{NodeLoad, Slot, SlotKey, occupies};

/// All indexes over tasks.
#[derive(Debug, Clone, Default)]
#[cfg_attr(test, derive(PartialEq))]
pub(super) struct TaskIndex {
    pub(super) slots: CowMap<(SlotKey, TaskId), Arc<Task>>,
    pub(super) slot_status: SlotStatusIndex,
    pub(super) by_node: CowMap<(NodeId, TaskId), ()>,
    /// The tasks in state `New`.
    pub(super) fresh: CowMap<TaskId, Arc<Task>>,
    /// The live `Pending` tasks with a preassigned node.
    pub(super) bound: CowMap<TaskId, Arc<Task>>,
    /// The live `Pending` tasks without a node, ordered so that each scheduling batch is contiguous.
    pub(super) unplaced: CowMap<SchedulingOrder, Arc<Task>>,
    /// The running tasks that are about to be stopped.
    pub(super) leaving: CowMap<TaskId, Arc<Task>>,
    /// The non-terminal at-most-one tasks, by service name.
    pub(super) leased: CowMap<(String, TaskId), Arc<Task>>,
    pub(super) loads: CowMap<NodeId, NodeLoad>,
    /// The nodes that exist, by their number of active tasks.
    pub(super) by_load: CowMap<(u64, NodeId), ()>,
    /// The number of active tasks of each service on each node.
    pub(super) active: CowMap<(ServiceId, NodeId), u64>,
    /// The tasks that hold an address on each network.
    pub(super) by_network: CowMap<(NetworkId, TaskId), ()>,
    pub(super) addresses: Addresses,
    /// The shared spec for each service version, with the number of tasks that use it.
    pub(super) specs: CowMap<(ServiceId, Version), (Arc<TaskSpec>, usize)>,
}

/// The position of a task in the scheduler's queue. The fields are compared in this order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SchedulingOrder {
    /// False for a task with local data, so that those come first.
    is_stateless: bool,
    service: ServiceId,
    spec_version: Version,
    slot: u64,
    task: TaskId,
}

/// A task as `[before, after]` a change. The first is `None` for a new task, and the second for a removed one.
type BeforeAndAfter<'a> = [Option<&'a Arc<Task>>; 2];

/// Returns a task's key in an index, or `None` if it does not belong in that index.
type Key<K> = fn(&Task) -> Option<K>;

impl TaskIndex {
    /// Fills empty indexes in bulk. It is equivalent to calling `update` for each task, but faster.
    pub(super) fn fill(&mut self, tasks: &[Arc<Task>]) {
        fn index_by<K: Ord + Clone>(tasks: &[Arc<Task>], key: Key<K>) -> CowMap<K, Arc<Task>> {
            tasks
                .iter()
                .filter_map(|task| Some((key(task)?, Arc::clone(task))))
                .collect()
        }
        self.slots = index_by(tasks, |task| Some(((task.service, Slot::of(task)), task.id)));
        self.slot_status = SlotStatusIndex::build(&self.slots);
        self.fresh = index_by(tasks, fresh_key);
        self.bound = index_by(tasks, bound_key);
        self.unplaced = index_by(tasks, unplaced_key);
        self.leaving = index_by(tasks, leaving_key);
        self.leased = index_by(tasks, leased_key);
        self.by_node = tasks
            .iter()
            .filter_map(|task| Some(((task.node?, task.id), ())))
            .collect();
        for task in tasks {
            if occupies(task)
                && let Some(node) = task.node
            {
                self.loads.entry(node).add(task);
            }
        }
        // The nodes are in `by_load` already, but were added without their tasks.
        self.by_load = self
            .by_load
            .keys()
            .map(|(_, node)| (self.load_key(*node), ()))
            .collect();
        let active = tasks
            .iter()
            .filter(|task| is_active(task))
            .filter_map(|task| Some((task.service, task.node?)));
        let mut active: Vec<(ServiceId, NodeId)> = active.collect();
        active.sort_unstable();
        self.active = active
            .chunk_by(|one, next| one == next)
            .map(|same| (same[0], same.len() as u64))
            .collect();
        for task in tasks {
            self.update_addresses([None, Some(task)]);
            self.update_specs([None, Some(task)]);
        }
    }

    /// Updates the indexes for a task that was created, changed or removed.
    pub(super) fn update(&mut self, versions: BeforeAndAfter<'_>) {
        self.update_slot(versions);
        move_task(&mut self.fresh, versions, fresh_key);
        move_task(&mut self.bound, versions, bound_key);
        move_task(&mut self.unplaced, versions, unplaced_key);
        move_task(&mut self.leaving, versions, leaving_key);
        move_task(&mut self.leased, versions, leased_key);
        let [old_key, new_key] = versions.map(|task| task.and_then(|task| Some((task.node?, task.id))));
        if old_key != new_key {
            if let Some(key) = old_key {
                self.by_node.remove(&key);
            }
            if let Some(key) = new_key {
                self.by_node.insert(key, ());
            }
        }
        self.update_load(versions);
        self.update_addresses(versions);
        self.update_specs(versions);
    }

    /// Updates the resources that the task uses on its node.
    fn update_load(&mut self, versions: BeforeAndAfter<'_>) {
        let load_fields = |task: &Task| (task.node, is_active(task), task.spec.resources.reservations);
        let [old, new] = versions.map(|task| task.filter(|task| occupies(task)));
        if let (Some(old), Some(new)) = (old, new)
            && load_fields(old) == load_fields(new)
            && old.host_ports == new.host_ports
        {
            return;
        }
        if let Some(task) = old
            && let Some(node) = task.node
        {
            self.subtract_load(node, task);
        }
        if let Some(task) = new
            && let Some(node) = task.node
        {
            self.add_load(node, task);
        }
    }

    /// Adds a node to the order by load, or removes it.
    pub(super) fn set_node(&mut self, node: NodeId, exists: bool) {
        let key = self.load_key(node);
        if exists {
            self.by_load.insert(key, ());
        } else {
            self.by_load.remove(&key);
        }
    }

    fn load_key(&self, node: NodeId) -> (u64, NodeId) {
        (self.loads.get(&node).map_or(0, |load| load.active), node)
    }

    fn add_load(&mut self, node: NodeId, task: &Task) {
        let load = self.loads.entry(node);
        let before = load.active;
        load.add(task);
        reorder(&mut self.by_load, node, before, load.active);
        if is_active(task) {
            *self.active.entry((task.service, node)) += 1;
        }
    }

    fn subtract_load(&mut self, node: NodeId, task: &Task) {
        if let Some(load) = self.loads.get_mut(&node) {
            let before = load.active;
            load.subtract(task);
            reorder(&mut self.by_load, node, before, load.active);
            if load.is_empty() {
                self.loads.remove(&node);
            }
        }
        let key = (task.service, node);
        if is_active(task)
            && let Some(count) = self.active.get_mut(&key)
        {
            *count -= 1;
            if *count == 0 {
                self.active.remove(&key);
            }
        }
    }

    /// Updates the addresses that the task holds until it is terminal.
    fn update_addresses(&mut self, versions: BeforeAndAfter<'_>) {
        let holds_addresses = |task: &'_ Arc<Task>| !task.status.state.is_terminal() && !task.attachments.is_empty();
        let [old, new] = versions.map(|task| task.filter(|task| holds_addresses(task)));
        if old.map(|task| &task.attachments) == new.map(|task| &task.attachments) {
            return;
        }
        if let Some(task) = old {
            for attachment in &task.attachments {
                self.addresses.release(attachment.network, attachment.address.address);
                self.by_network.remove(&(attachment.network, task.id));
            }
        }
        if let Some(task) = new {
            for attachment in &task.attachments {
                self.addresses.hold(attachment.network, attachment.address.address);
                self.by_network.insert((attachment.network, task.id), ());
            }
        }
    }

    /// Updates the reference count of the task's shared spec.
    fn update_specs(&mut self, versions: BeforeAndAfter<'_>) {
        let [old, new] = versions.map(|task| task.map(|task| (task.service, task.spec_version)));
        if old == new {
            return;
        }
        let [_, after] = versions;
        if let (Some(key), Some(task)) = (new, after) {
            match self.specs.get_mut(&key) {
                Some((_, count)) => *count += 1,
                None => {
                    self.specs.insert(key, (task.spec.clone(), 1));
                }
            }
        }
        if let Some(key) = old
            && let Some((_, count)) = self.specs.get_mut(&key)
        {
            *count -= 1;
            if *count == 0 {
                self.specs.remove(&key);
            }
        }
    }
}

/// Moves a node within `by_load` after its number of active tasks has changed. A removed node may still have tasks, but
/// is not in the index and is not added again.
fn reorder(by_load: &mut CowMap<(u64, NodeId), ()>, node: NodeId, before: u64, after: u64) {
    if before != after && by_load.remove(&(before, node)).is_some() {
        by_load.insert((after, node), ());
    }
}

fn fresh_key(task: &Task) -> Option<TaskId> {
    (task.status.state == TaskState::New).then_some(task.id)
}

fn bound_key(task: &Task) -> Option<TaskId> {
    (awaits_scheduling(task) && task.node.is_some()).then_some(task.id)
}

fn unplaced_key(task: &Task) -> Option<SchedulingOrder> {
    if !awaits_scheduling(task) || task.node.is_some() {
        return None;
    }
    let has_local_data = has_local_volumes(&task.spec) || task.service_labels.contains_key(HOME);
    Some(SchedulingOrder {
        is_stateless: !has_local_data,
        service: task.service,
        spec_version: task.spec_version,
        slot: task.slot,
        task: task.id,
    })
}

fn awaits_scheduling(task: &Task) -> bool {
    task.status.state == TaskState::Pending && task.desired <= TaskState::Complete
}

fn leaving_key(task: &Task) -> Option<TaskId> {
    let leaves = task.desired >= TaskState::Shutdown || task.status.draining;
    (leaves && task.status.state == TaskState::Running).then_some(task.id)
}

fn leased_key(task: &Task) -> Option<(String, TaskId)> {
    (task.is_at_most_one() && !task.status.state.is_terminal()).then(|| (task.service_name.clone(), task.id))
}

/// Removes the old version of a task from an index, and inserts the new one under its key.
fn move_task<K: Ord + Clone>(index: &mut CowMap<K, Arc<Task>>, versions: BeforeAndAfter<'_>, key: Key<K>) {
    let [old, new] = versions.map(|task| task.and_then(|task| key(task)));
    if let Some(old) = old.filter(|old| new.as_ref() != Some(old)) {
        index.remove(&old);
    }
    let [_, after] = versions;
    if let (Some(new), Some(task)) = (new, after) {
        index.insert(new, task.clone());
    }
}

/// Addresses in use, by network, each with its number of holders.
#[derive(Debug, Clone, Default)]
#[cfg_attr(test, derive(PartialEq))]
pub struct Addresses(CowMap<(NetworkId, IpAddr), u32>);

impl Addresses {
    pub(super) fn hold(&mut self, network: NetworkId, address: IpAddr) {
        *self.0.entry((network, address)) += 1;
    }

    pub(super) fn release(&mut self, network: NetworkId, address: IpAddr) {
        let Some(count) = self.0.get_mut(&(network, address)) else {
            return;
        };
        *count -= 1;
        if *count == 0 {
            self.0.remove(&(network, address));
        }
    }

    /// Returns whether the address is in use.
    #[must_use]
    pub fn is_held(&self, network: NetworkId, address: IpAddr) -> bool {
        self.0.contains_key(&(network, address))
    }

    /// Returns how many addresses are in use on a network.
    #[must_use]
    pub fn count(&self, network: NetworkId) -> usize {
        // IPv4 comes before IPv6.
        let of_network = self.0.iter_from((network, IpAddr::from([0, 0, 0, 0])));
        of_network.take_while(|((owner, _), _)| *owner == network).count()
    }

    /// Returns the addresses that have more than one holder. That indicates a bug; invariant checkers use this.
    pub fn held_twice(&self) -> impl Iterator<Item = (NetworkId, IpAddr)> {
        self.0.iter().filter(|(_, count)| **count > 1).map(|(key, _)| *key)
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id as _;

    use super::super::task_snapshot::sample_task;
    use super::*;

    #[test]
    fn bulk_fill_matches_incremental_updates() {
        let tasks: Vec<Arc<Task>> = (0..1000).map(|number| Arc::new(sample_task(number))).collect();
        let mut filled = TaskIndex::default();
        let mut updated = TaskIndex::default();
        for node in (0..4).map(NodeId::from_random) {
            filled.set_node(node, true);
            updated.set_node(node, true);
        }
        filled.fill(&tasks);
        for task in tasks.iter() {
            updated.update([None, Some(task)]);
        }
        assert_eq!(filled, updated);
    }

    #[test]
    fn order_by_load_follows_tasks_and_nodes() {
        let tasks: Vec<Arc<Task>> = (0..1000).map(|number| Arc::new(sample_task(number))).collect();
        let mut index = TaskIndex::default();
        for node in 0..3 {
            index.set_node(NodeId::from_random(node), true);
        }
        for task in tasks.iter() {
            index.update([None, Some(task)]);
        }
        // Node 0 leaves and node 3 arrives while both have tasks. Node 4 has tasks and never exists.
        index.set_node(NodeId::from_random(0), false);
        index.set_node(NodeId::from_random(3), true);
        let (removed, kept) = tasks.split_at(400);
        for task in removed.iter() {
            index.update([Some(task), None]);
        }
        let count = |node| {
            kept.iter()
                .filter(|task| task.node == Some(node) && is_active(task))
                .count() as u64
        };
        let mut expected: Vec<_> = (1..4)
            .map(NodeId::from_random)
            .map(|node| (count(node), node))
            .collect();
        expected.sort_unstable();
        assert_eq!(Vec::from_iter(index.by_load.keys().copied()), expected);
    }
}
