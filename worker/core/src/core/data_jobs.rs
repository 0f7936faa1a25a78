//! Holds back data jobs, and the tasks that have a standby copy, until a quorum has confirmed the assignments.
//!
//! A deposed leader may send obsolete assignments. The leader renews a lease only after a quorum has confirmed it, so
//! the core requests a renewal to get that confirmation.

use super::WorkerCore;
use crate::outputs::Outputs;
use crate::task::TaskMachine;

impl WorkerCore {
    /// Returns whether this node would learn that the managers have withdrawn one of its data jobs.
    #[must_use]
    pub fn is_leader_confirmed(&self) -> bool {
        self.moves.is_leader_confirmed()
    }

    pub(super) fn step_data_jobs(&mut self, out: &mut Outputs) {
        if self.moves.is_leader_confirmed() {
            out.actions.extend(self.data_jobs.step(out.now));
        } else if self.revision.is_some() && self.has_work_awaiting_leader() {
            self.request_renewal_if_due(out);
        }
    }

    fn has_work_awaiting_leader(&self) -> bool {
        !self.data_jobs.is_empty() || self.tasks.values().any(TaskMachine::has_standby)
    }

    /// Returns whether the task must not start, because it may have failed over while this node was away.
    pub(super) fn awaits_leader(&self, machine: &TaskMachine) -> bool {
        machine.has_standby() && !self.moves.is_leader_confirmed()
    }
}
