//! Keeps the rule that answers liveness probes on the ingress bridge.
//!
//! If the kernel rejects the rule, probes reach the prober's socket and the daemon answers them. The host then counts as
//! unreachable while its daemon is away.

use nix::net::if_::if_nametoindex;

use super::Actor;
use super::start::kernel;
use crate::firewall::{PROBE_CHAIN, probe_reply_rules};
use crate::netlink::find_chain;
use crate::{MacAddress, NetworkError, NetworkKind, NetworkScope};

impl Actor {
    /// Installs the rule if it is missing or its bridge was recreated, and removes it once there is no ingress network.
    pub(super) fn update_probe_replies(&mut self) -> Result<(), NetworkError> {
        let Some(swarm) = self.scopes.get_mut(&NetworkScope::Swarm) else {
            return Ok(());
        };
        let mut ingress = self
            .networks
            .values()
            .filter(|network| network.spec.kind == NetworkKind::Ingress);
        let bridge = ingress.find_map(|network| {
            let (name, mac) = (network.bridge.as_str(), MacAddress::from_ip(network.spec.node_address?));
            Some((if_nametoindex(name).ok()?, (name, mac)))
        });
        let (index, bridge) = bridge.unzip();
        let rules = probe_reply_rules(&self.tag.table(), bridge);
        let is_new = std::mem::replace(&mut swarm.rules.probed_bridge, index) != index;
        if !is_new {
            let found = find_chain(self.executor.firewall(), rules.family, &rules.table, PROBE_CHAIN);
            let found = found.map_err(kernel("read the rule that answers probes"))?;
            if found.is_some_and(|chain| chain.uses == 1) == bridge.is_some() {
                return Ok(());
            }
        }
        if let Err(failure) = self.executor.commit(&rules)
            && is_new
        {
            tracing::warn!(error = %failure.error, "the kernel cannot answer probes, so tasks on this host get no grace period while the daemon is away; it needs NFT_FWD_NETDEV");
        }
        Ok(())
    }
}
