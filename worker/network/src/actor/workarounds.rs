//! What is done about faults of the ways between hosts: the spare port, and checksums by the kernel.
//!
//! Leaves to the prober when. Invariant: probes and containers' packets take the same way. So programs wrap nothing that needs
//! a workaround, which is the tunnel's device's and the rules' to apply, and a run that begins undoes those of the former.

use std::net::IpAddr;

use super::start::kernel;
use super::{Actor, DataPath};
use crate::firewall::detour_rules;
use crate::netlink::{FoundChain, offload_checksums};
use crate::{NetworkError, NetworkScope, Workarounds};

impl Actor {
    pub(super) fn work_around(&mut self, wished: Workarounds) -> Result<(), NetworkError> {
        self.workarounds = wished;
        self.swarm_path()?.update_hosts()?;
        self.tell_offloads();
        self.swarm_path()?.tell_detours()
    }

    /// Devices were made, which leave checksums to the card.
    pub(super) fn renew_offloads(&self) {
        if !self.offloads() {
            self.tell_offloads();
        }
    }

    pub(super) fn tell_offloads(&self) {
        let clear = self.networks.values().filter(|network| !network.wish.encrypted);
        for link in clear.filter_map(|network| network.tunnel.as_ref()) {
            // The probes find what comes of it.
            if let Err(error) = offload_checksums(link, self.offloads()) {
                tracing::warn!(link, %error, "a tunnel can't be told who writes its checksums");
            }
        }
    }

    /// A rule that writes a port does not mend the outer checksum of a packet whose inner one is left to the card.
    fn offloads(&self) -> bool {
        !self.workarounds.sums_itself && self.workarounds.detours_to.is_empty()
    }
}

impl DataPath<'_> {
    /// Whether packets to this host need none.
    pub(super) fn is_plain_way(&self, host: IpAddr) -> bool {
        !self.workarounds.sums_itself && !self.workarounds.detours_to.contains(&host)
    }

    /// Tables have changed: makes that of detours anew, if it is missed.
    pub(super) fn check_detours(&mut self, found: &[FoundChain]) -> Result<(), NetworkError> {
        if self.scope == NetworkScope::Local {
            return Ok(());
        }
        let table = detour_rules(&self.tag.table(), None, self.workarounds).table;
        let stands = found.iter().filter(|chain| chain.table == table && chain.uses == 1).count() == 2;
        if stands == self.workarounds.detours_from.is_empty() { self.tell_detours() } else { Ok(()) }
    }

    pub(super) fn tell_detours(&mut self) -> Result<(), NetworkError> {
        let rules = detour_rules(&self.tag.table(), self.overlay_port, self.workarounds);
        self.executor.commit(&rules).map_err(|refusal| kernel("lead packets by the spare port")(refusal.error))
    }
}
