//! Coordinates tasks with moves, which transfer their volumes to another node. A move learns whether its tasks may
//! still run, and a task waits while a move holds its volumes.

use shoal_proto::model::Task;

use super::WorkerCore;
use crate::outputs::Outputs;
use crate::step::Step;
use crate::task::TaskMachine;
use crate::{MoveInput, Operation};

impl WorkerCore {
    pub(super) fn on_move_input(&mut self, input: MoveInput, out: &mut Outputs) {
        if matches!(input, MoveInput::Done { .. }) {
            // The step may have published or released a task's volumes.
            out.touched.extend(self.tasks.keys());
        }
        self.moves.handle(input, out.now, &self.config.limits);
    }

    pub(super) fn step_moves(&mut self, out: &mut Outputs) {
        if !self.is_shutting_down {
            let tasks = &self.tasks;
            let may_run =
                |is_moved: &dyn Fn(&Task) -> bool| tasks.values().any(|machine| may_run_in(machine, is_moved));
            out.actions.extend(self.moves.step(out.now, may_run));
        }
        if self.moves.needs_confirmation() {
            // The leader renews a lease only after a quorum has confirmed it.
            self.request_renewal_if_due(out);
        }
        out.actions.extend(self.moves.report());
    }

    /// Returns `Step::Wait` in place of a step that would mount volumes which the task must not use now: a move has
    /// fenced (locked) them or has not delivered them yet, or they may have failed over to another node.
    pub(super) fn unless_volumes_are_held(&self, machine: &TaskMachine, step: Step) -> Step {
        let mounts_volumes = matches!(
            step,
            Step::Perform(Operation::CreateContainer | Operation::StartContainer)
        );
        let is_held = || self.awaits_leader(machine) || machine.task().is_some_and(|task| self.moves.holds(task));
        if mounts_volumes && is_held() { Step::Wait } else { step }
    }
}

/// Returns whether the machine may have a process that belongs to a task for which `is_moved` holds. An adopted
/// container without a known task could belong to any task, so it always counts.
fn may_run_in(machine: &TaskMachine, is_moved: &dyn Fn(&Task) -> bool) -> bool {
    let is_starting = matches!(
        machine.operation,
        Some(Operation::CreateContainer | Operation::StartContainer)
    );
    (machine.is_running() || is_starting) && machine.task().is_none_or(is_moved)
}
