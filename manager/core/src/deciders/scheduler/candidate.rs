//! A node as the scheduler weighs it, with what it has placed there already.

use std::borrow::Cow;

use shoal_proto::model::{Node, NodeId, Task};

use crate::limits::FAILURES_MAX;
use crate::store::{NodeLoad, Tables};

/// A node, its load, and how it stands with the service at hand.
#[derive(Debug)]
pub(super) struct Candidate<'a> {
    pub(super) tables: &'a Tables,
    pub(super) node: &'a Node,
    pub(super) load: Cow<'a, NodeLoad>,
    /// Active tasks of the service at hand.
    pub(super) of_service: u64,
    pub(super) failures: usize,
}

/// Lower is better: whether those who run there go short of something, then how many they are.
pub(super) type Weight = (bool, u64);

/// Lower is better.
pub(super) type Rank = (usize, u64, Weight, NodeId);

impl<'a> Candidate<'a> {
    /// Without any service in mind; no load: nothing is there.
    pub(super) fn new(tables: &'a Tables, node: &'a Node, load: Option<&'a NodeLoad>) -> Self {
        let load = load.map_or_else(|| Cow::Owned(NodeLoad::default()), Cow::Borrowed);
        Self { tables, node, load, of_service: 0, failures: 0 }
    }

    /// Turns away from the service at hand.
    pub(super) fn forget_service(&mut self) {
        (self.of_service, self.failures) = (0, 0);
    }

    /// Whether it ranks behind nodes that the service at hand was never on.
    pub(super) fn is_known(&self) -> bool {
        self.of_service > 0 || self.failures >= FAILURES_MAX
    }

    /// Few failures do not count; then the service's tasks, then all.
    pub(super) fn rank(&self) -> Rank {
        let failures = if self.fails_seldom() { 0 } else { self.failures };
        (failures, self.of_service, self.weight(), self.node.id)
    }

    /// How it stands whatever the service.
    pub(super) fn weight(&self) -> Weight {
        (self.node.status.shortage.is_any(), self.load.active)
    }

    /// Whether other nodes need not come first for its failures.
    pub(super) fn fails_seldom(&self) -> bool {
        self.failures < FAILURES_MAX
    }

    /// A task comes here.
    pub(super) fn take(&mut self, task: &Task) {
        let reservations = task.spec.resources.reservations;
        self.of_service += 1;
        let load = self.load.to_mut();
        load.reserved.nano_cpus += reservations.nano_cpus;
        load.reserved.memory_bytes += reservations.memory_bytes;
        for (kind, count) in &task.spec.resources.generic {
            load.generic.entry(kind.clone()).or_default().count += count;
        }
        load.active += 1;
        for port in task.host_ports.iter().filter(|port| port.published_port != 0) {
            *load.host_ports.entry((port.protocol, port.published_port)).or_default() += 1;
        }
    }
}
