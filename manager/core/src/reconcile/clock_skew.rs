//! Detects clock skew and reports it in the node's status. Log timestamps, job schedules and certificates depend on the
//! node's clock.
//!
//! Heartbeats tell the leader how far each node's clock is ahead of its own. The leader's clock may be the wrong one,
//! so every clock is compared with the median. The stored offset changes only in steps (hysteresis), so that neither
//! the message nor its figure flaps.

use std::collections::BTreeMap;

use shoal_proto::model::{NodeId, NodeState};

use crate::limits::{CLOCK_SKEW_REPORTED_MS, CLOCK_SKEW_STEP_MS};
use crate::store::Tables;

/// Each node's clock offset from the leader, in milliseconds. Nodes that agree with the leader have no entry.
#[derive(Debug, Default)]
pub struct ClockOffsets {
    ahead_ms: BTreeMap<NodeId, i64>,
}

impl ClockOffsets {
    /// Records a measured offset if it differs from the stored one by at least `CLOCK_SKEW_STEP_MS`, and by at least an
    /// eighth of the stored one.
    pub fn set(&mut self, node: NodeId, ahead_ms: i64) {
        let stored = self.ahead_ms.get(&node).copied().unwrap_or_default();
        if ahead_ms.abs_diff(stored) >= CLOCK_SKEW_STEP_MS.max(stored.unsigned_abs() / 8) {
            self.ahead_ms.insert(node, ahead_ms);
        }
    }

    pub fn remove(&mut self, node: NodeId) {
        self.ahead_ms.remove(&node);
    }

    /// Returns a status message for each ready node whose clock is skewed.
    #[must_use]
    pub fn status_messages(&self, tables: &Tables) -> BTreeMap<NodeId, String> {
        if self.ahead_ms.is_empty() {
            return BTreeMap::new();
        }
        let ready = tables
            .nodes()
            .filter(|node| node.status.state == NodeState::Ready)
            .map(|node| node.id);
        let clocks: Vec<(NodeId, i64)> = ready
            .map(|node| (node, self.ahead_ms.get(&node).copied().unwrap_or_default()))
            .collect();
        let median_ms = median(clocks.iter().map(|(_, ahead)| *ahead).collect());
        let message = |(node, ahead): (NodeId, i64)| Some((node, skew_message(ahead.saturating_sub(median_ms))?));
        clocks.into_iter().filter_map(message).collect()
    }
}

/// Returns the median. Of two middle values, picks the one closer to the leader's clock.
fn median(mut clocks: Vec<i64>) -> i64 {
    clocks.sort_unstable();
    let lower = clocks.len().saturating_sub(1) / 2;
    let upper = clocks.len() / 2;
    let middle_values = [lower, upper]
        .into_iter()
        .filter_map(|index| clocks.get(index).copied());
    middle_values
        .min_by_key(|ahead| ahead.unsigned_abs())
        .unwrap_or_default()
}

fn skew_message(ahead_ms: i64) -> Option<String> {
    if ahead_ms.unsigned_abs() < CLOCK_SKEW_REPORTED_MS {
        return None;
    }
    let side = if ahead_ms > 0 { "ahead of" } else { "behind" };
    // Round to seconds, and use the largest unit of which there are at least two.
    let amount = match (ahead_ms.unsigned_abs() + 500) / 1000 {
        seconds @ ..=119 => format!("{seconds} seconds"),
        seconds @ ..=7199 => format!("{} minutes", seconds / 60),
        seconds @ ..=172_799 => format!("{} hours", seconds / 3600),
        seconds => format!("{} days", seconds / 86_400),
    };
    Some(format!(
        "this host's clock is {amount} {side} the other hosts' clocks: synchronize it with NTP (systemd-timesyncd or chrony)"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::PendingState;
    use crate::store::new_node;
    use shoal_proto::model::{Availability, Id, Role, Timestamp};

    /// Returns the skew messages by node for `ready` ready nodes, after applying `readings` in order.
    fn reported(ready: u128, readings: &[(u128, i64)]) -> Vec<(u128, String)> {
        let mut pending_state = PendingState::new(Tables::default(), 1, Timestamp(1));
        for n in 0..ready {
            let mut node_record = new_node(NodeId::from_random(n), Role::Worker, Availability::Active, Timestamp(1));
            node_record.status.state = NodeState::Ready;
            pending_state.put(node_record);
        }
        let mut clocks = ClockOffsets::default();
        for (node, ahead_ms) in readings {
            clocks.set(NodeId::from_random(*node), *ahead_ms);
        }
        let messages = clocks.status_messages(pending_state.tables());
        let amount = |text: &String| {
            text.split(" the other")
                .next()
                .unwrap()
                .replace("this host's clock is ", "")
        };
        (0..ready)
            .filter_map(|n| Some((n, amount(messages.get(&NodeId::from_random(n))?))))
            .collect()
    }

    fn one(ahead_ms: i64) -> Option<String> {
        reported(3, &[(1, ahead_ms)]).pop().map(|(_, text)| text)
    }

    #[test]
    fn reports_skew_from_five_seconds() {
        assert_eq!(one(4_999), None);
        assert_eq!(one(5_000).unwrap(), "5 seconds ahead of");
        assert_eq!(one(-7_400).unwrap(), "7 seconds behind");
        assert_eq!(one(3_600_000).unwrap(), "60 minutes ahead of");
        assert_eq!(one(-100 * 86_400_000).unwrap(), "100 days behind");
        assert_eq!(one(i64::MIN).unwrap(), "106751991167 days behind");
    }

    #[test]
    fn message_does_not_flap() {
        let seven = [(1, "7 seconds ahead of".to_owned())];
        assert_eq!(reported(3, &[(1, 7_000), (1, 7_900), (1, 6_100)]), seven);
        let five = [(1, "5 seconds ahead of".to_owned())];
        assert_eq!(reported(3, &[(1, 5_100), (1, 4_900), (1, 4_200)]), five);
        assert_eq!(reported(3, &[(1, 5_100), (1, 4_000)]), []);
        assert_eq!(reported(3, &[(1, 4_900), (1, 5_100)]), []);
        assert_eq!(reported(3, &[(1, 60_000), (1, 100)]), []);
    }

    #[test]
    fn skewed_leader_is_reported_instead_of_its_peers() {
        // Node 0 is the leader and sees all other clocks as behind.
        assert_eq!(
            reported(3, &[(1, -9_000), (2, -9_300)]),
            [(0, "9 seconds ahead of".to_owned())]
        );
        // With two nodes, the leader's clock is trusted.
        assert_eq!(reported(2, &[(1, -9_000)]), [(1, "9 seconds behind".to_owned())]);
        // Nodes that are not ready do not count.
        assert_eq!(
            reported(2, &[(1, 9_000), (2, 9_000), (3, 9_000)]),
            [(1, "9 seconds ahead of".to_owned())]
        );
    }
}
