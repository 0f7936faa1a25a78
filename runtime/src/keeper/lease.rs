//! Containers that may run only while a lease is valid. The keeper kills them, so they stop on time even if `shoald`
//! has exited or hangs. If the keeper itself exits, the kernel kills them with the parent-death signal
//! (`init_process::child`).

use std::time::Duration;

use crate::clock::boot_time;
use crate::keeper::base::Base;
use crate::keeper::table::ContainerTable;
use crate::keeper::timers::{TimerKind, Timers};

/// The one lease that covers all leased containers. It starts out expired.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// As time since boot.
    deadline: Duration,
}

impl Lease {
    /// Returns when the lease expires, as time since boot.
    pub(super) fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Sets the deadline, as time since boot.
    pub(super) fn hold_until(&mut self, timers: &mut Timers, deadline: Duration) {
        self.deadline = deadline;
        self.schedule_check(timers);
    }

    /// Schedules a check for when the lease expires, or immediately if it has.
    pub(super) fn schedule_check(&self, timers: &mut Timers) {
        timers.add(self.deadline.saturating_sub(boot_time()), TimerKind::LeaseEnd);
    }

    /// Kills all leased containers that have been started, unless the lease was renewed.
    pub(super) fn enforce(&self, base: &mut Base, containers: &mut ContainerTable) {
        if boot_time() < self.deadline {
            return;
        }
        for container in containers.iter_mut() {
            let needs_lease = container.record.leased && container.record.started_at.is_some();
            if needs_lease && let Err(failure) = container.kill(base) {
                eprintln!(
                    "failed to kill {} after its lease expired: {failure}",
                    container.record.id
                );
            }
        }
    }
}
