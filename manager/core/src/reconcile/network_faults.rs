//! Reports data-path faults in the status of the node that detects them: a network that it cannot create, blocked
//! tunnels, a path MTU too low for IPv6, bad checksums, and published ports that are already in use.
//!
//! Workers report the results of their probes. An unreachable peer is reported only after the time it takes to mark a
//! dead node as down. `failure_detector` decides which nodes receive no new connections.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Node, NodeId, NodeState, PathFaults, Timestamp};

use super::liveness;
use crate::labels::network_options::is_encrypted;
use crate::limits::{PATH_FAULT_DELAY_MAX, PATH_FAULT_NAMES, PATH_MTU_IPV6, TUNNEL_FAULT_DELAY};
use crate::store::Tables;

/// Begins the part of a status message that quotes the node's error.
const NETWORK_ERROR: &str = "cannot create a network: ";

/// Returns the node's error if it cannot create a network, with any later parts of its status message.
pub(crate) fn network_error(node: &Node) -> Option<&str> {
    let (_, error) = node.status.message.split_once(NETWORK_ERROR)?;
    Some(error)
}

/// The faults that each worker has reported, and since when.
#[derive(Debug, Default)]
pub struct FaultReports {
    by_node: BTreeMap<NodeId, FaultReport>,
    /// Each node's last heartbeat. A peer that has sent none since it became unreachable may simply be dead.
    last_heard: BTreeMap<NodeId, Timestamp>,
}

#[derive(Debug, Default)]
struct FaultReport {
    unreachable_since: BTreeMap<NodeId, Timestamp>,
    tunnel_unreachable_since: BTreeMap<NodeId, Timestamp>,
    faults: PathFaults,
}

impl FaultReports {
    /// Replaces a worker's report.
    pub fn set(&mut self, reporter: NodeId, faults: PathFaults, now: Timestamp) {
        let known = self.by_node.remove(&reporter).unwrap_or_default();
        if faults == PathFaults::default() {
            return;
        }
        let unreachable_since = first_reported(&faults.unreachable, &known.unreachable_since, now);
        let tunnel_unreachable_since = first_reported(&faults.tunnel_unreachable, &known.tunnel_unreachable_since, now);
        self.by_node.insert(
            reporter,
            FaultReport {
                unreachable_since,
                tunnel_unreachable_since,
                faults,
            },
        );
    }

    /// Records that the leader has heard from a node.
    pub fn on_heartbeat(&mut self, node: NodeId, now: Timestamp) {
        self.last_heard.insert(node, now);
    }

    /// Resets the time since which peers have been unable to reach a node that has just opened a session. It may still
    /// be creating its networks, so earlier failures must not count.
    pub fn on_connect(&mut self, node: NodeId, now: Timestamp) {
        for report in self.by_node.values_mut() {
            let times = [
                report.unreachable_since.get_mut(&node),
                report.tunnel_unreachable_since.get_mut(&node),
            ];
            for since in times.into_iter().flatten() {
                *since = now;
            }
        }
    }

    /// Drops a worker's report and its last heartbeat.
    pub fn remove(&mut self, reporter: NodeId) {
        self.last_heard.remove(&reporter);
        self.by_node.remove(&reporter);
    }

