//! What passes have to look at again: derived from changes, so that a pass costs what changed.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::sync::Arc;

use shoal_proto::model::{Node, NodeId, Service, ServiceId, Task, TaskState, VolumeId};

use crate::deciders::condition::ended_by_itself;
use crate::deciders::scheduler::wants_balance;
use crate::limits::SWEEP_WORK;
use crate::output::{Change, Difference};
use crate::store::{Slot, SlotKey, Tables};

/// What may need a decision.
#[derive(Debug, Default)]
pub(crate) struct Dirty {
    /// Orchestrate these.
    pub(crate) services: BTreeSet<ServiceId>,
    /// The one that was taken last, when others were left for another pass.
    taken: Option<ServiceId>,
    /// Trim the histories of these.
    pub(crate) slots: BTreeSet<SlotKey>,
    /// See whether their tasks still fit.
    pub(crate) nodes: BTreeSet<NodeId>,
    /// See who has these cluster volumes, and where they should be.
    pub(crate) volumes: BTreeSet<VolumeId>,
    /// Give out ports and addresses.
    pub(crate) allocate: bool,
    /// To all services, also to those that have not changed: the networks have.
    pub(crate) serve_all: bool,
    /// Place what waits.
    pub(crate) place: bool,
    /// Look for tasks that would stand better elsewhere.
    pub(crate) balance: bool,
    /// See who is silent.
    pub(crate) liveness: bool,
}

impl Dirty {
    pub(crate) fn is_empty(&self) -> bool {
        self.services.is_empty()
            && self.slots.is_empty()
            && self.nodes.is_empty()
            && self.volumes.is_empty()
            && !self.allocate
            && !self.place
            && !self.balance
            && !self.liveness
    }

    /// Takes the next service. Those that were left come before those that had their turn, however often these change.
    pub(crate) fn take_service(&mut self) -> Option<ServiceId> {
        let behind = |last| self.services.range((Bound::Excluded(last), Bound::Unbounded)).next().copied();
        self.taken = self.taken.and_then(behind).or_else(|| self.services.first().copied());
        if let Some(service) = self.taken {
            self.services.remove(&service);
        }
        self.taken
    }

    /// Marks what a change makes worth a look.
    pub(crate) fn mark(&mut self, change: &Change, tables: &Tables) {
        match change {
            Change::Task(task) => self.mark_task(task, tables),
            Change::Node(node) => self.mark_node(node, tables),
            Change::Service(service) => self.mark_service(service, tables),
            Change::Network(_) => (self.allocate, self.serve_all) = (true, true),
            Change::Volume(volume) => {
                self.volumes.extend(volume.id(|volume| volume.id));
                self.place = true;
            }
            // Nothing is decided by them.
            Change::Payload(_) => {}
            Change::Cluster(cluster) => {
                self.balance = true;
                let limit = |it: &shoal_proto::model::Cluster| it.spec.task_history_retention_limit;
                if cluster.before.as_deref().map(limit) != cluster.after.as_deref().map(limit) {
                    self.slots.extend(tables.services().flat_map(|service| tables.slots_of(service.id)));
                }
            }
        }
    }

    fn mark_task(&mut self, difference: &Difference<Task>, tables: &Tables) {
        let (before, after) = (difference.before.as_deref(), difference.after.as_deref());
        let Some(task) = after.or(before) else { return };
        if let (Some(before), Some(after)) = (before, after)
            && before.desired == after.desired
            && after.status.state < TaskState::Running
        {
            // On its way: nothing to decide before it runs or ends, but where it goes.
            self.allocate |= after.status.state == TaskState::New;
            self.place |= after.status.state == TaskState::Pending;
            // An update says what it lacks, which may be held by the task that it is to replace.
            let lacks_other = before.status.error != after.status.error;
            if lacks_other && tables.service(task.service).is_some_and(|service| service.is_updated()) {
                self.services.insert(task.service);
            }
            return;
        }
        self.services.insert(task.service);
        self.slots.insert((task.service, Slot::of(task)));
        self.volumes.extend(tables.task_volumes(task).map(|volume| volume.id));
        let state = after.map(|task| task.status.state);
        self.allocate |= state == Some(TaskState::New);
        // It waits for a node, or has made room for another.
        self.place |= state.is_none_or(|state| state == TaskState::Pending || state.is_terminal());
        self.allocate |= state.is_none_or(TaskState::is_terminal);
        // A move has come to its end, perhaps.
        let service = tables.service(task.service).filter(|_| state.is_some_and(TaskState::is_terminal));
        self.balance |= service.is_some_and(|service| wants_balance(tables, service));
    }

