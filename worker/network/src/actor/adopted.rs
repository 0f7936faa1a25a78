//! Applies this run's options to the links that an earlier run created, possibly with other settings or an older version.
//!
//! Setting a link option again does not interrupt traffic.

use std::collections::BTreeSet;

use super::Actor;
use crate::plan::{NetworkPlan, OverlayRecord, Step};
use crate::{AttachmentNetwork, LocalMedium, NetworkError, NetworkScope};

impl Actor {
    /// `present` names the links that exist. Missing links get their options when they are created.
    pub(super) fn update_adopted_links(
        &mut self,
        scope: NetworkScope,
        present: &BTreeSet<String>,
    ) -> Result<(), NetworkError> {
        let mut steps: Vec<Step> = self.networks.values().filter_map(OverlayRecord::tunnel_port).collect();
        for endpoint in self.endpoints.values_mut().filter(|endpoint| endpoint.scope == scope) {
            let isolated = !self.config.bridges.inter_container || endpoint.request.uses_bridge_as_gateway();
            for interface in endpoint
                .layout
                .interfaces
                .iter_mut()
                .filter(|candidate| candidate.network == AttachmentNetwork::Bridge)
            {
                interface.options.isolated = isolated;
                steps.push(interface.bridge_port());
            }
        }
        let locals = self
            .locals
            .in_scope(scope)
            .filter(|local| !matches!(local.spec.medium, LocalMedium::Shared(_)));
        let overlays = self.networks.values().map(|network| &network.bridge);
        let bridges = locals
            .map(|local| &local.bridge)
            .chain(overlays)
            .chain([&self.scope(scope)?.bridge.name]);
        steps.extend(bridges.map(|name| Step::BridgeGroup { name: name.clone() }));
        steps.retain(
            |step| matches!(step, Step::Join { name, .. } | Step::BridgeGroup { name } if present.contains(name)),
        );
        self.executor.perform(&NetworkPlan::on_host(steps))
    }
}