    /// Returns the nodes that each worker cannot reach.
    pub fn unreachable_peers(&self) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        self.by_node
            .iter()
            .map(|(reporter, report)| (*reporter, report.unreachable_since.keys().copied().collect()))
            .collect()
    }

    /// Returns the nodes that more than half of the ready ones cannot reach. Fewer reports may only show a blocked path.
    #[must_use]
    pub fn silent_hosts(&self, tables: &Tables) -> BTreeSet<NodeId> {
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for node in self.by_node.values().flat_map(|report| report.unreachable_since.keys()) {
            *counts.entry(*node).or_default() += 1;
        }
        if counts.is_empty() {
            return BTreeSet::new();
        }
        let ready = tables
            .nodes()
            .filter(|node| node.status.state == NodeState::Ready)
            .count();
        let daemons_away = self.daemons_away();
        counts.retain(|node, count| *count * 2 > ready && !daemons_away.contains(node));
        counts.into_keys().collect()
    }

    /// Returns the nodes whose kernel answers some worker while their daemon does not.
    #[must_use]
    pub fn daemons_away(&self) -> BTreeSet<NodeId> {
        self.by_node
            .values()
            .flat_map(|report| &report.faults.daemon_away)
            .copied()
            .collect()
    }

    /// Returns the earliest time since which a worker has found the node's kernel silent. Workers before format version
    /// 3 do not count, because they may probe only the daemon.
    #[must_use]
    pub fn kernel_silent_since(&self, tables: &Tables, node: NodeId) -> Option<Timestamp> {
        let probes_kernel = |reporter: NodeId| {
            tables
                .node(reporter)
                .is_some_and(|reporter| reporter.description.format_version >= FormatVersion::V3)
        };
        let reports = self.by_node.iter().filter(|(reporter, _)| probes_kernel(**reporter));
        reports
            .filter_map(|(_, report)| report.unreachable_since.get(&node).copied())
            .min()
    }

    /// Returns a status message for each node that reports faults involving itself or ready peers.
    #[must_use]
    pub fn status_messages(&self, tables: &Tables, now: Timestamp) -> BTreeMap<NodeId, String> {
        let grace = liveness::heartbeat_timeout(tables.cluster().map(AsRef::as_ref));
        let min_duration = (grace + Duration::from_secs(1)).min(PATH_FAULT_DELAY_MAX);
        let port = tables.cluster().map_or(0, |cluster| cluster.data_path_port);
        let mut messages = BTreeMap::new();
        for (reporter, report) in &self.by_node {
            let message = report.message(tables, self, now, min_duration, port);
            if !message.is_empty() {
                messages.insert(*reporter, message);
            }
        }
        messages
    }

    /// Returns whether only the path can explain that a peer has been unreachable from `since`. One that has sent no
    /// heartbeat since then may simply be dead, and one that lacks a network reports that itself.
    fn should_answer(&self, peer: NodeId, since: Timestamp) -> bool {
        let is_alive = self.last_heard.get(&peer).is_some_and(|heard| *heard > since);
        let report = self.by_node.get(&peer);
        is_alive && report.is_none_or(|report| report.faults.network_error.is_none())
    }
}

