//! Networks by ID and by name.

use std::sync::Arc;

use shoal_proto::model::{Network, NetworkId};

use super::cow_map::CowMap;
use super::fold_case;

/// The table of networks.
#[derive(Debug, Clone, Default)]
pub(super) struct Networks {
    pub(super) by_id: CowMap<NetworkId, Arc<Network>>,
    by_name: CowMap<String, NetworkId>,
    /// The ingress network.
    ingress: Option<NetworkId>,
}

impl Networks {
    pub(super) fn named(&self, name: &str) -> Option<&Arc<Network>> {
        self.by_name.get(&fold_case(name)).and_then(|id| self.by_id.get(id))
    }

    pub(super) fn ingress(&self) -> Option<&Arc<Network>> {
        self.ingress.and_then(|id| self.by_id.get(&id))
    }

    /// Sets or removes a network and returns the previous value.
    pub(super) fn set(&mut self, id: NetworkId, network: Option<Arc<Network>>) -> Option<Arc<Network>> {
        let before = match network.clone() {
            Some(network) => self.by_id.insert(id, network),
            None => self.by_id.remove(&id),
        };
        if let Some(before) = &before {
            self.by_name.release(&fold_case(&before.spec.name), &id);
        }
        if let Some(network) = &network {
            self.by_name.insert(fold_case(&network.spec.name), id);
        }
        let was_ingress = before.as_ref().is_some_and(|network| network.spec.ingress);
        let is_ingress = network.as_ref().is_some_and(|network| network.spec.ingress);
        if was_ingress || is_ingress {
            self.ingress = self
                .by_id
                .values()
                .find(|network| network.spec.ingress)
                .map(|network| network.id);
        }
        before
    }
}
