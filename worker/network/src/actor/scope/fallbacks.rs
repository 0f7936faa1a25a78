//! Applies a workaround for faulty paths between hosts: the fallback VXLAN port. `Overlays` applies the other one,
//! software checksums.
//!
//! The prober decides when either is needed. Invariant: probes and container traffic take the same path. eBPF therefore
//! never encapsulates traffic that needs a workaround, because only the VXLAN interface and nftables apply them. The
//! previous run's workarounds are cleared at startup.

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
        let table = fallback_port_rules(&self.tag.table(), None, self.overlays.fallbacks()).table;
        // A complete table has two chains with one rule each.
        let intact_chains = found.iter().filter(|chain| chain.table == table && chain.uses == 1);
        let installed = intact_chains.count() == 2;
        let wanted = !self.overlays.fallbacks().fallback_port_from.is_empty();
        if installed == wanted {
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
