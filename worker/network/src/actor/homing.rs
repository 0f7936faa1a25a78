//! Answers for ::1 on hosts that have bridged packets pass the filters of routed ones.
//!
//! Without this table such a client of a published port waits in vain; nobody else needs it. Invariant: the table names no bridge
//! that is gone, because the kernel takes a chain away with its link.

use std::collections::BTreeSet;

use super::DataPath;
use super::start::link_names;
use crate::NetworkError;
use crate::firewall::{homing_rules, homing_table};
use crate::netlink::FoundChain;

/// The bridges that the kernel was told; `None`: not known.
#[derive(Debug, Default)]
pub(super) struct Homing(Option<BTreeSet<String>>);

impl DataPath<'_> {
    /// Brings the table up to date with the bridges that there are.
    pub(super) fn update_homing(&mut self) -> Result<(), NetworkError> {
        let mut wished = self.bridges_of_ipv6();
        if !bridged_packets_are_filtered() {
            wished.clear();
        }
        if self.homing.0.as_ref() == Some(&wished) {
            return Ok(());
        }
        // One that is about to be made comes with the next change.
        let present = link_names(self.executor)?;
        wished.retain(|bridge| present.contains(bridge));
        self.lead_home(wished)
    }

    /// Tables have changed: whether this one is as it was told. If not it is told anew with the next change.
    pub(super) fn check_homing(&mut self, found: &[FoundChain]) {
        let table = homing_table(&self.tag.table());
        let own = found.iter().filter(|chain| chain.table == table && chain.uses == 1);
        let shown: BTreeSet<String> = own.map(|chain| chain.name.clone()).collect();
        if self.homing.0.as_ref() != Some(&shown) {
            self.homing.0 = None;
        }
    }

    pub(super) fn remove_homing(&mut self) -> Result<(), NetworkError> {
        self.lead_home(BTreeSet::new())
    }

    fn lead_home(&mut self, bridges: BTreeSet<String>) -> Result<(), NetworkError> {
        if self.homing.0.as_ref() == Some(&bridges) {
            return Ok(());
        }
        self.homing.0 = None;
        self.executor.commit(&homing_rules(&self.tag.table(), &bridges)).map_err(|refusal| NetworkError::Kernel {
            step: "lead answers for ::1 home".to_owned(),
            source: refusal.error,
        })?;
        self.homing.0 = Some(bridges);
        Ok(())
    }
}

fn bridged_packets_are_filtered() -> bool {
    std::fs::read_to_string("/proc/sys/net/bridge/bridge-nf-call-ip6tables").is_ok_and(|value| value.trim() == "1")
}
