//! Maintains the nftables rule with which the kernel answers other hosts' liveness probes on the ingress bridge.
//!
//! If the kernel rejects the rule, probes reach the prober's socket and the daemon answers them. The host then counts
//! as unreachable whenever its daemon is not running.

use nix::net::if_::if_nametoindex;

use super::DataPath;
use crate::error::kernel;
use crate::firewall::{PROBE_CHAIN, probe_reply_rules};
use crate::netlink::find_chain;
use crate::plan::OverlayRecord;
use crate::{MacAddress, NetworkError};

impl DataPath<'_> {
    /// Installs the rule if it is missing or its bridge was recreated, and removes it once there is no ingress network.
    pub(in crate::actor) fn update_probe_replies(&mut self) -> Result<(), NetworkError> {
        let bridge = self.ingress_networks().find_map(IngressBridge::find);
        let rules = probe_reply_rules(&self.tag.table(), bridge.map(|bridge| (bridge.name, bridge.mac)));
        let index = bridge.map(|bridge| bridge.index);
        let bridge_changed = self.rules.probed_bridge != index;
        self.rules.probed_bridge = index;
        if !bridge_changed {
            let found = find_chain(self.executor.firewall(), rules.family, &rules.table, PROBE_CHAIN)
                .map_err(kernel("read the rule that answers probes"))?;
            let is_installed = found.is_some_and(|chain| chain.uses == 1);
            if is_installed == bridge.is_some() {
                return Ok(());
            }
        }
        let committed = self.executor.commit(&rules);
        // Every verification tries again, so the warning is logged only once for each bridge.
        if bridge_changed && let Err(failure) = committed {
            tracing::warn!(error = %failure.error, "the kernel cannot answer probes, so tasks on this host get no grace period while the daemon is away; it needs NFT_FWD_NETDEV");
        }
        Ok(())
    }
}

/// The ingress network's bridge, as it exists in the kernel now.
#[derive(Clone, Copy)]
struct IngressBridge<'a> {
    name: &'a str,
    index: u32,
    mac: MacAddress,
}

impl<'a> IngressBridge<'a> {
    /// Returns `None` if the bridge does not exist, or the host has no address on it.
    fn find(network: &'a OverlayRecord) -> Option<Self> {
        let name = network.bridge.as_str();
        let mac = MacAddress::from_ip(network.spec.node_address?);
        let index = if_nametoindex(name).ok()?;
        Some(Self { name, index, mac })
    }
}
