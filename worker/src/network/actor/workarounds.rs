//! What is done about faults of the ways between hosts: the spare port, and checksums by the kernel.
//!
//! Leaves to the prober when. Invariant: probes and containers' packets take the same way. So programs wrap nothing that needs
//! a workaround, which is the tunnel's device's and the rules' to apply, and a run that begins undoes those of the former.

use std::net::IpAddr;

use super::Actor;
use super::start::{kernel, link_names};
use crate::network::firewall::detour_rules;
use crate::network::netlink::offload_checksums;
use crate::network::{NetworkError, Workarounds};

impl Actor {
    pub(super) fn work_around(&mut self, wished: Workarounds) -> Result<(), NetworkError> {
        self.workarounds = wished;
        self.update_hosts()?;
        self.tell_workarounds()
    }

    /// Whether packets to this host need none.
    pub(super) fn is_plain_way(&self, host: IpAddr) -> bool {
        !self.workarounds.sums_itself && !self.workarounds.detours_to.contains(&host)
    }

    /// Tells them anew, if there are any: devices may have been made since, or tables flushed.
    pub(super) fn renew_workarounds(&mut self) -> Result<(), NetworkError> {
        if self.workarounds == Workarounds::default() { Ok(()) } else { self.tell_workarounds() }
    }

    pub(super) fn tell_workarounds(&mut self) -> Result<(), NetworkError> {
        let present = link_names(&mut self.executor)?;
        let mut clear = self.networks.values().filter(|network| !network.wish.encrypted).peekable();
        let port = clear.peek().map(|network| network.wish.data_path_port);
        for link in clear.filter_map(|network| network.tunnel.as_ref()).filter(|link| present.contains(*link)) {
            offload_checksums(link, !self.workarounds.sums_itself).map_err(kernel("say who writes checksums"))?;
        }
        let rules = detour_rules(&self.tag.table(), port, &self.workarounds);
        self.executor.commit(&rules).map_err(|refusal| kernel("lead packets by the spare port")(refusal.error))
    }
}
