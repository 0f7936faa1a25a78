//! Chooses which hosts to probe and tracks the unreachable ones, which get no new connections from this host.
//!
//! A partitioned host is therefore avoided long before the managers mark it down. Each host continuously watches a
//! bounded number of its successors in the ring of node IDs, so every host has the same number of watchers. The leader
//! distributes their reports. The path MTU is probed for all hosts.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use shoal_proto::model::{NetworkId, NodeId, PathFaults, PeerEndpoints, Peers};

use crate::{Action, ProbedHost};

/// The probe targets and the current faults.
#[derive(Debug, Clone, Default)]
pub(crate) struct PeerHealth {
    /// The targets of the last `Probe` action.
    probed: Option<(NetworkId, BTreeMap<NodeId, ProbedHost>)>,
    /// The ingress network and peers from which those targets were computed.
    mesh: Option<(NetworkId, Arc<Peers>)>,
    faults: PathFaults,
    /// The faults last reported in this session.
    reported: Option<PathFaults>,
}

impl PeerHealth {
    /// Returns a `Probe` action if the ingress network or its hosts have changed.
    pub(crate) fn probe(&mut self, this_node: NodeId, mesh: Option<(NetworkId, &Arc<Peers>)>) -> Option<Action> {
        let previous_mesh = self.mesh.take();
        self.mesh = mesh.map(|(network, peers)| (network, Arc::clone(peers)));
        // Return early if the hosts are the same, because listing a thousand of them on every input would cost more
        // than everything else.
        if let (Some((previous_network, previous_peers)), Some((network, peers))) = (previous_mesh, mesh)
            && previous_network == network
            && has_same_hosts(&previous_peers, peers)
        {
            return None;
        }
        let wanted = mesh.map(|(network, peers)| (network, probe_targets(this_node, peers)));
        if self.probed == wanted {
            return None;
        }
        self.probed = wanted;
        let (network, hosts) = match self.probed.clone() {
            Some((network, hosts)) => (Some(network), hosts),
            None => (None, BTreeMap::new()),
        };
        self.faults = retain_probed(std::mem::take(&mut self.faults), &hosts);
        Some(Action::Probe { network, hosts })
    }

    /// Records the probe results. Returns whether they changed.
    pub(crate) fn set_faults(&mut self, found: PathFaults) -> bool {
        let found = self
            .probed
            .as_ref()
            .map(|(_, probed)| retain_probed(found, probed))
            .unwrap_or_default();
        let has_changed = found != self.faults;
        self.faults = found;
        has_changed
    }

    /// Forgets what was reported, when a session starts or ends.
    pub(crate) fn reset_session(&mut self) {
        self.reported = None;
    }

    /// Returns a report if the faults have changed. A new session needs no report if there are no faults.
    pub(crate) fn report(&mut self, network_error: Option<&str>) -> Option<Action> {
        let faults = PathFaults {
            network_error: network_error.map(str::to_owned),
            ..self.faults.clone()
        };
        let reported = self.reported.get_or_insert_default();
        if *reported == faults {
            return None;
        }
        reported.clone_from(&faults);
        Some(Action::ReportPathFaults(faults))
    }

    /// Returns whether any host, or its daemon, is unreachable.
    pub(crate) fn any_unreachable(&self) -> bool {
        !self.faults.unreachable.is_empty() || !self.faults.daemon_away.is_empty()
    }

    /// Removes the backends on unreachable hosts. If none would remain, it keeps all, because this host may be the
    /// partitioned one. A host for which `needs_daemon` holds also counts as unreachable while only its daemon is down.
    pub(crate) fn remove_unreachable<K: Ord, V>(
        &self,
        backends: &mut BTreeMap<K, V>,
        needs_daemon: impl Fn(NodeId) -> bool,
        node: impl Fn(&V) -> NodeId,
    ) {
        let PathFaults {
            unreachable,
            daemon_away,
            ..
        } = &self.faults;
        let is_lost = |host| unreachable.contains(&host) || (daemon_away.contains(&host) && needs_daemon(host));
        if self.any_unreachable() && backends.values().any(|backend| !is_lost(node(backend))) {
            backends.retain(|_, backend| !is_lost(node(backend)));
        }
    }
}

/// Returns whether both lists have the same hosts at the same addresses, ignoring their tasks.
fn has_same_hosts(old_peers: &Arc<Peers>, new_peers: &Arc<Peers>) -> bool {
    if Arc::ptr_eq(old_peers, new_peers) {
        return true;
    }
    let has_same_addresses = |old: &Arc<PeerEndpoints>, new: &Arc<PeerEndpoints>| {
        Arc::ptr_eq(old, new) || (old.node_address == new.node_address && old.host == new.host)
    };
    let mut pairs = old_peers.iter().zip(new_peers.iter());
    old_peers.len() == new_peers.len()
        && pairs.all(|((old_node, old), (new_node, new))| old_node == new_node && has_same_addresses(old, new))
}

