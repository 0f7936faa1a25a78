//! Applies workarounds for faulty paths between hosts: the fallback VXLAN port and software checksums.
//!
//! The prober decides when they are needed. Invariant: probes and container traffic take the same path. eBPF therefore
//! never encapsulates traffic that needs a workaround, because only the VXLAN interface and nftables apply them. The
//! previous run's workarounds are cleared at startup.

use std::net::IpAddr;

use super::start::kernel;
use super::{Actor, DataPath};
use crate::firewall::fallback_port_rules;
use crate::netlink::{FoundChain, offload_checksums};
use crate::{Fallbacks, NetworkError, NetworkScope};

impl Actor {
    pub(super) fn set_fallbacks(&mut self, desired: Fallbacks) -> Result<(), NetworkError> {
        self.fallbacks = desired;
        self.swarm_path()?.update_hosts()?;
        self.apply_offloads();
        self.swarm_path()?.apply_fallback_rules()
    }

    /// Disables TX offload on newly created interfaces if necessary; they have it enabled by default.
    pub(super) fn reapply_offloads(&self) {
        if !self.can_offload() {
            self.apply_offloads();
        }
    }

    pub(super) fn apply_offloads(&self) {
        let unencrypted = self.networks.values().filter(|network| !network.spec.encrypted);
        for link in unencrypted.filter_map(|network| network.tunnel.as_ref()) {
            // The probes detect any resulting fault.
            if let Err(error) = offload_checksums(link, self.can_offload()) {
                tracing::warn!(link, %error, "failed to set checksum offload on a VXLAN interface");
            }
        }
    }

    /// Returns whether TX checksum offload can stay enabled. A rule that rewrites the port does not fix the outer
    /// checksum of a packet whose inner checksum is offloaded.
    fn can_offload(&self) -> bool {
        !self.fallbacks.software_checksums && self.fallbacks.fallback_port_to.is_empty()
    }
}

impl DataPath<'_> {
    /// Returns whether packets to this host need no workaround.
    pub(super) fn needs_no_fallback(&self, host: IpAddr) -> bool {
        !self.fallbacks.software_checksums && !self.fallbacks.fallback_port_to.contains(&host)
    }

    /// Checks the fallback-port table after a ruleset change, and reapplies it if it is wrong.
    pub(super) fn check_fallback_rules(&mut self, found: &[FoundChain]) -> Result<(), NetworkError> {
        if self.scope == NetworkScope::Local {
            return Ok(());
        }
        let table = fallback_port_rules(&self.tag.table(), None, self.fallbacks).table;
        // A complete table has two chains with one rule each.
        let installed = found
            .iter()
            .filter(|chain| chain.table == table && chain.uses == 1)
            .count()
            == 2;
        let wanted = !self.fallbacks.fallback_port_from.is_empty();
        if installed == wanted {
            Ok(())
        } else {
            self.apply_fallback_rules()
        }
    }

    pub(super) fn apply_fallback_rules(&mut self) -> Result<(), NetworkError> {
        let rules = fallback_port_rules(&self.tag.table(), self.overlay_port, self.fallbacks);
        self.executor
            .commit(&rules)
            .map_err(|failure| kernel("install the fallback VXLAN port rules")(failure.error))
    }
}
