//! The static configuration of a worker core: its identity and its limits.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use shoal_backoff::Backoff;
use shoal_proto::model::{NodeDescription, NodeId};

/// The static configuration of a worker core.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoreConfig {
    /// This node.
    pub node: NodeId,
    /// The node's description, used to expand templates in specs.
    pub description: NodeDescription,
    pub limits: CoreLimits,
}

impl CoreConfig {
    /// Creates a configuration with the default limits.
    #[must_use]
    pub fn new(node: NodeId, description: NodeDescription) -> Self {
        Self {
            node,
            description,
            limits: CoreLimits::default(),
        }
    }
}

/// The timeouts and retry limits of a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CoreLimits {
    /// The delay before the first retry after a transient failure. It doubles with each attempt.
    pub retry_first: Duration,
    /// The maximum retry delay.
    pub retry_max: Duration,
    /// The number of transient failures of one startup step before the task fails. Shutdown steps are retried
    /// indefinitely.
    pub retries: u32,
    /// For a task that the managers have deleted: the delay between removing it from its service and sending the stop
    /// signal, during which the other hosts are updated.
    pub drain: Duration,
    /// The longest that a stop is delayed by hosts that do not acknowledge, or by a service set that cannot be applied.
    pub drain_max: Duration,
    /// How long to wait for a task without a health check to listen on its published ports. The wait for a route's
    /// port is repeated in steps of this length.
    pub listen_max: Duration,
    /// The interval at which an unacknowledged report is resent.
    pub report_repeat: Duration,
    /// The time between the stop signal and the kill, unless the spec sets it.
    pub stop_grace: Duration,
    /// The interval between lease renewals.
    pub lease_renewal: Duration,
    /// How long before the lease expires its tasks get the stop signal.
    pub lease_stop: Duration,
    /// How long a task waits for a leader that can name a source for its image, before it uses the registry.
    pub leader_wait: Duration,
    /// How long a task waits for the leader to choose its image source before its status reports the wait.
    pub source_notice: Duration,
    /// How long a pull may make no progress before it is reported as stalled.
    pub pull_stall: Duration,
    /// How long a host shutdown waits for the leader to move a floating address.
    pub handover_start: Duration,
    /// The longest that a host shutdown waits for a floating address to move, counted from the start of the shutdown.
    /// It replaces `handover_start` once the leader has begun the handover.
    pub handover_max: Duration,
}

impl CoreLimits {
    /// Returns the delays between the attempts of a step that fails.
    pub(crate) fn retry_backoff(&self) -> Backoff {
        Backoff {
            first: self.retry_first,
            longest: self.retry_max,
        }
    }
}

impl Default for CoreLimits {
    fn default() -> Self {
        Self {
            // As in swarm mode's agent: short enough to go unnoticed, and long enough not to overload a registry.
            retry_first: Duration::from_secs(1),
            // A registry or a disk that recovers is used again within half a minute.
            retry_max: Duration::from_secs(30),
            // About 15 s with the backoff. After that, the managers may find a better node.
            retries: 4,
            // Long enough for an update to reach the other hosts, and short enough that users do not notice.
            drain: Duration::from_millis(300),
            // A broken data path must not keep a task from stopping.
            drain_max: Duration::from_secs(3),
            // A task that starts more slowly should use a health check to signal readiness.
            listen_max: Duration::from_secs(10),
            // Well above a round trip and a commit; reports are idempotent.
            report_repeat: Duration::from_secs(5),
            // Docker's default.
            stop_grace: Duration::from_secs(10),
            // Tasks survive three lost renewals or a leader election.
            lease_renewal: Duration::from_secs(2),
            // Most programs exit well within this time, and the rest are killed.
            lease_stop: Duration::from_secs(2),
            // Outlasts an election, so that a leader change does not send every waiting node to the registry.
            leader_wait: Duration::from_secs(15),
            // The leader usually answers at once, and every status change is a write to the Raft log.
            source_notice: Duration::from_secs(1),
            // Long enough to unpack a large layer, and short enough for the nodes that wait for this one.
            pull_stall: Duration::from_secs(30),
            // Outlasts an election, but is short because there may be no leader, or no other node to take the address.
            handover_start: Duration::from_secs(3),
            // The leader ends a handover much sooner, unless the floating command is slow.
            handover_max: Duration::from_secs(20),
        }
    }
}