/// Returns all other hosts as probe targets. The successors of `this_node` in the ring of node IDs are watched
/// continuously.
fn probe_targets(this_node: NodeId, peers: &Peers) -> BTreeMap<NodeId, ProbedHost> {
    let ring = peers
        .range((Bound::Excluded(this_node), Bound::Unbounded))
        .chain(peers.range(..this_node));
    let mut targets = BTreeMap::new();
    for (node, peer) in ring {
        let Some(address) = peer.node_address else { continue };
        let watched = targets.len() < WATCHED_MAX;
        targets.insert(
            *node,
            ProbedHost {
                address,
                host: peer.host,
                watched,
            },
        );
    }
    targets
}

/// Drops the faults of hosts that are no longer probed.
fn retain_probed(mut faults: PathFaults, probed: &BTreeMap<NodeId, ProbedHost>) -> PathFaults {
    let is_watched = |host: &NodeId| probed.get(host).is_some_and(|target| target.watched);
    faults.unreachable.retain(is_watched);
    faults.daemon_away.retain(is_watched);
    faults.low_mtu.retain(|host| probed.contains_key(host));
    faults.on_fallback_port.retain(|host| probed.contains_key(host));
    faults.tcp_black_hole.retain(|host| probed.contains_key(host));
    faults.bad_checksum.retain(|host| probed.contains_key(host));
    faults.tunnel_unreachable.retain(|host| probed.contains_key(host));
    faults
}

/// The number of hosts that each host watches: enough for a reliable verdict, and cheap even with a thousand hosts.
const WATCHED_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_proto::model::Id;
    use std::net::IpAddr;

    fn node(n: u128) -> NodeId {
        NodeId::from_random(n)
    }

    fn peers(numbers: std::ops::Range<u128>) -> Arc<Peers> {
        let peer = |n: u128| {
            let own = IpAddr::from([10, 255, 0, (n % 250) as u8]);
            (
                node(n),
                Arc::new(PeerEndpoints {
                    host: own,
                    addresses: vec![own],
                    node_address: Some(own),
                    tunnel_keys: Vec::new(),
                    keeps_tunnel: false,
                    standalone_names: BTreeMap::new(),
                }),
            )
        };
        Arc::new(numbers.map(peer).collect())
    }

    #[test]
    fn every_host_has_the_same_number_of_watchers() {
        let all = peers(1..101);
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for own in all.keys() {
            let mut others = Peers::clone(&all);
            others.remove(own);
            let probed = probe_targets(*own, &others);
            assert_eq!(probed.len(), 99);
            let watched = probed.iter().filter(|(_, host)| host.watched);
            for (host, _) in watched {
                *counts.entry(*host).or_default() += 1;
            }
        }
        assert_eq!(counts.len(), 100);
        assert!(counts.values().all(|count| *count == WATCHED_MAX), "{counts:?}");
    }

    #[test]
    fn a_host_without_its_daemon_is_avoided_only_if_the_traffic_needs_it() {
        let mut health = PeerHealth::default();
        health.probe(node(1), Some((NetworkId::from_random(1), &peers(2..4))));
        assert!(health.set_faults(PathFaults {
            daemon_away: [node(2)].into(),
            ..PathFaults::default()
        }));
        for (needs_daemon, remaining) in [(false, 2), (true, 1)] {
            let mut backends: BTreeMap<u8, NodeId> = [(1, node(2)), (2, node(3))].into();
            health.remove_unreachable(&mut backends, |_| needs_daemon, |node| *node);
            assert_eq!(backends.len(), remaining);
        }
    }

    #[test]
    fn faults_are_reported_once_and_the_last_backends_are_kept() {
        let mut health = PeerHealth::default();
        let mesh = NetworkId::from_random(1);
        let others = peers(2..5);
        assert!(health.probe(node(1), Some((mesh, &others))).is_some());
        assert!(health.probe(node(1), Some((mesh, &others))).is_none());
        assert!(health.report(None).is_none(), "there are no faults to report");
        let unreachable = |hosts: &[u128]| PathFaults {
            unreachable: hosts.iter().map(|n| node(*n)).collect(),
            ..PathFaults::default()
        };
        assert!(health.set_faults(unreachable(&[2, 9])));
        assert!(!health.set_faults(unreachable(&[2])), "node 9 is not probed");
        assert_eq!(health.report(None), Some(Action::ReportPathFaults(unreachable(&[2]))));
        assert!(health.report(None).is_none());
        let mut backends: BTreeMap<u8, NodeId> = [(1, node(2)), (2, node(3))].into();
        health.remove_unreachable(&mut backends, |_| false, |node| *node);
        assert_eq!(backends.keys().copied().collect::<Vec<_>>(), [2]);
        let mut alone: BTreeMap<u8, NodeId> = [(1, node(2))].into();
        health.remove_unreachable(&mut alone, |_| false, |node| *node);
        assert_eq!(alone.len(), 1);
        health.reset_session();
        assert!(health.report(None).is_some(), "a new leader needs the report again");
        assert!(health.probe(node(1), None).is_some());
        assert_eq!(health.faults, PathFaults::default());
    }
}