    fn mark_node(&mut self, difference: &Difference<Node>, tables: &Tables) {
        let Some(id) = difference.id(|node| node.id) else { return };
        let matters = |node: &Node| {
            (node.spec.clone(), node.role, node.description.clone(), node.status.state, node.status.address.clone())
        };
        self.allocate |= difference.after.as_ref().is_none_or(|node| node.ingress_address.is_none());
        // One wants an address, or has freed one.
        let guests = |node: Option<&Node>| node.map(|node| node.guests.clone()).unwrap_or_default();
        self.allocate |= guests(difference.before.as_deref()) != guests(difference.after.as_deref());
        if difference.before.as_deref().map(matters) == difference.after.as_deref().map(matters) {
            return;
        }
        self.nodes.insert(id);
        self.volumes.extend(tables.node_volumes(id).map(|volume| volume.id));
        self.place = true;
        self.balance = true;
        self.services.extend(tables.global_services());
        for task in tables.node_tasks(id) {
            self.services.insert(task.service);
            self.slots.insert((task.service, Slot::of(task)));
        }
    }

    fn mark_service(&mut self, difference: &Difference<Service>, tables: &Tables) {
        let Some(id) = difference.id(|service| service.id) else { return };
        self.services.insert(id);
        let is_updated = |service: &Option<Arc<Service>>| service.as_ref().is_some_and(|it| it.is_updated());
        if is_updated(&difference.before) && !is_updated(&difference.after) {
            // What it counted was kept beyond the history.
            let counted = tables.service_tasks(id).filter(|task| ended_by_itself(task) || task.node.is_none());
            self.slots.extend(counted.map(|task| (id, Slot::of(task))));
        }
        // A service that is gone may have freed ports.
        self.allocate = true;
        self.place = true;
        self.balance |= difference.after.as_ref().is_some_and(|service| wants_balance(tables, service));
    }
}

/// A look at everything, in case a wake-up was lost: how far it has come.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Sweep {
    /// Behind this service.
    Services(Option<ServiceId>),
    /// At this slot.
    Slots(SlotKey),
    /// Behind this node.
    Nodes(Option<NodeId>),
    Done,
}

impl Sweep {
    /// Marks the next part, which is all where there is little.
    pub(crate) fn go_on(&mut self, dirty: &mut Dirty, tables: &Tables) {
        let mut work = 0;
        while work < SWEEP_WORK {
            work += 1;
            *self = match self {
                Self::Services(last) => match tables.service_after(*last) {
                    Some(service) => {
                        dirty.services.insert(service);
                        (dirty.allocate, dirty.place) = (true, true);
                        Self::Slots((service, Slot::FIRST))
                    }
                    None => {
                        dirty.balance = true;
                        dirty.volumes.extend(tables.volumes().map(|volume| volume.id));
                        Self::Nodes(None)
                    }
                },
                Self::Slots(first) => {
                    let mut slots = tables.slots_from(*first);
                    dirty.slots.extend(slots.by_ref().take(SWEEP_WORK).inspect(|_| work += 1));
                    slots.next().map_or(Self::Services(Some(first.0)), Self::Slots)
                }
                Self::Nodes(last) => match tables.node_after(*last) {
                    Some(node) => {
                        work += tables.node_task_count(node);
                        dirty.nodes.insert(node);
                        Self::Nodes(Some(node))
                    }
                    None => Self::Done,
                },
                Self::Done => return,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id as _;

    use super::*;

    #[test]
    fn who_was_left_comes_first() {
        let service = ServiceId::from_random;
        let mut dirty = Dirty { services: [1, 2, 3].map(service).into(), ..Dirty::default() };
        assert_eq!(dirty.take_service(), Some(service(1)));
        dirty.services.insert(service(1));
        assert_eq!(
            [(); 4].map(|()| dirty.take_service()),
            [Some(service(2)), Some(service(3)), Some(service(1)), None]
        );
        dirty.services.extend([service(1), service(2)]);
        assert_eq!(dirty.take_service(), Some(service(1)), "in order again once nothing was left");
    }
}
