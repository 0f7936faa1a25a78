//! Renews this host's lease while at-most-one tasks need it, and stops those tasks when the managers no longer renew
//! it.

use shoal_proto::model::Timestamp;

use super::WorkerCore;
use crate::Action;
use crate::outputs::Outputs;

impl WorkerCore {
    /// Requests renewals while a task needs the lease, and stops those tasks shortly before it expires.
    pub(super) fn maintain_lease(&mut self, out: &mut Outputs) {
        let limits = &self.config.limits;
        let mut leased = self
            .tasks
            .values_mut()
            .filter(|machine| !machine.is_finished() && machine.is_leased())
            .peekable();
        if leased.peek().is_none() {
            return;
        }
        if self.outbox.is_connected()
            && let Some(number) = self.lease.request_renewal(out.now, limits)
        {
            out.actions.push(Action::RenewLease { number });
        }
        if self.lease.is_expired(out.now, limits) {
            for machine in leased.filter(|machine| machine.is_running() && machine.is_wanted()) {
                machine.lose_lease(out.now);
                out.touched.insert(machine.id);
                out.services_changed = true;
            }
        }
    }

    /// Asks the leader to renew the lease, unless the last request is still recent.
    pub(super) fn request_renewal_if_due(&mut self, out: &mut Outputs) {
        if let Some(number) = self.lease.request_renewal(out.now, &self.config.limits) {
            out.actions.push(Action::RenewLease { number });
        }
    }

    /// Handles a granted renewal. It also shows that a quorum has confirmed the leader, which tasks with a standby copy
    /// and contested floating addresses wait for.
    pub(super) fn lease_renewed(&mut self, number: u64, out: &mut Outputs) {
        if let Some(until) = self.lease.renewed(number) {
            out.actions.push(Action::HoldLease { until });
        }
        let waiting = self
            .tasks
            .values()
            .filter(|machine| machine.is_leased() || machine.has_standby());
        out.touched.extend(waiting.map(|machine| machine.id));
        self.floating.leader_confirmed();
    }

    /// Returns when the lease next needs attention, or `None` if nothing needs it.
    pub(super) fn lease_wake(&self, now: Timestamp) -> Option<Timestamp> {
        let wake = self.lease.wake(now, &self.config.limits)?;
        let is_needed = self
            .tasks
            .values()
            .any(|machine| machine.is_leased() && !machine.is_finished());
        (is_needed || self.floating.needs_confirmation()).then_some(wake)
    }
}
