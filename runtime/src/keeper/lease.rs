//! Containers that may run only while a lease is valid. The keeper kills them, so they stop on time even if `shoald`
//! has exited or hangs. If the keeper itself exits, the kernel kills them with the parent-death signal
//! (`init_process::child`).

use std::time::Duration;

use crate::clock::boot_time;
use crate::keeper::container::Container;
use crate::keeper::poll::Serial;
use crate::keeper::run::Keeper;
use crate::keeper::timers::TimerKind;

impl Keeper {
    /// Sets the lease deadline, as time since boot.
    pub(super) fn hold_lease(&mut self, until: Duration) {
        self.lease = until;
        self.schedule_lease_check();
    }

    /// Schedules a check for when the lease expires, or immediately if it has.
    pub(super) fn schedule_lease_check(&mut self) {
        self.timers
            .add(self.lease.saturating_sub(boot_time()), TimerKind::LeaseEnd);
    }

    /// Kills all leased containers unless the lease was renewed.
    pub(super) fn enforce_lease(&mut self) {
        if boot_time() < self.lease {
            return;
        }
        let runs = |container: &Container| {
            container.record.leased && container.record.started_at.is_some() && container.process.is_some()
        };
        let expired: Vec<Serial> = self
            .containers
            .iter()
            .filter(|(_, container)| runs(container))
            .map(|(serial, _)| *serial)
            .collect();
        for serial in expired {
            self.with_container(serial, |keeper, container| {
                if let Err(failure) = keeper.kill(container) {
                    eprintln!(
                        "failed to kill {} after its lease expired: {failure}",
                        container.record.id
                    );
                }
            });
        }
    }
}
