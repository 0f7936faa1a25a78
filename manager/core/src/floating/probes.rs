//! Remembers what the nodes have reported to this leader about their probes of floating addresses.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_proto::model::{HealthReport, NodeId, Timestamp};

use crate::limits::EARLIER_PROBE_DISTRUST;

/// For each probed address, a description of the other machine that has it, or `None` if it is free.
type Results = BTreeMap<IpAddr, Option<String>>;

#[derive(Debug, Default)]
pub(super) struct Probes {
    reported: BTreeMap<NodeId, Results>,
    /// The results that are older than their node's current probe, with the time at which that began.
    outdated: BTreeMap<(NodeId, IpAddr), Timestamp>,
}

impl Probes {
    /// Returns whether the node's results have changed.
    pub(super) fn on_report(&mut self, node: NodeId, report: &HealthReport) -> bool {
        let mut results: Results = report.floating_free.iter().map(|address| (*address, None)).collect();
        for (address, owner) in &report.floating_conflicts {
            results.insert(*address, Some(owner.clone()));
        }
        let earlier = self.reported.get(&node);
        for (address, result) in earlier.into_iter().flatten() {
            if results.get(address) != Some(result) {
                self.outdated.remove(&(node, *address));
            }
        }
        let has_changed = earlier != Some(&results);
        self.reported.insert(node, results);
        has_changed
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.reported.remove(&node);
    }

    /// Notes that the node is about to probe the address anew.
    pub(super) fn begin(&mut self, node: NodeId, address: IpAddr, now: Timestamp) {
        if self.has_result(node, address) {
            self.outdated.insert((node, address), now);
        }
    }

    /// Trusts the outdated results that no report has changed in time.
    pub(super) fn expire(&mut self, now: Timestamp) {
        self.outdated.retain(|_, at| now.since(*at) < EARLIER_PROBE_DISTRUST);
    }

    pub(super) fn has_outdated(&self) -> bool {
        !self.outdated.is_empty()
    }

    pub(super) fn has_reported(&self, node: NodeId) -> bool {
        self.reported.contains_key(&node)
    }

    pub(super) fn is_finished(&self, node: NodeId, address: IpAddr) -> bool {
        self.has_result(node, address) && !self.outdated.contains_key(&(node, address))
    }

    /// Describes the other machine that the node has last found on the address, even if that result is outdated.
    pub(super) fn conflict(&self, node: NodeId, address: IpAddr) -> Option<&String> {
        self.reported.get(&node)?.get(&address)?.as_ref()
    }

    fn has_result(&self, node: NodeId, address: IpAddr) -> bool {
        self.reported
            .get(&node)
            .is_some_and(|results| results.contains_key(&address))
    }
}
