//! Makes a task with Compose's life cycle wait for the earlier tasks of its slot. The new task, their successor,
//! continues the same Compose container, so it takes over their files and IP addresses.
//!
//! Invariant: of the tasks that share a container, at most one has a process or is about to get one.

use shoal_proto::model::Task;

use super::WorkerCore;
use crate::Operation;
use crate::step::Step;
use crate::task::{ContainerPhase, TaskMachine};

impl WorkerCore {
    /// Returns whether the step would take something that an earlier task still has.
    pub(super) fn awaits_handover(&self, machine: &TaskMachine, step: &Step) -> bool {
        let takes_resources = matches!(
            step,
            Step::Perform(Operation::CreateEndpoint | Operation::CreateContainer)
        );
        if !takes_resources {
            return false;
        }
        let Some(task) = machine.task().filter(|task| task.compose_container().is_some()) else {
            return false;
        };
        self.tasks.values().any(|other| holds_up(other, task))
    }
}

/// Returns whether `machine` is an earlier task of the successor's slot that still has addresses or files that the
/// successor needs.
fn holds_up(machine: &TaskMachine, successor: &Task) -> bool {
    let Some(task) = machine.task() else { return false };
    let is_same_slot = task.service == successor.service && task.slot == successor.slot;
    if !is_same_slot || task.meta.created_at >= successor.meta.created_at {
        return false;
    }
    // The managers give a task's addresses to the successor as soon as the task has ended, so the successor must wait
    // until the old endpoint is removed.
    let holds_addresses = machine.is_finished() && machine.endpoint.is_some();
    // A task holds the files until it has finished. A container that was created but never started has mounted them
    // too, and holds them until it is removed.
    let holds_files = !machine.is_finished() || machine.container == ContainerPhase::Created;
    holds_addresses || (holds_files && successor.shares_container_with(task))
}
