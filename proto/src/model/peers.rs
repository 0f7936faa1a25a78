//! The table of peer endpoints on overlay networks.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{NetworkId, NodeId, PeerEndpoints};

/// The endpoints on one network, by node.
pub type Peers = BTreeMap<NodeId, Arc<PeerEndpoints>>;

/// The endpoints on each network. The tables grow with the size of the swarm, so clones share each network's table
/// until one of them modifies it (copy-on-write).
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(from = "Entries", into = "Entries")]
pub struct PeerTable(BTreeMap<NetworkId, Arc<Peers>>);

/// The serialized form of [`PeerTable`].
type Entries = BTreeMap<(NetworkId, NodeId), Arc<PeerEndpoints>>;

impl PeerTable {
    /// Returns the peers on a network, or `None` if there are none.
    #[must_use]
    pub fn on_network(&self, network: NetworkId) -> Option<&Arc<Peers>> {
        self.0.get(&network)
    }

    /// Returns a node's endpoints on a network.
    #[must_use]
    pub fn get(&self, (network, node): (NetworkId, NodeId)) -> Option<&Arc<PeerEndpoints>> {
        self.on_network(network)?.get(&node)
    }

    /// Iterates over all entries, ordered by network and then by node.
    pub fn iter(&self) -> impl Iterator<Item = ((NetworkId, &NodeId), &Arc<PeerEndpoints>)> {
        self.0
            .iter()
            .flat_map(|(network, peers)| peers.iter().map(|(node, peer)| ((*network, node), peer)))
    }

    /// Sets a node's endpoints on a network.
    pub fn insert(&mut self, (network, node): (NetworkId, NodeId), peer: Arc<PeerEndpoints>) {
        Arc::make_mut(self.0.entry(network).or_default()).insert(node, peer);
    }

    /// Removes a node's endpoints from a network, and the network if that leaves it empty.
    pub fn remove(&mut self, (network, node): (NetworkId, NodeId)) {
        if let Some(peers) = self.0.get_mut(&network) {
            Arc::make_mut(peers).remove(&node);
            if peers.is_empty() {
                self.0.remove(&network);
            }
        }
    }
}

impl From<Entries> for PeerTable {
    fn from(entries: Entries) -> Self {
        let mut table = Self::default();
        for (key, peer) in entries {
            table.insert(key, peer);
        }
        table
    }
}

impl From<PeerTable> for Entries {
    fn from(table: PeerTable) -> Self {
        table
            .iter()
            .map(|((network, node), peer)| ((network, *node), Arc::clone(peer)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::{decode, encode};
    use crate::model::Id;

    #[test]
    fn serializes_as_flat_map_and_drops_empty_networks() {
        let key = |network, node| (NetworkId::from_random(network), NodeId::from_random(node));
        let peer = Arc::new(PeerEndpoints {
            host: [192, 0, 2, 1].into(),
            addresses: Vec::new(),
            node_address: None,
            tunnel_keys: Vec::new(),
            keeps_tunnel: false,
            standalone_names: BTreeMap::new(),
        });
        let entries: Entries = [key(1, 1), key(1, 2), key(2, 1)]
            .map(|key| (key, Arc::clone(&peer)))
            .into();
        let mut table = PeerTable::from(entries.clone());
        assert_eq!(encode(&table).unwrap(), encode(&entries).unwrap());
        assert_eq!(decode::<PeerTable>(&encode(&table).unwrap()).unwrap(), table);
        for key in entries.into_keys() {
            table.remove(key);
        }
        assert_eq!(table, PeerTable::default());
    }
}
