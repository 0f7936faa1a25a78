//! Tasks by what passes ask for: service and slot, node, state of their way to a node; and what they take up.
//!
//! Derived from the tasks and nothing else: [`TaskIndex::follow`] is told every version of every task, and changes what
//! differs between two of them.

use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::model::{NetworkId, NodeId, ServiceId, Task, TaskId, TaskSpec, TaskState, Version};

use super::load::is_active;
use super::shared::SharedMap;
use super::standing::Standings;
use super::{NodeLoad, Slot, SlotKey, occupies};

/// What is known of all tasks together.
#[derive(Debug, Clone, Default)]
#[cfg_attr(test, derive(PartialEq))]
pub(super) struct TaskIndex {
    pub(super) slots: SharedMap<(SlotKey, TaskId), Arc<Task>>,
    pub(super) standings: Standings,
    pub(super) by_node: SharedMap<(NodeId, TaskId), ()>,
    /// In state new.
    pub(super) fresh: SharedMap<TaskId, Arc<Task>>,
    /// In state pending and wanted, on a node that is given.
    pub(super) bound: SharedMap<TaskId, Arc<Task>>,
    /// In state pending and wanted, on any node; as they are placed together.
    pub(super) unplaced: SharedMap<(ServiceId, Version, u64, TaskId), Arc<Task>>,
    /// Running, and about to be stopped.
    pub(super) leaving: SharedMap<TaskId, Arc<Task>>,
    /// Under a lease and not ended, by the name of their service.
    pub(super) leased: SharedMap<(String, TaskId), Arc<Task>>,
    pub(super) loads: SharedMap<NodeId, NodeLoad>,
    /// Active tasks of a service on a node.
    pub(super) active: SharedMap<(ServiceId, NodeId), u64>,
    /// Those that hold an address there.
    pub(super) by_network: SharedMap<(NetworkId, TaskId), ()>,
    pub(super) addresses: Addresses,
    /// One value for all tasks made from one version of a spec, and how many there are.
    pub(super) specs: SharedMap<(ServiceId, Version), (Arc<TaskSpec>, usize)>,
}

/// Two versions of a task, either of which may be missing.
type Versions<'a> = [Option<&'a Arc<Task>>; 2];

/// Where a task stands in an index, if it does.
type Key<K> = fn(&Task) -> Option<K>;

impl TaskIndex {
    /// Takes up tasks where there is none yet: the same as to follow each, but sooner.
    pub(super) fn fill(&mut self, tasks: &[Arc<Task>]) {
        fn those_with<K: Ord + Clone>(tasks: &[Arc<Task>], key: Key<K>) -> SharedMap<K, Arc<Task>> {
            tasks.iter().filter_map(|task| Some((key(task)?, Arc::clone(task)))).collect()
        }
        self.slots = those_with(tasks, |task| Some(((task.service, Slot::of(task)), task.id)));
        self.standings = Standings::of(&self.slots);
        self.fresh = those_with(tasks, if_fresh);
        self.bound = those_with(tasks, if_bound);
        self.unplaced = those_with(tasks, if_unplaced);
        self.leaving = those_with(tasks, if_leaving);
        self.leased = those_with(tasks, if_leased);
        self.by_node = tasks.iter().filter_map(|task| Some(((task.node?, task.id), ()))).collect();
        for (task, node) in tasks.iter().filter(|task| occupies(task)).filter_map(|task| Some((task, task.node?))) {
            self.loads.entry(node).add(task);
        }
        let active = tasks.iter().filter(|task| is_active(task)).filter_map(|task| Some((task.service, task.node?)));
        let mut active: Vec<(ServiceId, NodeId)> = active.collect();
        active.sort_unstable();
        self.active = active.chunk_by(|one, next| one == next).map(|same| (same[0], same.len() as u64)).collect();
        for task in tasks {
            self.hold([None, Some(task)]);
            self.share([None, Some(task)]);
        }
    }

    /// A task has gone from one version to another; `None`: it was not there before, or is not any more.
    pub(super) fn follow(&mut self, versions: Versions<'_>) {
        self.seat(versions);
        move_task(&mut self.fresh, versions, if_fresh);
        move_task(&mut self.bound, versions, if_bound);
        move_task(&mut self.unplaced, versions, if_unplaced);
        move_task(&mut self.leaving, versions, if_leaving);
        move_task(&mut self.leased, versions, if_leased);
        let [was, is] = versions.map(|task| task.and_then(|task| Some((task.node?, task.id))));
        if was != is {
            if let Some(key) = was {
                self.by_node.remove(&key);
            }
            if let Some(key) = is {
                self.by_node.insert(key, ());
            }
        }
        self.weigh(versions);
        self.hold(versions);
        self.share(versions);
    }

    /// What it takes up on its node.
    fn weigh(&mut self, versions: Versions<'_>) {
        let weight = |task: &Task| (task.node, is_active(task), task.spec.resources.reservations);
        let [was, is] = versions.map(|task| task.filter(|task| occupies(task)));
        if let (Some(was), Some(is)) = (was, is)
            && weight(was) == weight(is)
            && was.host_ports == is.host_ports
        {
            return;
        }
        if let Some((task, node)) = was.and_then(|task| Some((task, task.node?))) {
            self.unload(node, task);
        }
        if let Some((task, node)) = is.and_then(|task| Some((task, task.node?))) {
            self.loads.entry(node).add(task);
            if is_active(task) {
                *self.active.entry((task.service, node)) += 1;
            }
        }
    }

