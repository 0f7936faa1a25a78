//! Holds back data jobs, and the tasks that have a standby copy, until a quorum has confirmed the assignments.

use super::WorkerCore;
use crate::Action;
use crate::outputs::Outputs;
use crate::task::TaskMachine;

impl WorkerCore {
    pub(super) fn step_data_jobs(&mut self, out: &mut Outputs) {
        if self.moves.is_leader_confirmed() {
            out.actions.extend(self.data_jobs.step(out.now));
        } else if self.revision.is_some()
            && (!self.data_jobs.is_empty() || self.tasks.values().any(TaskMachine::has_standby))
        {
            let number = self.lease.request_renewal(out.now, &self.config.limits);
            out.actions.extend(number.map(|number| Action::RenewLease { number }));
        }
    }

    /// Returns whether the task must not start, because it may have failed over while this node was away.
    pub(super) fn awaits_leader(&self, machine: &TaskMachine) -> bool {
        machine.has_standby() && !self.moves.is_leader_confirmed()
    }
}
