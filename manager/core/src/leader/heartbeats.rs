//! Heartbeat deadlines, measured in time during which this leader was listening.
//!
//! A leader that was stopped or busy for seconds received no heartbeats, which is not the workers' fault. Workers must
//! also find a new leader and process their full assignments. When a thousand do so at once, the slowest are not marked
//! down as long as others keep arriving.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::model::NodeId;

use crate::limits::{LISTENING_GAP_MAX, NEW_LEADER_GRACE, NEW_LEADER_GRACE_MAX};

/// Each node's heartbeat deadline. Times are listening time since the start of this leader's term.
#[derive(Debug, Default)]
pub(super) struct Heartbeats {
    /// The current listening time.
    listened: Duration,
    deadlines: BTreeMap<NodeId, Deadline>,
    /// The nodes that are still connecting to this leader. They are not overdue before `arriving_until`, which each
    /// arrival extends.
    awaited: BTreeSet<NodeId>,
    arriving_until: Duration,
    /// The nodes that have connected to this leader.
    connected: BTreeSet<NodeId>,
    /// The nodes whose kernel has answered a peer's probe in place of their daemon since their last heartbeat. An entry
    /// stays after the peers withdraw their reports, because a restarted daemon answers probes before it has a session.
    daemon_away: BTreeSet<NodeId>,
    /// Until when a daemon that has returned counts as still starting.
    starting_until: BTreeMap<NodeId, Duration>,
    /// The leader's own node, until its worker has connected. Until then its daemon is still starting and may be too
    /// busy to accept sessions, so the other nodes get the longest time to arrive.
    unconnected_leader: Option<NodeId>,
}

#[derive(Debug, Clone, Copy)]
struct Deadline {
    at: Duration,
    /// The timeout that goes with the heartbeat period that the node was last told to use.
    timeout: Duration,
}

impl Heartbeats {
    pub(super) fn new(leader: NodeId) -> Self {
        Self {
            unconnected_leader: Some(leader),
            ..Self::default()
        }
    }

    /// Advances the listening time by the time since the last call, up to a cap.
    pub(super) fn advance(&mut self, time: Duration) {
        self.listened += time.min(LISTENING_GAP_MAX);
    }

    /// Starts waiting for a node to connect. It gets `NEW_LEADER_GRACE` times the heartbeat `timeout`.
    pub(super) fn expect(&mut self, node: NodeId, timeout: Duration) {
        self.deadlines.insert(
            node,
            Deadline {
                at: self.listened + timeout * NEW_LEADER_GRACE,
                timeout,
            },
        );
        self.awaited.insert(node);
    }

    /// Records that a node has connected and is receiving its assignments.
    pub(super) fn on_connect(&mut self, node: NodeId, timeout: Duration) {
        self.expect(node, timeout);
        self.connected.insert(node);
        if self.unconnected_leader == Some(node) {
            self.unconnected_leader = None;
        }
        self.daemon_away.remove(&node);
        self.wait_for_others(timeout);
    }

    /// Records a heartbeat. The longer of the old and new timeouts applies, because the node may have scheduled its
    /// next heartbeat before it learns the new period.
    pub(super) fn on_heartbeat(&mut self, node: NodeId, timeout: Duration) {
        let previous_timeout = self.deadlines.get(&node).map_or(timeout, |deadline| deadline.timeout);
        self.deadlines.insert(
            node,
            Deadline {
                at: self.listened + timeout.max(previous_timeout),
                timeout,
            },
        );
        self.daemon_away.remove(&node);
        if self.awaited.remove(&node) {
            self.wait_for_others(timeout);
        }
    }

    /// Gives the nodes that are still connecting one more heartbeat timeout, but no more than `NEW_LEADER_GRACE_MAX`
    /// timeouts from the start of the term.
    fn wait_for_others(&mut self, timeout: Duration) {
        self.arriving_until = (self.listened + timeout).min(timeout * NEW_LEADER_GRACE_MAX);
    }

    /// Drops a removed node.
    pub(super) fn forget(&mut self, node: NodeId) {
        self.deadlines.remove(&node);
        self.awaited.remove(&node);
        self.connected.remove(&node);
        self.starting_until.remove(&node);
        self.daemon_away.remove(&node);
    }

    /// Records that a peer finds the node's kernel answering while its daemon does not.
    pub(super) fn on_daemon_away(&mut self, node: NodeId) {
        self.daemon_away.insert(node);
    }

    /// Returns whether, since the node's last heartbeat, a peer has found its kernel answering without its daemon.
    pub(super) fn was_daemon_away(&self, node: NodeId) -> bool {
        self.daemon_away.contains(&node)
    }

