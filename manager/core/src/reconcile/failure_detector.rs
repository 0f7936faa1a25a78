//! Suspects nodes that their peers cannot reach, so that they get no new connections long before they are marked down.
//!
//! Workers probe each other on the data path and report peers that do not respond. A single report may be a fault of
//! the path between the two, which they handle themselves. Several reports point to the node. A worker that reports
//! most of its peers is probably cut off itself. A false positive is cheap: connections go elsewhere for a while, and a
//! service whose nodes are all suspected keeps using all of them.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{NodeId, NodeState};

use crate::limits::REPORTS_TO_SUSPECT;
use crate::store::Tables;

/// Returns the suspected nodes. `reports` lists the peers that each worker cannot reach.
#[must_use]
pub fn decide(tables: &Tables, reports: &BTreeMap<NodeId, BTreeSet<NodeId>>) -> BTreeSet<NodeId> {
    let ready: BTreeSet<NodeId> = tables
        .nodes()
        .filter(|node| node.status.state == NodeState::Ready)
        .map(|node| node.id)
        .collect();
    let peer_count = ready.len().saturating_sub(1);
    // Ignore a worker that cannot reach most of its ready peers, unless it has only one. Nodes that are down do not
    // count, because every worker reports them.
    let is_credible = |peers: &BTreeSet<NodeId>| peers.intersection(&ready).count() * 2 <= peer_count || peer_count < 2;
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (reporter, peers) in reports {
        if !ready.contains(reporter) || !is_credible(peers) {
            continue;
        }
        for node in peers {
            *counts.entry(*node).or_default() += 1;
        }
    }
    // The threshold cannot exceed the number of peers.
    let needed = REPORTS_TO_SUSPECT.min(peer_count).max(1);
    counts
        .into_iter()
        .filter(|(_, count)| *count >= needed)
        .map(|(node, _)| node)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::new_node;
    use shoal_proto::model::{Availability, Id, Role, Timestamp};

    fn node(n: u128) -> NodeId {
        NodeId::from_random(n)
    }

    /// Returns the suspects among `count` nodes, where `reports[i]` lists the peers that node `i` cannot reach.
    fn suspects(count: u128, reports: &[&[u128]]) -> Vec<u128> {
        let mut tables = Tables::default();
        let mut pending_state = crate::store::PendingState::new(tables.clone(), 1, Timestamp(1));
        for n in 0..count {
            let mut node_record = new_node(node(n), Role::Worker, Availability::Active, Timestamp(1));
            node_record.status.state = NodeState::Ready;
            pending_state.put(node_record);
        }
        tables.clone_from(pending_state.tables());
        let to_nodes = |list: &&[u128]| list.iter().map(|n| node(*n)).collect();
        let reports = reports
            .iter()
            .enumerate()
            .map(|(by, list)| (node(by as u128), to_nodes(list)))
            .collect();
        let found = decide(&tables, &reports);
        (0..count).filter(|n| found.contains(&node(*n))).collect()
    }

    #[test]
    fn two_reports_make_a_node_suspect() {
        assert_eq!(suspects(5, &[&[4], &[4]]), [4]);
        assert_eq!(
            suspects(5, &[&[4]]),
            [] as [u128; 0],
            "the path between the two may be at fault"
        );
        assert_eq!(suspects(3, &[&[2], &[2]]), [2]);
        assert_eq!(suspects(2, &[&[1]]), [1], "no other node could report it");
    }

    #[test]
    fn nodes_that_are_not_ready_do_not_discredit_a_report() {
        assert_eq!(suspects(3, &[&[2, 7, 8], &[2, 7, 8]]), [2]);
    }

    #[test]
    fn node_that_reports_most_peers_is_ignored() {
        assert_eq!(suspects(5, &[&[1, 2, 3, 4], &[0], &[0], &[0], &[0]]), [0]);
        assert_eq!(suspects(5, &[&[1, 2, 3, 4], &[0, 2, 3, 4]]), [] as [u128; 0]);
    }
}