    fn unload(&mut self, node: NodeId, task: &Task) {
        if let Some(load) = self.loads.get_mut(&node) {
            load.subtract(task);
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

    /// Its addresses, until it has ended.
    fn hold(&mut self, versions: Versions<'_>) {
        let held = |task: &'_ Arc<Task>| !task.status.state.is_terminal() && !task.attachments.is_empty();
        let [was, is] = versions.map(|task| task.filter(|task| held(task)));
        if was.map(|task| &task.attachments) == is.map(|task| &task.attachments) {
            return;
        }
        for (task, held) in was.iter().flat_map(|task| task.attachments.iter().map(move |held| (task, held))) {
            self.addresses.release(held.network, held.address.address);
            self.by_network.remove(&(held.network, task.id));
        }
        for (task, held) in is.iter().flat_map(|task| task.attachments.iter().map(move |held| (task, held))) {
            self.addresses.hold(held.network, held.address.address);
            self.by_network.insert((held.network, task.id), ());
        }
    }

    /// The spec that it was made from.
    fn share(&mut self, versions: Versions<'_>) {
        let [was, is] = versions.map(|task| task.map(|task| (task.service, task.spec_version)));
        if was == is {
            return;
        }
        if let (Some(key), Some(task)) = (is, versions[1]) {
            match self.specs.get_mut(&key) {
                Some((_, count)) => *count += 1,
                None => drop(self.specs.insert(key, (task.spec.clone(), 1))),
            }
        }
        if let Some(key) = was
            && let Some((_, count)) = self.specs.get_mut(&key)
        {
            *count -= 1;
            if *count == 0 {
                self.specs.remove(&key);
            }
        }
    }
}

fn if_fresh(task: &Task) -> Option<TaskId> {
    (task.status.state == TaskState::New).then_some(task.id)
}

fn if_bound(task: &Task) -> Option<TaskId> {
    (waits(task) && task.node.is_some()).then_some(task.id)
}

fn if_unplaced(task: &Task) -> Option<(ServiceId, Version, u64, TaskId)> {
    (waits(task) && task.node.is_none()).then_some((task.service, task.spec_version, task.slot, task.id))
}

fn waits(task: &Task) -> bool {
    task.status.state == TaskState::Pending && task.desired <= TaskState::Complete
}

fn if_leaving(task: &Task) -> Option<TaskId> {
    let leaves = task.desired >= TaskState::Shutdown || task.status.draining;
    (leaves && task.status.state == TaskState::Running).then_some(task.id)
}

fn if_leased(task: &Task) -> Option<(String, TaskId)> {
    (task.is_at_most_one() && !task.status.state.is_terminal()).then(|| (task.service_name.clone(), task.id))
}

/// Has the newer version of a task where its key says, and the older one nowhere.
fn move_task<K: Ord + Clone>(index: &mut SharedMap<K, Arc<Task>>, versions: Versions<'_>, key: Key<K>) {
    let [was, is] = versions.map(|task| task.and_then(|task| key(task)));
    if let Some(was) = was.filter(|was| is.as_ref() != Some(was)) {
        index.remove(&was);
    }
    if let (Some(is), Some(task)) = (is, versions[1]) {
        index.insert(is, task.clone());
    }
}

/// Addresses in use, by network.
#[derive(Debug, Clone, Default)]
#[cfg_attr(test, derive(PartialEq))]
pub struct Addresses(SharedMap<(NetworkId, IpAddr), u32>);

impl Addresses {
    pub(super) fn hold(&mut self, network: NetworkId, address: IpAddr) {
        *self.0.entry((network, address)) += 1;
    }

    pub(super) fn release(&mut self, network: NetworkId, address: IpAddr) {
        let Some(count) = self.0.get_mut(&(network, address)) else { return };
        *count -= 1;
        if *count == 0 {
            self.0.remove(&(network, address));
        }
    }

    /// Whether somebody has it.
    #[must_use]
    pub fn is_held(&self, network: NetworkId, address: IpAddr) -> bool {
        self.0.contains_key(&(network, address))
    }

    /// How many are in use on a network.
    #[must_use]
    pub fn count(&self, network: NetworkId) -> usize {
        // IPv4 comes before IPv6.
        let of_network = self.0.iter_from((network, IpAddr::from([0, 0, 0, 0])));
        of_network.take_while(|((of, _), _)| *of == network).count()
    }

    /// Addresses that more than one has: a defect, for checkers.
    pub fn held_twice(&self) -> impl Iterator<Item = (NetworkId, IpAddr)> {
        self.0.iter().filter(|(_, count)| **count > 1).map(|(key, _)| *key)
    }
}

#[cfg(test)]
mod tests {
    use super::super::columns::some_task;
    use super::*;

    #[test]
    fn takes_up_all_at_once_what_it_would_follow() {
        let tasks: Vec<Arc<Task>> = (0..1000).map(|number| Arc::new(some_task(number))).collect();
        let (mut filled, mut followed) = (TaskIndex::default(), TaskIndex::default());
        filled.fill(&tasks);
        tasks.iter().for_each(|task| followed.follow([None, Some(task)]));
        assert_eq!(filled, followed);
    }
}