    /// Records that the node's daemon has returned, and may be slow for `duration`.
    pub(super) fn on_return(&mut self, node: NodeId, duration: Duration) {
        self.starting_until.insert(node, self.listened + duration);
    }

    /// Returns whether the node's daemon has only just returned, or is this leader's own and has yet to connect.
    pub(super) fn is_starting(&self, node: NodeId) -> bool {
        self.unconnected_leader == Some(node) || self.starting_until.get(&node).is_some_and(|end| self.listened < *end)
    }

    /// Returns whether this leader has listened for `duration`, and the node has never connected to it.
    pub(super) fn is_unheard_for(&self, node: NodeId, duration: Duration) -> bool {
        self.listened >= duration && !self.connected.contains(&node)
    }

    /// Returns whether the node has missed its deadline.
    pub(super) fn is_overdue(&self, node: NodeId) -> bool {
        let Some(deadline) = self.deadlines.get(&node) else {
            return false;
        };
        let arriving_until = match self.unconnected_leader {
            Some(_) => deadline.timeout * NEW_LEADER_GRACE_MAX,
            None => self.arriving_until,
        };
        let may_still_arrive = self.listened < arriving_until && self.awaited.contains(&node);
        self.listened >= deadline.at && !may_still_arrive
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::Id;

    use super::*;

    const GRACE: Duration = Duration::from_secs(3);
    const SECOND: Duration = Duration::from_secs(1);

    fn node(number: u128) -> NodeId {
        NodeId::from_random(number)
    }

    fn expecting(count: u128) -> Heartbeats {
        let mut heartbeats = Heartbeats::default();
        for number in 0..count {
            heartbeats.expect(node(number), GRACE);
        }
        heartbeats
    }

    fn pass(heartbeats: &mut Heartbeats, time: Duration) {
        for _ in 0..time.as_millis() / 100 {
            heartbeats.advance(Duration::from_millis(100));
        }
    }

    #[test]
    fn waits_for_late_nodes_while_others_keep_arriving() {
        let mut heartbeats = expecting(20);
        for number in 0..8 {
            pass(&mut heartbeats, SECOND);
            heartbeats.on_heartbeat(node(number), GRACE);
            assert!(!heartbeats.is_overdue(node(19)), "after {number} others");
        }
        assert!(
            heartbeats.is_overdue(node(0)),
            "a node that connected and then stopped gets no extension"
        );
        pass(&mut heartbeats, GRACE);
        assert!(heartbeats.is_overdue(node(19)));
    }

    #[test]
    fn newly_connected_node_gets_extra_time() {
        let mut heartbeats = expecting(2);
        heartbeats.on_heartbeat(node(1), GRACE);
        heartbeats.on_connect(node(0), GRACE);
        pass(&mut heartbeats, GRACE + SECOND);
        assert!(heartbeats.is_overdue(node(1)) && !heartbeats.is_overdue(node(0)));
        pass(&mut heartbeats, GRACE);
        assert!(heartbeats.is_overdue(node(0)));
    }

    #[test]
    fn a_shorter_period_counts_once_the_node_knows_it() {
        let mut heartbeats = expecting(1);
        heartbeats.on_heartbeat(node(0), GRACE * 5);
        pass(&mut heartbeats, SECOND);
        // The node learns the shorter period after it has scheduled its next heartbeat with the longer one.
        heartbeats.on_heartbeat(node(0), GRACE);
        pass(&mut heartbeats, GRACE * 5 - SECOND);
        assert!(!heartbeats.is_overdue(node(0)));
        heartbeats.on_heartbeat(node(0), GRACE);
        pass(&mut heartbeats, GRACE);
        assert!(heartbeats.is_overdue(node(0)));
    }

    #[test]
    fn extension_for_late_nodes_is_bounded() {
        let mut heartbeats = expecting(1000);
        for number in 0..60 {
            pass(&mut heartbeats, SECOND);
            heartbeats.on_heartbeat(node(number), GRACE);
        }
        assert!(heartbeats.is_overdue(node(999)));
    }

    #[test]
    fn time_while_leader_was_stalled_does_not_count() {
        let mut heartbeats = expecting(1);
        heartbeats.on_heartbeat(node(0), GRACE);
        heartbeats.advance(SECOND * 60);
        assert!(!heartbeats.is_overdue(node(0)));
        pass(&mut heartbeats, GRACE);
        assert!(heartbeats.is_overdue(node(0)));
    }
}
