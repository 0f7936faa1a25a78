//! Gathers the evidence about nodes that go away: announced departures, heartbeat deadlines and peers' probes.
//! [`crate::reconcile::liveness`] turns it into node states.

use std::time::Duration;

use shoal_proto::model::{Departure, NodeId, NodeState, NodeStatus};

use super::LeaderState;
use crate::limits::{HOST_SILENCE, NODE_GRACE_DEFAULT};
use crate::plan::Plan;
use crate::reconcile::failure_detector;
use crate::reconcile::liveness::{self, Contact, heartbeat_timeout};
use crate::{Output, SessionId};

impl LeaderState {
    /// Handles a node's announcement that it is about to go away.
    ///
    /// A restart matters only once the heartbeats time out. A shutdown marks the node down at once, but leaves its
    /// session open so that its tasks can drain and be reported as stopped.
    pub(crate) fn departure(&mut self, id: NodeId, session: SessionId, departure: Departure) -> Option<Output> {
        let rejection = self.heartbeat(id, session);
        let announced = self
            .pending_state
            .tables()
            .node(id)
            .and_then(|node| node.status.departure);
        // A repeated announcement changes nothing, and a restart does not replace a shutdown.
        let is_already_known = announced == Some(departure) || announced == Some(Departure::Shutdown);
        if rejection.is_some() || is_already_known {
            return rejection;
        }
        let now = self.now;
        let leased_until = self.leases.until(id);
        self.pending_state.change(id, |node| {
            let status = &mut node.status;
            status.departure = Some(departure);
            status.was_shut_down = departure == Departure::Shutdown;
            if departure == Departure::Shutdown {
                status.state = NodeState::Down;
                status.since = now;
                status.leased_until = leased_until;
                "host is shutting down".clone_into(&mut status.message);
            }
        });
        None
    }

    /// Notes that a daemon is back after a restart. Call it for a new session, before the node's status changes.
    ///
    /// A daemon that has just started is often too busy to send its first heartbeats in time. For a while, missed
    /// heartbeats therefore count as a daemon that is away, not as a lost host.
    pub(super) fn note_return(&mut self, id: NodeId) {
        let Some(status) = self.pending_state.tables().node(id).map(|node| &node.status) else {
            return;
        };
        let was_away = status.state == NodeState::Disconnected || self.heartbeats.was_daemon_away(id);
        if was_away || is_about_to_restart(status) {
            self.heartbeats.on_return(id, NODE_GRACE_DEFAULT);
        }
    }

    /// Removes nodes that too many peers cannot reach from load balancing, and restores those that respond again.
    pub(super) fn update_suspects(&mut self) {
        let tables = self.pending_state.tables();
        let mut suspects = failure_detector::decide(tables, &self.fault_reports.unreachable_peers());
        // Peers of older releases may report a host as unreachable although only its daemon is away.
        for node in self.fault_reports.daemons_away() {
            suspects.remove(&node);
        }
        self.floating.is_due |= self.dispatcher.set_suspects(suspects, tables);
    }

    /// Plans the state changes of the nodes whose heartbeats have timed out.
    pub(super) fn decide_liveness(&mut self) -> Plan {
        for node in self.fault_reports.daemons_away() {
            self.heartbeats.on_daemon_away(node);
        }
        liveness::decide(self.pending_state.tables(), |node| self.contact(node), self.now)
    }

    /// Sums up what the node's heartbeats and its peers' probes say about it.
    fn contact(&self, node: NodeId) -> Contact {
        if !self.heartbeats.is_overdue(node) {
            return if self.is_lost_manager(node) {
                Contact::HostGone
            } else {
                Contact::Alive
            };
        }
        if self.is_host_silent(node, HOST_SILENCE) {
            Contact::HostGone
        } else if self.heartbeats.was_daemon_away(node) || self.heartbeats.is_starting(node) {
            Contact::DaemonAway
        } else {
            Contact::Silent
        }
    }

    /// Returns whether the node is a manager that this leader has not heard from for a whole heartbeat timeout, and
    /// whose host is silent. Such a node is typically the previous leader, so it is marked down without the extra time
    /// that workers get to find a new leader. A manager that has announced a restart is exempt, because a few lost
    /// probes are then too little evidence.
    fn is_lost_manager(&self, node: NodeId) -> bool {
        let tables = self.pending_state.tables();
        if !self.is_host_silent(node, Duration::ZERO) {
            return false;
        }
        let Some(stored) = tables.node(node) else { return false };
        if stored.manager.is_none() || is_about_to_restart(&stored.status) {
            return false;
        }
        let timeout = heartbeat_timeout(tables.cluster().map(AsRef::as_ref));
        self.heartbeats.is_unheard_for(node, timeout)
    }

    /// Returns whether the node's peers agree that its kernel does not answer, and at least one of them has had no
    /// answer for `duration`.
    fn is_host_silent(&self, node: NodeId, duration: Duration) -> bool {
        if !self.dispatcher.is_suspect(node) {
            return false;
        }
        let silent_since = self
            .fault_reports
            .kernel_silent_since(self.pending_state.tables(), node);
        silent_since.is_some_and(|since| self.now.since(since) >= duration)
    }
}

/// Returns whether the node has announced a restart, and its heartbeats have not timed out since.
fn is_about_to_restart(status: &NodeStatus) -> bool {
    status.state == NodeState::Ready && status.departure == Some(Departure::Restart)
}
