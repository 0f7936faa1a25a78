//! Detects and repairs drift in the host's network configuration: interface state, addresses, neighbour entries,
//! routes, sysctls, and the bridge membership of container interfaces. Other modules verify FDB entries and firewall
//! rules.
//!
//! The actor collects the plans that would create everything, and performs the steps whose effect is missing.

use std::collections::BTreeSet;
use std::net::IpAddr;

use super::Actor;
use crate::error::kernel;
use crate::executor::setting_is_absent_or_equals;
use crate::plan::{NetworkPlan, OverlayRecord, PeerTable, Step, Underlay, network_plan, peer_plan};
use crate::{AttachmentNetwork, LocalMedium, MacAddress, NetworkError};

impl Actor {
    /// Restores any missing configuration. Returns a message for each item restored.
    pub(super) fn repair_drift(&mut self) -> Result<Vec<String>, NetworkError> {
        let actual = self
            .executor
            .routes
            .snapshot()
            .map_err(kernel("read the host's network configuration"))?;
        let mut missing = NetworkPlan::default();
        for (step_scope, step) in self.desired_plan(&actual.links)?.steps {
            let is_present = match &step {
                Step::Setting { path, value } => setting_is_absent_or_equals(path, value),
                Step::Route(route) => self
                    .executor
                    .routes
                    .has_route(route)
                    .map_err(kernel("look for a route"))?,
                // A plan has these steps only for interfaces that are missing.
                Step::Bridge { .. } | Step::Vxlan { .. } => false,
                // A step that the snapshot does not cover is assumed to be in effect.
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
        if missing.steps.iter().any(|(_, step)| needs_another_pass(step)) {
            self.overlays.reapply_offloads();
            differences.extend(self.repair_drift()?);
        }
        Ok(differences)
    }

    /// Returns the complete desired configuration of the host. `present` names the links that exist.
    fn desired_plan(&mut self, present: &BTreeSet<String>) -> Result<NetworkPlan, NetworkError> {
        let mut plan = self.bridge_mac_plan(present);
        for bridge in self.scopes.bridges() {
            plan.steps.extend(bridge.plan(present).steps);
        }
        match self.tunnel.device_plan(present) {
            Some(device_plan) => plan.steps.extend(device_plan.steps),
            // The WireGuard tunnel is down, or its device was deleted together with the VXLAN interfaces on it. Record
            // it as stopped, so that recreating those interfaces below starts it again.
            None => self.tunnel.stop(&self.overlays, &mut self.executor)?,
        }
        let networks: Vec<OverlayRecord> = self.overlays.all().cloned().collect();
        for network in &networks {
            plan.steps.extend(self.desired_network_plan(network, present)?.steps);
        }
        for interface in self.endpoints.interfaces() {
            // An interface that was still connected when the node left the swarm has lost its bridge.
            let has_lost_network =
                matches!(interface.network, AttachmentNetwork::Overlay(id) if self.overlays.get(id).is_none());
            let was_deleted_by_container = !present.contains(&interface.link);
            if !interface.detached && !has_lost_network && !was_deleted_by_container {
                plan.steps.extend(interface.host_state_plan().steps);
            }
        }
        Ok(plan)
    }

    /// Returns the steps that set the MAC addresses of the existing bridges. These must not drift, because peers and
    /// eBPF programs derive them from the host's IP addresses.
    fn bridge_mac_plan(&self, present: &BTreeSet<String>) -> NetworkPlan {
        let mut plan = NetworkPlan::default();
        let mut set_mac = |name: &str, address: IpAddr| {
            if present.contains(name) {
                plan.host(Step::Mac {
                    name: name.to_owned(),
                    mac: MacAddress::from_ip(address),
                });
            }
        };
        for bridge in self.scopes.bridges() {
            set_mac(&bridge.name, bridge.gateway.address);
        }
        for network in self.overlays.all() {
            if let Some(address) = network.spec.node_address {
                set_mac(&network.bridge, address);
            }
        }
        for local in self.locals.all() {
            if local.spec.medium == LocalMedium::Bridge {
                set_mac(&local.bridge, local.spec.gateway);
            }
        }
        plan
    }

    /// Returns the complete desired configuration of an overlay network.
    fn desired_network_plan(
        &mut self,
        network: &OverlayRecord,
        present: &BTreeSet<String>,
    ) -> Result<NetworkPlan, NetworkError> {
        let lacks_vxlan_link = network.tunnel.as_ref().is_some_and(|name| !present.contains(name));
        let underlay = if lacks_vxlan_link {
            self.prepare_underlay(network)?
        } else {
            // The underlay matters only when the VXLAN interface is created.
            Underlay {
                local: None,
                port: network.spec.data_path_port,
                device: None,
            }
        };
        let mut plan = NetworkPlan::default();
        // Set the MTU first, because the kernel disables IPv6 on an interface whose MTU is too low. The kernel limits
        // the MTU of an encrypted network itself.
        let needs_mtu_step = !lacks_vxlan_link && !network.spec.encrypted;
        if needs_mtu_step && let Some(name) = &network.tunnel {
            plan.host(Step::Mtu {
                name: name.clone(),
                mtu: network.mtu,
            });
        }
        plan.steps.extend(network_plan(network, &underlay, present).steps);
        plan.host(Step::LinkUp {
            name: network.bridge.clone(),
        });
        if let Some(peers) = self.overlays.peers_of(network.spec.id) {
            let mut peer_steps = peer_plan(network, &PeerTable::new(), peers).steps;
            // FDB entries have their own check.
            peer_steps.retain(|(_, step)| !matches!(step, Step::Tunnel { .. }));
            plan.steps.extend(peer_steps);
        }
        Ok(plan)
    }
}

/// Returns whether more may be missing after this repair. An interface's sysctls can only be checked once it exists,
/// and a new MAC address flushes its neighbours.
fn needs_another_pass(step: &Step) -> bool {
    matches!(
        step,
        Step::Bridge { .. } | Step::Vxlan { .. } | Step::Mtu { .. } | Step::Mac { .. }
    )
}