impl FaultReport {
    /// Describes the faults for the reporter's status, or returns an empty string if there is nothing to show. A peer
    /// is named as unreachable only after `min_duration`. `port` is the swarm's UDP port for overlay traffic, and the
    /// other ports are at fixed offsets from it.
    fn message(
        &self,
        tables: &Tables,
        all: &FaultReports,
        now: Timestamp,
        min_duration: Duration,
        port: u16,
    ) -> String {
        let ready_node = |host: &NodeId| {
            tables
                .node(*host)
                .map(AsRef::as_ref)
                .filter(|node: &&Node| node.status.state == NodeState::Ready)
        };
        let names_of_live = |hosts: &BTreeMap<NodeId, Timestamp>, min_duration: Duration| {
            let lasting = hosts.iter().filter(|(_, since)| now.since(**since) >= min_duration);
            let live = lasting.filter(|(host, since)| all.should_answer(**host, **since));
            names(live.filter_map(|(host, _)| ready_node(host)))
        };
        let mut blocked = names_of_live(&self.unreachable_since, min_duration);
        let low_mtu = names(self.faults.low_mtu.iter().filter_map(ready_node));
        let bad_checksums = names(self.faults.bad_checksum.iter().filter_map(ready_node));
        let mut encrypted_blocked = names_of_live(&self.tunnel_unreachable_since, TUNNEL_FAULT_DELAY);
        if tables.ingress().is_some_and(|ingress| is_encrypted(&ingress.spec)) {
            // With an encrypted ingress network, the ordinary probes pass through the encrypted tunnel too. Their
            // failure then points to the tunnel's port.
            encrypted_blocked = blocked.take().or(encrypted_blocked);
        }
        let mut parts = Vec::new();
        if let Some(error) = &self.faults.network_error {
            parts.push(format!("{NETWORK_ERROR}{error}"));
        }
        if let Some(hosts) = blocked {
            parts.push(format!(
                "no reply to overlay packets from {hosts}, which the managers can reach: allow UDP port {port} between the hosts"
            ));
        }
        let reached_by_fallback = self.faults.on_fallback_port.difference(&self.faults.unreachable);
        if let Some(hosts) = names(reached_by_fallback.filter_map(ready_node)) {
            let fallback_port = port.saturating_sub(3);
            parts.push(format!(
                "overlay packets to {hosts} use the slower fallback UDP port {fallback_port} because {port} is blocked: allow it between the hosts"
            ));
        }
        if let Some(hosts) = encrypted_blocked {
            let port = port.saturating_add(1);
            parts.push(format!(
                "no reply to encrypted overlay packets from {hosts}: allow UDP port {port} between the hosts"
            ));
        }
        if self.faults.tunnel_filtered {
            let port = port.saturating_sub(1);
            parts.push(format!(
                "this host's firewall drops packets of encrypted networks after decryption: allow inbound UDP port {port} over IPv6"
            ));
        }
        if let Some(hosts) = low_mtu {
            parts.push(format!(
                "the path MTU to {hosts} is too low for IPv6 in overlay networks: raise the MTU between the hosts to {PATH_MTU_IPV6} bytes or more"
            ));
        }
        if let Some(hosts) = bad_checksums {
            parts.push(format!(
                "overlay packets to {hosts} have bad checksums, written by this host's network card: disable TX checksum offload (ethtool -K DEVICE tx off)"
            ));
        } else if self.faults.software_checksums {
            parts.push(
                "overlay packets had bad checksums, so checksums are now computed in software, which is slower: restart shoald to retry checksum offload".to_owned()
            );
        }
        if let Some(hosts) = names(self.faults.tcp_black_hole.iter().filter_map(ready_node)) {
            parts.push(format!(
                "TCP on overlay networks to {hosts} stalls while UDP works: run shoal doctor to see if the link is saturated \
                 or loses packets; if not, disable TX checksum and segmentation offload (ethtool -K DEVICE tx off), \
                 and check for a firewall between the hosts"
            ));
        }
        if !self.faults.ports_in_use.is_empty() {
            let ports = self
                .faults
                .ports_in_use
                .iter()
                .map(String::as_str)
                .collect::<Vec<_>>()
                .join(", ");
            parts.push(format!(
                "published ports {ports} are already in use on this node, so it does not forward them; free the ports or publish different ones"
            ));
        }
        parts.join("; ")
    }
}

/// Returns when each of `hosts` was first reported: at its time in `known`, or else now.
fn first_reported(
    hosts: &BTreeSet<NodeId>,
    known: &BTreeMap<NodeId, Timestamp>,
    now: Timestamp,
) -> BTreeMap<NodeId, Timestamp> {
    hosts
        .iter()
        .map(|host| (*host, known.get(host).copied().unwrap_or(now)))
        .collect()
}

