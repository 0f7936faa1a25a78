//! Maintains the nftables table that returns replies to ::1 on hosts where bridged packets pass through ip6tables
//! (`bridge-nf-call-ip6tables`).
//!
//! Without this table, a client that connects to a published port on ::1 gets no reply. No other client needs it.
//! Invariant: the table never names a deleted bridge, because the kernel removes a chain together with its interface.

use std::collections::BTreeSet;

use super::DataPath;
use crate::NetworkError;
use crate::actor::host_links::link_names;
use crate::firewall::{loopback_reply_rules, loopback_reply_table};
use crate::netlink::FoundChain;

/// The known contents of the table.
#[derive(Debug, Default)]
pub(super) struct Ipv6LoopbackNat {
    /// The bridges in the kernel's table, or `None` if that is unknown.
    bridges: Option<BTreeSet<String>>,
}

impl DataPath<'_> {
    /// Updates the table to match the existing bridges.
    pub(super) fn update_loopback_nat(&mut self) -> Result<(), NetworkError> {
        let mut desired = self.ipv6_bridges();
        if !bridged_packets_are_filtered() {
            desired.clear();
        }
        if self.loopback_nat.bridges.as_ref() == Some(&desired) {
            return Ok(());
        }
        // A bridge that does not exist yet is added by the next update.
        let present = link_names(self.executor)?;
        desired.retain(|bridge| present.contains(bridge));
        self.apply_loopback_nat(desired)
    }

    /// Checks the table after a ruleset change. If it was modified, the next update rewrites it.
    pub(super) fn check_loopback_nat(&mut self, found: &[FoundChain]) {
        let table = loopback_reply_table(&self.tag.table());
        // The table has one chain for each bridge, with the name of the bridge and one rule.
        let intact_chains = found.iter().filter(|chain| chain.table == table && chain.uses == 1);
        let actual: BTreeSet<String> = intact_chains.map(|chain| chain.name.clone()).collect();
        if self.loopback_nat.bridges.as_ref() != Some(&actual) {
            self.loopback_nat.bridges = None;
        }
    }

    pub(super) fn remove_loopback_nat(&mut self) -> Result<(), NetworkError> {
        self.apply_loopback_nat(BTreeSet::new())
    }

    fn apply_loopback_nat(&mut self, bridges: BTreeSet<String>) -> Result<(), NetworkError> {
        if self.loopback_nat.bridges.as_ref() == Some(&bridges) {
            return Ok(());
        }
        self.loopback_nat.bridges = None;
        self.executor
            .commit(&loopback_reply_rules(&self.tag.table(), &bridges))
            .map_err(|failure| NetworkError::Kernel {
                step: "install the rules for replies to ::1".to_owned(),
                source: failure.error,
            })?;
        self.loopback_nat.bridges = Some(bridges);
        Ok(())
    }
}

fn bridged_packets_are_filtered() -> bool {
    std::fs::read_to_string("/proc/sys/net/bridge/bridge-nf-call-ip6tables").is_ok_and(|value| value.trim() == "1")
}
