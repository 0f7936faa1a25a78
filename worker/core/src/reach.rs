//! Which other hosts are probed, and which of them do not answer: they get no new connections from here.
//!
//! A host that is cut off is avoided long before the managers find it down. Each host watches a bounded number of others,
//! the next ones in the ring of identifiers, so that each is watched by as many; the leader makes what they say known
//! to all. How long packets may be is asked of every other host.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::Arc;

use shoal_proto::model::{NetworkId, NodeId, PathFaults, PeerEndpoints, Peers};

use crate::{Action, ProbedHost};

/// What is probed, and what came of it.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reach {
    /// As was last asked for.
    probed: Option<(NetworkId, BTreeMap<NodeId, ProbedHost>)>,
    /// What that was made of.
    mesh: Option<(NetworkId, Arc<Peers>)>,
    faults: PathFaults,
    /// What the leader of this session was told.
    told: Option<PathFaults>,
}

impl Reach {
    /// Asks for probes over the routing mesh's network, as it stands now.
    pub(crate) fn probe(&mut self, own: NodeId, mesh: Option<(NetworkId, &Arc<Peers>)>) -> Option<Action> {
        let before = std::mem::replace(&mut self.mesh, mesh.map(|(network, peers)| (network, Arc::clone(peers))));
        // To list a thousand hosts at each input would cost more than all else.
        if let (Some((known, before)), Some((network, peers))) = (before, mesh)
            && known == network
            && has_same_hosts(&before, peers)
        {
            return None;
        }
        let wanted = mesh.map(|(network, peers)| (network, others(own, peers)));
        if self.probed == wanted {
            return None;
        }
        self.probed = wanted;
        let (network, hosts) =
            self.probed.clone().map_or_else(Default::default, |(network, hosts)| (Some(network), hosts));
        self.faults = of_probed(std::mem::take(&mut self.faults), &hosts);
        Some(Action::Probe { network, hosts })
    }

    /// Takes over what probes find. Says whether that is news.
    pub(crate) fn set_faults(&mut self, found: PathFaults) -> bool {
        let found = self.probed.as_ref().map(|(_, probed)| of_probed(found, probed)).unwrap_or_default();
        std::mem::replace(&mut self.faults, found) != self.faults
    }

    /// A session begins or ends: its leader was told nothing.
    pub(crate) fn forget_told(&mut self) {
        self.told = None;
    }

    /// What the leader has to be told. That nothing is wrong need not be told first.
    pub(crate) fn tell(&mut self) -> Option<Action> {
        let told = self.told.get_or_insert_default();
        if *told == self.faults {
            return None;
        }
        told.clone_from(&self.faults);
        Some(Action::TellPathFaults(self.faults.clone()))
    }

    /// Whether some host does not answer.
    pub(crate) fn misses_any(&self) -> bool {
        !self.faults.silent.is_empty()
    }

    /// Takes backends out whose hosts do not answer, unless nobody would be left: it may be this host that is cut off.
    pub(crate) fn leave_out_silent<K: Ord, V>(&self, backends: &mut BTreeMap<K, V>, node: impl Fn(&V) -> NodeId) {
        let answers = |backend: &V| !self.faults.silent.contains(&node(backend));
        if self.misses_any() && backends.values().any(answers) {
            backends.retain(|_, backend| answers(backend));
        }
    }
}

/// Whether the same hosts are reached in the same way, whatever is on them.
fn has_same_hosts(before: &Arc<Peers>, now: &Arc<Peers>) -> bool {
    let is_same = |peer: &Arc<PeerEndpoints>, before: &Arc<PeerEndpoints>| {
        Arc::ptr_eq(peer, before) || (peer.own, peer.host) == (before.own, before.host)
    };
    let mut both = now.iter().zip(before.iter());
    Arc::ptr_eq(before, now)
        || (before.len() == now.len() && both.all(|(now, before)| now.0 == before.0 && is_same(now.1, before.1)))
}

/// All others; those that follow `own` in the ring of identifiers are watched.
fn others(own: NodeId, peers: &Peers) -> BTreeMap<NodeId, ProbedHost> {
    let after = peers.range((Bound::Excluded(own), Bound::Unbounded)).chain(peers.range(..own));
    let reached = after.filter_map(|(node, peer)| Some((*node, peer.own?, peer.host)));
    let probed = |(place, (node, address, host))| (node, ProbedHost { address, host, watched: place < WATCHED_MAX });
    reached.enumerate().map(probed).collect()
}

/// What is wrong with those that are probed.
fn of_probed(mut faults: PathFaults, probed: &BTreeMap<NodeId, ProbedHost>) -> PathFaults {
    faults.silent.retain(|host| probed.get(host).is_some_and(|host| host.watched));
    faults.narrow.retain(|host| probed.contains_key(host));
    faults.detoured.retain(|host| probed.contains_key(host));
    faults.stalled.retain(|host| probed.contains_key(host));
    faults.garbled.retain(|host| probed.contains_key(host));
    faults.unsealed.retain(|host| probed.contains_key(host));
    faults
}

/// Hosts that one host watches: enough to be right about each, few enough to cost nothing with a thousand hosts.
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
                    own: Some(own),
                    tunnel_keys: Vec::new(),
                    guests: BTreeMap::new(),
                }),
            )
        };
        Arc::new(numbers.map(peer).collect())
    }

    #[test]
    fn each_host_is_watched_by_as_many() {
        let all = peers(1..101);
        let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
        for own in all.keys() {
            let mut others = Peers::clone(&all);
            others.remove(own);
            let probed = super::others(*own, &others);
            assert_eq!(probed.len(), 99);
            let watched = probed.iter().filter(|(_, host)| host.watched);
            watched.for_each(|(host, _)| *counts.entry(*host).or_default() += 1);
        }
        assert_eq!(counts.len(), 100);
        assert!(counts.values().all(|count| *count == WATCHED_MAX), "{counts:?}");
    }

    #[test]
    fn silence_is_told_once_and_the_last_backends_stay() {
        let mut reach = Reach::default();
        let (mesh, others) = (NetworkId::from_random(1), peers(2..5));
        assert!(reach.probe(node(1), Some((mesh, &others))).is_some());
        assert!(reach.probe(node(1), Some((mesh, &others))).is_none());
        assert!(reach.tell().is_none(), "nobody is silent");
        let silent =
            |hosts: &[u128]| PathFaults { silent: hosts.iter().map(|n| node(*n)).collect(), ..PathFaults::default() };
        assert!(reach.set_faults(silent(&[2, 9])));
        assert!(!reach.set_faults(silent(&[2])), "nobody probes the ninth");
        assert_eq!(reach.tell(), Some(Action::TellPathFaults(silent(&[2]))));
        assert!(reach.tell().is_none());
        let mut backends: BTreeMap<u8, NodeId> = [(1, node(2)), (2, node(3))].into();
        reach.leave_out_silent(&mut backends, |node| *node);
        assert_eq!(backends.keys().copied().collect::<Vec<_>>(), [2]);
        let mut alone: BTreeMap<u8, NodeId> = [(1, node(2))].into();
        reach.leave_out_silent(&mut alone, |node| *node);
        assert_eq!(alone.len(), 1);
        reach.forget_told();
        assert!(reach.tell().is_some(), "another leader");
        assert!(reach.probe(node(1), None).is_some());
        assert_eq!(reach.faults, PathFaults::default());
    }
}
