//! Enables IP forwarding, and filters it where this daemon was the one that enabled it.
//!
//! A marker file records that fact for each IP version. The marker is written first, then the filter is installed, and only
//! then is forwarding enabled, so a crash at any point leaves nothing open. Forwarding, marker and filter all outlast the
//! daemon and its swarm, and end with a reboot: the marker's name contains the boot ID, in case the exec root persists.

use std::collections::BTreeSet;
use std::fs::File;

use super::Actor;
use super::start::{kernel, link_names};
use crate::NetworkError;
use crate::executor::{has_setting, ipv6_forwarding_enabled};
use crate::firewall::{Change, FORWARD_CHAIN, IpFamily, forwarding_rules, forwarding_table_removal};
use crate::netlink::find_chain;
use crate::plan::{NetworkPlan, Step};
use crate::state::forwarding_marker;

const IPV4_FORWARDING: &str = "ipv4/ip_forward";

impl Actor {
    /// Applies the forwarding settings when a scope is opened.
    pub(super) fn start_forwarding(&mut self) -> Result<(), NetworkError> {
        if !self.config.bridges.enable_forwarding && !is_forwarding(IpFamily::V4) {
            tracing::warn!(
                "IPv4 forwarding is disabled and --ip-forward is false: containers cannot reach other hosts"
            );
        }
        self.ensure_forwarding().map(drop)
    }

    /// Brings forwarding and its filter to the configured state. Returns one line for each thing that was missing.
    pub(super) fn ensure_forwarding(&mut self) -> Result<Vec<String>, NetworkError> {
        let mut missing = Vec::new();
        for (family, version) in IpFamily::BOTH.into_iter().zip(["IPv4", "IPv6"]) {
            let marker = forwarding_marker(&self.config.exec_root, family)?;
            let file_error = |source| NetworkError::File {
                path: marker.clone(),
                source,
            };
            let must_enable = self.config.bridges.enable_forwarding && !is_forwarding(family);
            if must_enable {
                File::create(&marker).map_err(file_error)?;
            }
            if marker.try_exists().map_err(file_error)? && self.ensure_forwarding_filter(family)? {
                missing.push(format!("the {version} forwarding filter was missing or modified"));
            }
            if must_enable {
                self.executor.perform(&NetworkPlan::on_host([match family {
                    IpFamily::V4 => Step::Setting {
                        path: IPV4_FORWARDING.to_owned(),
                        value: "1",
                    },
                    IpFamily::V6 => Step::EnableIpv6Forwarding,
                }]))?;
                missing.push(format!("{version} forwarding was disabled"));
            }
        }
        Ok(missing)
    }

    /// Installs the filter, or removes it for `--ip-forward-no-drop`. Returns whether it had to be installed.
    fn ensure_forwarding_filter(&mut self, family: IpFamily) -> Result<bool, NetworkError> {
        let removal = forwarding_table_removal(family);
        let found = find_chain(self.executor.firewall(), removal.family, &removal.table, FORWARD_CHAIN);
        let found = found.map_err(kernel("read the forwarding filter"))?;
        if !self.config.bridges.drop_foreign_forwarding {
            if found.is_some() {
                self.executor
                    .commit(&removal)
                    .map_err(|failure| kernel("remove the forwarding filter")(failure.error))?;
            }
            return Ok(false);
        }
        // The number of rules does not depend on the host's links, which are slow to list.
        let changes = forwarding_rules(family, &BTreeSet::new()).changes;
        let rules = changes
            .iter()
            .filter(|change| matches!(change, Change::Rule(_)))
            .count();
        if found.is_some_and(|chain| chain.uses as usize == rules) {
            return Ok(false);
        }
        let filter = forwarding_rules(family, &link_names(&mut self.executor)?);
        self.executor
            .commit(&filter)
            .map_err(|failure| kernel("install the forwarding filter")(failure.error))?;
        Ok(true)
    }
}

fn is_forwarding(family: IpFamily) -> bool {
    match family {
        IpFamily::V4 => !has_setting(IPV4_FORWARDING, "0"),
        IpFamily::V6 => ipv6_forwarding_enabled(),
    }
}
