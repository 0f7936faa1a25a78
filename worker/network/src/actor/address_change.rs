//! Handles a change of this host's data path address, which is the source address of its tunnels.

use std::net::IpAddr;

use super::Actor;
use crate::plan::{NetworkPlan, Step};
use crate::{NetworkError, NetworkPlanInput};

impl Actor {
    /// Sets the address at which other hosts reach this one.
    pub(super) fn set_data_path_addr(&mut self, address: IpAddr) -> Result<(), NetworkError> {
        if address == self.swarm.data_path_addr {
            return Ok(());
        }
        self.swarm.data_path_addr = address;
        self.recreate_tunnels()
    }

    /// Recreates the tunnels of all networks. The bridges and their other ports are kept.
    pub(super) fn recreate_tunnels(&mut self) -> Result<(), NetworkError> {
        let specs: Vec<NetworkPlanInput> = self
            .networks
            .values()
            .filter(|network| network.tunnel.is_some())
            .map(|network| network.spec.clone())
            .collect();
        let tunnels = self.networks.values().filter_map(|network| network.tunnel.clone());
        let removal = NetworkPlan::on_host(tunnels.map(|name| Step::LinkRemoved { name }));
        self.executor.perform(&removal)?;
        self.stop_tunnel()?;
        specs.into_iter().try_for_each(|network| self.ensure_network(network))?;
        // The peer entries and eBPF programs were deleted along with the tunnels.
        self.verify_peers()?;
        self.swarm_path()?.reattach_to_ports().map(drop)
    }
}