/// Lists the first few hostnames, or returns `None` if there are none.
fn names<'a>(hosts: impl Iterator<Item = &'a Node>) -> Option<String> {
    let all: Vec<&str> = hosts.map(|node| node.description.hostname.as_str()).collect();
    if all.is_empty() {
        return None;
    }
    let listed_count = all.len().min(PATH_FAULT_NAMES);
    let listed = all[..listed_count].join(", ");
    match all.len() - listed_count {
        0 => Some(listed),
        more => Some(format!("{listed} and {more} more")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::PendingState;
    use crate::store::new_node;
    use shoal_proto::model::{Availability, Id, Role};

    fn node(n: u128) -> NodeId {
        NodeId::from_random(n)
    }

    fn faults(unreachable: &[u128], low_mtu: &[u128]) -> PathFaults {
        let hosts = |numbers: &[u128]| numbers.iter().map(|n| node(*n)).collect();
        PathFaults {
            unreachable: hosts(unreachable),
            low_mtu: hosts(low_mtu),
            ..PathFaults::default()
        }
    }

    /// Creates nodes named `h0`, `h1` and so on. The last one is down.
    fn tables(count: u128) -> Tables {
        let mut pending_state = PendingState::new(Tables::default(), 1, Timestamp(1));
        for n in 0..count {
            let mut node_record = new_node(node(n), Role::Worker, Availability::Active, Timestamp(1));
            node_record.description.hostname = format!("h{n}");
            node_record.status.state = if n + 1 == count {
                NodeState::Down
            } else {
                NodeState::Ready
            };
            pending_state.put(node_record);
        }
        pending_state.tables().clone()
    }

    fn messages(tables: &Tables, reports: &FaultReports, seconds: u64) -> Vec<(NodeId, String)> {
        reports
            .status_messages(tables, Timestamp(1) + Duration::from_secs(seconds))
            .into_iter()
            .collect()
    }

    #[test]
    fn one_of_two_nodes_does_not_make_a_host_silent() {
        let tables = tables(3);
        let mut reports = FaultReports::default();
        reports.set(node(0), faults(&[2], &[]), Timestamp(1));
        assert!(reports.silent_hosts(&tables).is_empty());
        reports.set(node(1), faults(&[2], &[]), Timestamp(1));
        assert_eq!(reports.silent_hosts(&tables), [node(2)].into());
    }

    #[test]
    fn persistent_faults_are_reported_for_ready_peers() {
        let tables = tables(4);
        let mut reports = FaultReports::default();
        reports.set(node(0), faults(&[1, 3], &[]), Timestamp(1));
        assert_eq!(messages(&tables, &reports, 60), [], "the peer may be dead");
        for peer in 1..4 {
            reports.on_heartbeat(node(peer), Timestamp(2));
        }
        assert_eq!(messages(&tables, &reports, 1), []);
        // A repeated fault is timed from its first report.
        reports.set(node(0), faults(&[1, 3], &[2]), Timestamp(1) + Duration::from_secs(5));
        let [(reporter, message)] = &messages(&tables, &reports, 60)[..] else {
            panic!("expected a message for exactly one node")
        };
        assert_eq!(*reporter, node(0));
        assert!(
            message.starts_with("no reply to overlay packets from h1, which"),
            "{message}"
        );
        assert!(message.contains("; the path MTU to h2 is too low"), "{message}");
        reports.set(
            node(0),
            PathFaults {
                bad_checksum: [node(1)].into(),
                ..PathFaults::default()
            },
            Timestamp(1),
        );
        let [(_, message)] = &messages(&tables, &reports, 1)[..] else {
            panic!("expected a message for exactly one node")
        };
        assert!(
            message.starts_with("overlay packets to h1 have bad checksums"),
            "{message}"
        );
        reports.set(
            node(0),
            PathFaults {
                tunnel_unreachable: [node(2)].into(),
                ..PathFaults::default()
            },
            Timestamp(1),
        );
        let [(_, message)] = &messages(&tables, &reports, 2)[..] else {
            panic!("expected a message for exactly one node")
        };
        assert!(
            message.starts_with("no reply to encrypted overlay packets from h2: allow UDP port"),
            "{message}"
        );
        let taken = ["80/tcp (process 7, nginx)".to_owned()].into();
        reports.set(
            node(0),
            PathFaults {
                ports_in_use: taken,
                ..PathFaults::default()
            },
            Timestamp(1),
        );
        let [(_, message)] = &messages(&tables, &reports, 1)[..] else {
            panic!("expected a message for exactly one node")
        };
        assert!(message.contains("published ports 80/tcp (process 7, nginx) are already in use on this node, so it does not forward them; free the ports"), "{message}");
        reports.remove(node(0));
        assert_eq!(messages(&tables, &reports, 60), []);
    }

    #[test]
    fn returning_peer_gets_time_to_create_its_networks() {
        let tables = tables(3);
        let at = |seconds| Timestamp(1) + Duration::from_secs(seconds);
        let mut reports = FaultReports::default();
        reports.set(node(0), faults(&[1], &[]), at(0));
        reports.on_connect(node(1), at(60));
        reports.on_heartbeat(node(1), at(61));
        assert_eq!(messages(&tables, &reports, 61), []);
        assert_eq!(messages(&tables, &reports, 70).len(), 1);
    }

    #[test]
    fn long_host_lists_are_truncated() {
        let tables = tables(9);
        let mut reports = FaultReports::default();
        reports.set(node(0), faults(&[], &[1, 2, 3, 4, 5, 6, 7]), Timestamp(1));
        let reported = messages(&tables, &reports, 1);
        assert!(
            reported[0]
                .1
                .starts_with("the path MTU to h1, h2, h3 and 4 more is too low"),
            "{reported:?}"
        );
    }
}
