//! Slots, the positions that tasks fill: a number in a replicated service, or a node in a global one.

use std::fmt;

use serde::{Deserialize, Serialize};
use shoal_proto::model::{NodeId, ServiceId, Task};

/// A position within a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Slot {
    /// A slot of a replicated service or job, numbered from 1. Job slots are shown to users from 0.
    Number(u64),
    /// A slot of a global service.
    Node(NodeId),
}

/// Identifies a slot across the swarm.
pub type SlotKey = (ServiceId, Slot);

impl Slot {
    /// Sorts before all other slots.
    pub(crate) const FIRST: Self = Self::Number(0);

    /// Returns the slot that a task fills.
    #[must_use]
    pub fn of(task: &Task) -> Slot {
        match (task.slot, task.node) {
            // A task of a global service has the slot number 0.
            (0, Some(node)) => Slot::Node(node),
            (number, _) => Slot::Number(number),
        }
    }

    /// Returns the value stored in [`Task::slot`].
    #[must_use]
    pub fn number(self) -> u64 {
        match self {
            Slot::Number(number) => number,
            Slot::Node(_) => 0,
        }
    }
}

impl fmt::Display for Slot {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Slot::Number(number) => write!(out, "{number}"),
            Slot::Node(node) => write!(out, "{node}"),
        }
    }
}
