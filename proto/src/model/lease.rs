//! Leases for at-most-one services, which must never have two tasks running at once.
//!
//! A worker periodically asks the leader to renew its lease. If it gets no response, the task is killed on its node
//! before the managers start a replacement. Each side measures elapsed time with its own clock. The clocks do not need
//! to be synchronized, as long as neither runs more than 10% fast or slow.

use std::time::Duration;

use shoal_syntax::label::{AT_MOST_ONE, FAILOVER_AFTER};

use super::{Labels, ServiceSpec, Task};

/// How long tasks may keep running, by the worker's clock, counted from when it requested the last granted renewal.
pub const LEASE: Duration = Duration::from_secs(10);

/// How long after granting a renewal, by its own clock, the leader can assume that nothing runs under the lease. It is
/// 25% longer than [`LEASE`], to allow for a slow worker clock, a fast leader clock and the time to kill a process.
pub const LEASE_EXPIRY: Duration = Duration::from_millis(12_500);

impl ServiceSpec {
    /// Returns whether at most one task of the service may run at a time.
    #[must_use]
    pub fn is_at_most_one(&self) -> bool {
        has_at_most_one_label(&self.labels)
    }

    /// Returns whether the service's tasks run under a lease. An automatic failover to a standby copy needs one too.
    #[must_use]
    pub fn is_leased(&self) -> bool {
        self.is_at_most_one() || self.labels.contains_key(FAILOVER_AFTER)
    }
}

impl Task {
    /// Returns whether the task runs under a lease.
    #[must_use]
    pub fn is_leased(&self) -> bool {
        self.is_at_most_one() || self.service_labels.contains_key(FAILOVER_AFTER)
    }

    /// Returns whether the task's service was at-most-one when the task was created.
    #[must_use]
    pub fn is_at_most_one(&self) -> bool {
        has_at_most_one_label(&self.service_labels)
    }
}

fn has_at_most_one_label(labels: &Labels) -> bool {
    labels.get(AT_MOST_ONE).is_some_and(|value| value == "true")
}
