//! Containers that may run only while a lease is valid. The keeper kills them, so they stop on time even if `shoald`
//! has exited or hangs. If the keeper itself exits, the kernel kills them with the parent-death signal
//! (`init_process::child`).
//!
//! The lease does not use the keeper's timers, because their clock stops while the host is suspended.

use std::time::Duration;

use crate::clock::boot_time;
use crate::keeper::base::Base;
use crate::keeper::table::ContainerTable;
use crate::limits::LEASE_CHECK_INTERVAL;

/// The one lease that covers all leased containers. It starts out expired.
#[derive(Debug, Default)]
pub(super) struct Lease {
    /// As time since boot.
    deadline: Duration,
    /// Cleared once an expiry has been enforced, so that an expired lease does not wake the keeper.
    needs_check: bool,
}

impl Lease {
    /// Returns when the lease expires, as time since boot.
    pub(super) fn deadline(&self) -> Duration {
        self.deadline
    }

    /// Sets the deadline, as time since boot.
    pub(super) fn hold_until(&mut self, deadline: Duration) {
        self.deadline = deadline;
        self.schedule_check();
    }

    /// Schedules a check for when the lease expires, or immediately if it has.
    pub(super) fn schedule_check(&mut self) {
        self.needs_check = true;
    }

    /// Returns how long the keeper may sleep before it calls [`Self::enforce`], or `None` if there is no limit.
    pub(super) fn next_check(&self) -> Option<Duration> {
        if !self.needs_check {
            return None;
        }
        Some(self.deadline.saturating_sub(boot_time()).min(LEASE_CHECK_INTERVAL))
    }

    /// Kills all leased containers that have been started, if a check is scheduled and the lease has expired.
    pub(super) fn enforce(&mut self, base: &mut Base, containers: &mut ContainerTable) {
        if !self.needs_check || boot_time() < self.deadline {
            return;
        }
        self.needs_check = false;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_held_lease_limits_how_long_the_keeper_sleeps() {
        let mut lease = Lease::default();
        assert_eq!(lease.next_check(), None);
        lease.hold_until(boot_time() + Duration::from_secs(3600));
        assert_eq!(lease.next_check(), Some(LEASE_CHECK_INTERVAL));
        lease.hold_until(boot_time());
        assert_eq!(lease.next_check(), Some(Duration::ZERO));
    }
}
