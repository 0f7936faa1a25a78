//! Applies one of the two workarounds for faulty paths between hosts: sending VXLAN packets to a fallback port.
//! `Overlays` applies the second, which is computing checksums in software.
//!
//! The prober decides when a workaround is needed. Invariant: probes and container traffic take the same path. Only the
//! VXLAN interface and nftables apply the workarounds, so eBPF never encapsulates traffic that needs one. The previous
//! run's workarounds are cleared at startup.

use std::net::IpAddr;

use super::DataPath;
use crate::error::kernel;
use crate::firewall::fallback_port_rules;
use crate::netlink::FoundChain;
use crate::{NetworkError, NetworkScope};

impl DataPath<'_> {
    /// Returns whether packets to this host need no workaround.
    pub(super) fn needs_no_fallback(&self, host: IpAddr) -> bool {
        let fallbacks = self.overlays.fallbacks();
        !fallbacks.software_checksums && !fallbacks.fallback_port_to.contains(&host)
    }

    /// Checks the fallback-port table after a ruleset change, and reapplies it if it is wrong.
    pub(super) fn check_fallback_rules(&mut self, found: &[FoundChain]) -> Result<(), NetworkError> {
        if self.scope == NetworkScope::Local {
            return Ok(());
        }
        // Only the table's name is needed here, which does not depend on the port.
        let table = fallback_port_rules(&self.tag.table(), None, self.overlays.fallbacks()).table;
        // A complete table has two chains with one rule each.
        let intact_chains = found.iter().filter(|chain| chain.table == table && chain.uses == 1);
        let is_installed = intact_chains.count() == 2;
        let is_wanted = !self.overlays.fallbacks().fallback_port_from.is_empty();
        if is_installed == is_wanted {
            Ok(())
        } else {
            self.apply_fallback_rules()
        }
    }

    pub(in crate::actor) fn apply_fallback_rules(&mut self) -> Result<(), NetworkError> {
        let rules = fallback_port_rules(&self.tag.table(), self.overlays.vxlan_port(), self.overlays.fallbacks());
        self.executor
            .commit(&rules)
            .map_err(|failure| kernel("install the fallback VXLAN port rules")(failure.error))
    }
}
