//! Tracks the resources that tasks use on each node, so that the scheduler need not sum them for every placement.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_proto::model::{
    GenericAmount, GenericResources, HostBinding, Node, PortConfig, PortProtocol, ResourceReservations, Resources,
    Task, TaskState,
};

/// The resources that the tasks on one node use.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NodeLoad {
    /// The number of live tasks.
    pub active: u64,
    /// The number of non-terminal tasks that take a port on a bridge.
    pub bridged: u64,
    /// The reservations of non-terminal tasks.
    pub reserved: ResourceReservations,
    /// The allocated generic resources, by kind.
    pub generic: BTreeMap<String, GenericUsage>,
    /// The host-mode ports of non-terminal tasks, each with its number of users.
    pub host_ports: BTreeMap<BoundPort, u32>,
}

/// A host-mode port and its address. `None` stands for all addresses. It is also used for a port that is bound to an
/// interface, because only the node knows that interface's addresses.
type BoundPort = (PortProtocol, u16, Option<IpAddr>);

fn bound_port(port: &PortConfig) -> BoundPort {
    let address = match port.host_address {
        Some(HostBinding::Address(address)) if !address.is_unspecified() => Some(address),
        Some(HostBinding::Address(_) | HostBinding::Interface(_)) | None => None,
    };
    (port.protocol, port.published_port, address)
}

/// The allocations of one kind of generic resource.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct GenericUsage {
    /// The total, including named resources.
    pub count: u64,
    /// The number of tasks that hold each name. Within one log entry, the new holder may be applied before the old
    /// one's exit.
    pub names: BTreeMap<String, u32>,
}

/// Returns whether the task counts when tasks are spread across nodes.
#[must_use]
pub fn is_active(task: &Task) -> bool {
    occupies(task) && task.desired <= TaskState::Complete
}

/// Returns whether the task holds its reservations, which it does from assignment until it is terminal.
#[must_use]
pub fn occupies(task: &Task) -> bool {
    task.node.is_some() && task.status.state >= TaskState::Assigned && !task.status.state.is_terminal()
}

/// Returns whether the task is on an overlay network or the default bridge. Nearly all such tasks share a bridge for
/// egress, so the scheduler counts them per node.
pub(crate) fn is_bridged(task: &Task) -> bool {
    !task.attachments.is_empty() || task.spec.networks.is_empty()
}

/// Picks `count` of the `free` units, beginning with the `named` ones. Returns `None` if there are too few, or a named
/// unit is not free.
fn pick_named(free: &GenericAmount, named: &BTreeSet<String>, count: u64) -> Option<GenericAmount> {
    let GenericAmount::Names(free) = free else { return None };
    if !named.is_subset(free) {
        return None;
    }
    let limit = usize::try_from(count).ok()?;
    let units = named.iter().chain(free.difference(named)).take(limit);
    let picked = GenericAmount::Names(units.cloned().collect());
    (picked.count() == count).then_some(picked)
}

impl NodeLoad {
    pub(super) fn add(&mut self, task: &Task) {
        let reservations = task.spec.resources.reservations;
        self.active += u64::from(is_active(task));
        self.bridged += u64::from(is_bridged(task));
        self.reserved.nano_cpus += reservations.nano_cpus;
        self.reserved.memory_bytes += reservations.memory_bytes;
        self.add_generic(&task.generic);
        self.add_host_ports(task);
    }

    pub(crate) fn add_host_ports(&mut self, task: &Task) {
        for port in task.host_ports.iter().filter(|port| port.published_port != 0) {
            *self.host_ports.entry(bound_port(port)).or_default() += 1;
        }
    }

    /// Returns whether a task has this port on an address that `port` needs.
    pub(crate) fn has_host_port(&self, port: &PortConfig) -> bool {
        let (protocol, number, address) = bound_port(port);
        let from_port = self.host_ports.range((protocol, number, None)..).map(|(held, _)| *held);
        from_port
            .take_while(|(held_protocol, held_number, _)| *held_protocol == protocol && *held_number == number)
            .any(|(_, _, held_address)| held_address.is_none() || address.is_none() || held_address == address)
    }

    /// Marks generic resources as allocated.
    pub(crate) fn add_generic(&mut self, generic: &GenericResources) {
        for (kind, amount) in generic {
            let usage = self.generic.entry(kind.clone()).or_default();
            usage.count += amount.count();
            if let GenericAmount::Names(names) = amount {
                for name in names.iter() {
                    *usage.names.entry(name.clone()).or_default() += 1;
                }
            }
        }
    }

