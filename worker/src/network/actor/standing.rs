//! What was set on the host for its networks, beside tunnels and rules: links that are up, addresses, neighbours, routes and
//! settings; and containers' links on their bridges. What somebody else took away is set anew.

use std::collections::BTreeSet;

use super::Actor;
use super::start::kernel;
use crate::network::NetworkError;
use crate::network::executor::has_setting;
use crate::network::plan::{
    NetworkPlan, PeerTable, Place, PlacedNetwork, Step, Underlay, bridge_plan, network_plan, peer_plan,
};

impl Actor {
    /// Reads it back, and sets anew what is missing. Says what was.
    pub(super) fn verify_standing(&mut self) -> Result<Vec<String>, NetworkError> {
        let standing = self.executor.routes.standing().map_err(kernel("read back what networks need"))?;
        let present = &standing.links;
        let mut plan =
            bridge_plan(&self.bridge.name, (self.bridge.gateway, self.bridge.beside), self.bridge.mtu, present);
        for network in self.networks.values().cloned().collect::<Vec<_>>() {
            plan.steps.extend(self.wished(&network, present)?.steps);
        }
        let interfaces = self.endpoints.values().flat_map(|placed| &placed.place.interfaces);
        // A container may have taken its links along.
        let joined = interfaces.filter(|one| present.contains(&one.link)).flat_map(|one| one.standing().steps);
        plan.steps.extend(joined);
        let mut missing = NetworkPlan::default();
        for (place, step) in plan.steps {
            let shows = match &step {
                Step::Setting { path, value } => has_setting(path, value),
                Step::Route(route) => self.executor.routes.has_route(route).map_err(kernel("look for a route"))?,
                Step::Bridge { .. } | Step::Vxlan { .. } => false,
                step => standing.shows(step).unwrap_or(true),
            };
            if !shows {
                missing.steps.push((place, step));
            }
        }
        if missing.steps.is_empty() {
            return Ok(Vec::new());
        }
        let mut told: Vec<String> =
            missing.steps.iter().map(|(_, step)| format!("somebody else undid: {step}")).collect();
        self.executor.perform(&missing)?;
        if missing.steps.iter().any(|(_, step)| matches!(step, Step::Bridge { .. } | Step::Vxlan { .. })) {
            self.renew_offloads();
            // Settings of a link are not missed before it is there.
            told.extend(self.verify_standing()?);
        }
        Ok(told)
    }

    /// All that a network needs.
    fn wished(&mut self, network: &PlacedNetwork, present: &BTreeSet<String>) -> Result<NetworkPlan, NetworkError> {
        let has_tunnel = network.tunnel.as_ref().is_none_or(|tunnel| present.contains(tunnel));
        let underlay = if has_tunnel {
            // Only a tunnel that is made needs to know.
            Underlay { local: None, port: network.wish.data_path_port, device: None }
        } else {
            self.underlay_of(network)?
        };
        let mut plan = network_plan(network, &underlay, present);
        plan.steps.push((Place::Host, Step::LinkUp { name: network.bridge.clone() }));
        if let Some(peers) = self.peers.get(&network.wish.id) {
            let all = peer_plan(network, &PeerTable::new(), peers).steps.into_iter();
            plan.steps.extend(all.filter(|(_, step)| !matches!(step, Step::Tunnel { .. })));
        }
        Ok(plan)
    }
}
