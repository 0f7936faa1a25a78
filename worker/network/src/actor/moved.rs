//! Another address of this host for what other hosts send it: its tunnels begin there.

use std::net::IpAddr;

use super::Actor;
use crate::plan::{NetworkPlan, Step};
use crate::{NetworkError, NetworkPlanInput};

impl Actor {
    /// Other hosts reach this one here from now on.
    pub(super) fn move_to(&mut self, address: IpAddr) -> Result<(), NetworkError> {
        if address == self.swarm.data_path_addr {
            return Ok(());
        }
        self.swarm.data_path_addr = address;
        self.renew_tunnels()
    }

    /// Makes the tunnels of all networks anew. Their bridges and all that is on them stay.
    pub(super) fn renew_tunnels(&mut self) -> Result<(), NetworkError> {
        let carried: Vec<NetworkPlanInput> = self
            .networks
            .values()
            .filter(|network| network.tunnel.is_some())
            .map(|network| network.wish.clone())
            .collect();
        let tunnels = self.networks.values().filter_map(|network| network.tunnel.clone());
        let removal = NetworkPlan::on_host(tunnels.map(|name| Step::LinkRemoved { name }));
        self.executor.perform(&removal)?;
        self.end_tunnel()?;
        carried.into_iter().try_for_each(|network| self.ensure_network(network))?;
        // What was told of other hosts, and the programs, went with the tunnels.
        self.verify_peers()?;
        self.swarm_path()?.stand_on_ports().map(drop)
    }
}