    /// Removes a task that occupies this node.
    pub(crate) fn subtract(&mut self, task: &Task) {
        let reservations = task.spec.resources.reservations;
        self.active -= u64::from(is_active(task));
        self.bridged -= u64::from(is_bridged(task));
        self.reserved.nano_cpus -= reservations.nano_cpus;
        self.reserved.memory_bytes -= reservations.memory_bytes;
        for (kind, amount) in &task.generic {
            let Some(usage) = self.generic.get_mut(kind) else {
                continue;
            };
            usage.count = usage.count.saturating_sub(amount.count());
            if let GenericAmount::Names(names) = amount {
                usage.names.retain(|name, holders| {
                    *holders -= u32::from(names.contains(name));
                    *holders > 0
                });
            }
            if usage.count == 0 {
                self.generic.remove(kind);
            }
        }
        for port in task.host_ports.iter().filter(|port| port.published_port != 0) {
            let key = bound_port(port);
            let left = self.host_ports.get(&key).copied().unwrap_or(0).saturating_sub(1);
            if left == 0 {
                self.host_ports.remove(&key);
            } else {
                self.host_ports.insert(key, left);
            }
        }
    }

    /// Picks the requested generic resources from those that are free on the node. Returns `None` if there are too few,
    /// or a named unit is not free.
    #[must_use]
    pub fn pick_generic(&self, node: &Node, wanted: &Resources) -> Option<GenericResources> {
        let mut picked = GenericResources::new();
        for (kind, count) in wanted.generic_counts().filter(|(_, count)| *count > 0) {
            let free = self.free_generic(node, kind)?;
            let amount = match wanted.named_generic.get(kind) {
                Some(named) => pick_named(&free, named, count)?,
                None => free.first_n(count)?,
            };
            picked.insert(kind.clone(), amount);
        }
        Some(picked)
    }

    /// Returns the unused part of a generic resource, or `None` if the node does not declare that kind.
    fn free_generic(&self, node: &Node, kind: &str) -> Option<GenericAmount> {
        let nothing = GenericUsage::default();
        let usage = self.generic.get(kind).unwrap_or(&nothing);
        let free = match node.description.generic.get(kind)? {
            GenericAmount::Count(all) => GenericAmount::Count(all.saturating_sub(usage.count)),
            GenericAmount::Names(all) => {
                let unused = all.iter().filter(|name| !usage.names.contains_key(*name));
                GenericAmount::Names(unused.cloned().collect())
            }
        };
        Some(free)
    }

    /// Returns whether no resources are in use.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Id as _, NodeDescription, NodeId, Role, Timestamp};

    use super::super::task_snapshot::sample_task;
    use super::*;
    use crate::store::new_node;

    #[test]
    fn resource_handed_over_within_one_entry_stays_allocated() {
        let gpus = |names: &[&str]| GenericAmount::Names(names.iter().map(|name| (*name).to_owned()).collect());
        let task = || Task {
            generic: [("gpu".to_owned(), gpus(&["a"]))].into(),
            ..sample_task(1)
        };
        let mut load = NodeLoad::default();
        load.add(&task());
        // The new holder comes first in the entry.
        load.add(&task());
        load.subtract(&task());
        let mut node = new_node(NodeId::from_random(1), Role::Worker, Default::default(), Timestamp(0));
        node.description = NodeDescription {
            generic: [("gpu".to_owned(), gpus(&["a", "b"]))].into(),
            ..node.description
        };
        let one = Resources {
            generic: [("gpu".to_owned(), 1)].into(),
            ..Resources::default()
        };
        let share = |load: &NodeLoad| load.pick_generic(&node, &one);
        assert_eq!(share(&load), Some([("gpu".to_owned(), gpus(&["b"]))].into()));
        load.subtract(&task());
        assert!(load.generic.is_empty());
    }

    #[test]
    fn named_units_are_picked_in_addition_to_the_count() {
        let names = |names: &[&str]| names.iter().map(|name| (*name).to_owned()).collect();
        let gpus = |units: &[&str]| GenericResources::from([("gpu".to_owned(), GenericAmount::Names(names(units)))]);
        let mut node = new_node(NodeId::from_random(1), Role::Worker, Default::default(), Timestamp(0));
        node.description.generic = gpus(&["a", "b", "c"]);
        let pick = |count: u64, named: &str| {
            let generic = [("gpu".to_owned(), count)].into();
            let named_generic = [("gpu".to_owned(), names(&[named]))].into();
            NodeLoad::default().pick_generic(
                &node,
                &Resources {
                    generic,
                    named_generic,
                    ..Resources::default()
                },
            )
        };
        assert_eq!(
            (pick(0, "c"), pick(1, "c")),
            (Some(gpus(&["c"])), Some(gpus(&["a", "c"])))
        );
        assert_eq!((pick(3, "c"), pick(0, "d")), (None, None));
    }
}
