//! Detects and repairs drift in the host's network configuration: interface state, addresses, neighbour entries,
//! routes, sysctls, and the bridge membership of container interfaces. Other modules verify FDB entries and firewall
//! rules.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Actor;
use super::start::kernel;
use crate::executor::has_setting;
use crate::netlink::Namespace;
use crate::plan::{
    Interface, NetworkPlan, OverlayRecord, PeerTable, Step, StepScope, Underlay, bridge_plan, network_plan, peer_plan,
};
use crate::{AttachmentNetwork, LocalMedium, MacAddress, NetworkError};

impl Actor {
    /// Restores any missing configuration. Returns a message for each item restored.
    pub(super) fn repair_drift(&mut self) -> Result<Vec<String>, NetworkError> {
        let actual = self
            .executor
            .routes
            .snapshot()
            .map_err(kernel("read the host's network configuration"))?;
        let present = &actual.links;
        let mut plan = self.bridge_mac_plan(present);
        for bridge in self.scopes.values().map(|scope| &scope.bridge) {
            plan.steps
                .extend(bridge_plan(&bridge.name, (bridge.gateway, bridge.gateway_ipv6), bridge.mtu, present).steps);
        }
        plan.steps.extend(self.desired_tunnel_plan(present)?.steps);
        for network in self.networks.values().cloned().collect::<Vec<_>>() {
            plan.steps.extend(self.desired_network_plan(&network, present)?.steps);
        }
        let interfaces = self.endpoints.values().flat_map(|endpoint| &endpoint.layout.interfaces);
        // An interface that was still connected when the node left the swarm has lost its bridge.
        let interfaces = interfaces
            .filter(|interface| !interface.detached)
            .filter(|interface| !matches!(interface.network, AttachmentNetwork::Overlay(id) if !self.networks.contains_key(&id)));
        // A container may have deleted its interfaces.
        let joined = interfaces
            .filter(|interface| present.contains(&interface.link))
            .flat_map(|interface| interface.host_state_plan().steps);
        plan.steps.extend(joined);
        let mut missing = NetworkPlan::default();
        for (step_scope, step) in plan.steps {
            let is_present = match &step {
                Step::Setting { path, value } => has_setting(path, value),
                Step::Route(route) => self
                    .executor
                    .routes
                    .has_route(route)
                    .map_err(kernel("look for a route"))?,
                Step::Bridge { .. } | Step::Vxlan { .. } => false,
                step => actual.is_applied(step).unwrap_or(true),
            };
            if !is_present {
                missing.steps.push((step_scope, step));
            }
        }
        if missing.steps.is_empty() {
            return Ok(Vec::new());
        }
        let mut differences: Vec<String> = missing
            .steps
            .iter()
            .map(|(_, step)| format!("reverted by another process: {step}"))
            .collect();
        self.executor.perform(&missing)?;
        if missing.steps.iter().any(|(_, step)| {
            matches!(
                step,
                Step::Bridge { .. } | Step::Vxlan { .. } | Step::Mtu { .. } | Step::Mac { .. }
            )
        }) {
            self.reapply_offloads();
            // An interface's sysctls can only be checked once it exists, and a new MAC address flushes its neighbours.
            differences.extend(self.repair_drift()?);
        }
        Ok(differences)
    }

    /// Returns the MAC addresses of the existing bridges. Peers and eBPF programs derive them from the host's addresses.
    fn bridge_mac_plan(&self, present: &BTreeSet<String>) -> NetworkPlan {
        let own = self
            .scopes
            .values()
            .map(|scope| (&scope.bridge.name, scope.bridge.gateway.address));
        let overlays = self
            .networks
            .values()
            .filter_map(|network| Some((&network.bridge, network.spec.node_address?)));
        let locals = self
            .locals
            .networks
            .values()
            .filter(|local| local.spec.medium == LocalMedium::Bridge);
        let bridges = own
            .chain(overlays)
            .chain(locals.map(|local| (&local.bridge, local.spec.gateway)));
        let step = |(name, address): (&String, IpAddr)| Step::Mac {
            name: name.clone(),
            mac: MacAddress::from_ip(address),
        };
        NetworkPlan::on_host(bridges.filter(|(name, _)| present.contains(*name)).map(step))
    }

    /// Reports interface settings and addresses that are missing inside containers. They are not restored, because the
    /// container may have changed them on purpose.
    pub(super) fn check_container_interfaces(&self) -> Vec<String> {
        let mut found = Vec::new();
        for (container, endpoint) in self.endpoints.iter().filter(|(_, endpoint)| endpoint.complete) {
            // A namespace that cannot be entered is about to be removed.
            let inside = Namespace::open(&endpoint.layout.namespace).and_then(|mut inside| inside.routes.snapshot());
            let Ok(actual) = inside else { continue };
            // The container may have renamed its interfaces or moved them to another namespace.
            let interfaces = endpoint
                .layout
                .interfaces
                .iter()
                .filter(|interface| actual.links.contains(&interface.name()));
            let steps = interfaces
                .flat_map(Interface::container_state_steps)
                .filter(|step| actual.is_applied(step) == Some(false));
            found.extend(steps.map(|step| {
                format!("reverted by container {container:.12} (restored when the container is replaced): {step}")
            }));
        }
        found
    }

    /// Returns the complete desired configuration of a network.
    fn desired_network_plan(
        &mut self,
        network: &OverlayRecord,
        present: &BTreeSet<String>,
    ) -> Result<NetworkPlan, NetworkError> {
        let has_tunnel = network.tunnel.as_ref().is_none_or(|tunnel| present.contains(tunnel));
        let underlay = if has_tunnel {
            // The underlay matters only when the VXLAN interface is created.
            Underlay {
                local: None,
                port: network.spec.data_path_port,
                device: None,
            }
        } else {
            self.underlay_of(network)?
        };
        let mut plan = NetworkPlan::default();
        // Set the MTU first, because the kernel disables IPv6 on an interface whose MTU is too low. The kernel limits
        // the MTU of an encrypted network itself.
        if let Some(name) = network.tunnel.clone().filter(|_| has_tunnel && !network.spec.encrypted) {
            plan.steps.push((StepScope::Host, Step::Mtu { name, mtu: network.mtu }));
        }
        plan.steps.extend(network_plan(network, &underlay, present).steps);
        plan.steps.push((
            StepScope::Host,
            Step::LinkUp {
                name: network.bridge.clone(),
            },
        ));
        if let Some(peers) = self.peers.get(&network.spec.id) {
            let all = peer_plan(network, &PeerTable::new(), peers).steps.into_iter();
            plan.steps
                .extend(all.filter(|(_, step)| !matches!(step, Step::Tunnel { .. })));
        }
        Ok(plan)
    }
}
