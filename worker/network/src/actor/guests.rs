//! Containers whose namespaces another network thread of this host has, on bridges of this one: persons' containers on
//! networks of the swarm.
//!
//! The thread that has the bridge lends it, the other plugs in. Leaves addresses to whoever asks.

use shoal_proto::model::NetworkId;

use super::Actor;
use crate::{GuestPorts, LentNetwork, NetworkError};

impl Actor {
    /// Sets who else is on the bridges of this thread: they stay while somebody is.
    pub(super) fn set_guests(&mut self, guests: GuestPorts) -> Result<(), NetworkError> {
        self.guests = guests;
        self.update_relays()
    }

    /// What another thread needs to know to put a container on a network.
    pub(super) fn lend(&self, id: NetworkId) -> Result<LentNetwork, NetworkError> {
        let network = self.networks.get(&id).ok_or(NetworkError::UnknownNetwork(id))?;
        let subnets = network.wish.subnets().collect();
        Ok(LentNetwork { bridge: network.bridge.clone(), mtu: network.mtu, subnets })
    }

    /// The container of another thread that is on a network.
    pub(super) fn guest_on(&self, id: NetworkId) -> Option<&str> {
        self.guests.iter().find(|((network, _), _)| *network == id).map(|(_, port)| port.container.as_str())
    }
}
