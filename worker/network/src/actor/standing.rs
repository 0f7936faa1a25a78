//! What was set on the host for its networks, beside tunnels and rules: links that are up, addresses, neighbours, routes and
//! settings; and containers' links on their bridges. What somebody else took away is set anew.

use std::collections::BTreeSet;

use super::Actor;
use super::start::kernel;
use crate::executor::has_setting;
use crate::netlink::Namespace;
use crate::plan::{
    Interface, NetworkPlan, PeerTable, Place, PlacedNetwork, Step, Underlay, bridge_plan, network_plan, peer_plan,
};
use crate::{AttachmentNetwork, NetworkError};

impl Actor {
    /// Reads it back, and sets anew what is missing. Says what was.
    pub(super) fn verify_standing(&mut self) -> Result<Vec<String>, NetworkError> {
        let standing = self.executor.routes.standing().map_err(kernel("read back what networks need"))?;
        let present = &standing.links;
        let mut plan = NetworkPlan::default();
        for bridge in self.scopes.values().map(|scope| &scope.bridge) {
            plan.steps.extend(bridge_plan(&bridge.name, (bridge.gateway, bridge.beside), bridge.mtu, present).steps);
        }
        plan.steps.extend(self.wished_tunnel(present)?.steps);
        for network in self.networks.values().cloned().collect::<Vec<_>>() {
            plan.steps.extend(self.wished(&network, present)?.steps);
        }
        let interfaces = self.endpoints.values().flat_map(|placed| &placed.place.interfaces);
        // A standalone container keeps its interfaces when the node leaves the swarm, but their bridges are gone.
        let interfaces = interfaces
            .filter(|one| !one.detached)
            .filter(|one| !matches!(one.network, AttachmentNetwork::Overlay(id) if !self.networks.contains_key(&id)));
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
        if missing
            .steps
            .iter()
            .any(|(_, step)| matches!(step, Step::Bridge { .. } | Step::Vxlan { .. } | Step::Mtu { .. }))
        {
            self.renew_offloads();
            // Settings of a link are not missed before it is there.
            told.extend(self.verify_standing()?);
        }
        Ok(told)
    }

    /// What containers lack of their links and addresses. It is not set anew: they may have meant it.
    pub(super) fn verify_insides(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (container, placed) in self.endpoints.iter().filter(|(_, placed)| placed.complete) {
            // One that can't be entered is about to be removed.
            let inside = Namespace::open(&placed.place.namespace).and_then(|mut inside| inside.routes.standing());
            let Ok(standing) = inside else { continue };
            // It may have renamed its links, or handed them on.
            let interfaces = placed.place.interfaces.iter().filter(|one| standing.links.contains(&one.name()));
            let steps =
                interfaces.flat_map(Interface::standing_inside).filter(|step| standing.shows(step) == Some(false));
            found.extend(
                steps.map(|step| {
                    format!("container {container:.12} undid, and has it again when it is replaced: {step}")
                }),
            );
        }
        found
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
        let mut plan = NetworkPlan::default();
        // First, since IPv6 leaves a link that takes too little. The kernel bounds that of an encrypted network by itself.
        if let Some(name) = network.tunnel.clone().filter(|_| has_tunnel && !network.wish.encrypted) {
            plan.steps.push((Place::Host, Step::Mtu { name, mtu: network.mtu }));
        }
        plan.steps.extend(network_plan(network, &underlay, present).steps);
        plan.steps.push((Place::Host, Step::LinkUp { name: network.bridge.clone() }));
        if let Some(peers) = self.peers.get(&network.wish.id) {
            let all = peer_plan(network, &PeerTable::new(), peers).steps.into_iter();
            plan.steps.extend(all.filter(|(_, step)| !matches!(step, Step::Tunnel { .. })));
        }
        Ok(plan)
    }
}
