//! Enables IP forwarding. If this daemon is the one that enabled it, also installs a filter that forwards only
//! containers' traffic, so that the host does not become a router between its other networks.
//!
//! For each IP version, a marker file records that this daemon enabled forwarding. The marker is written first, then
//! the filter is installed, and only then is forwarding enabled, so a crash at any point leaves no unfiltered
//! forwarding. All three outlast the daemon and its swarm, and end with a reboot. The marker's name contains the boot
//! ID, so it expires even if the exec root survives the reboot.

use std::collections::BTreeSet;
use std::fs::File;

use super::host_links::link_names;
use crate::error::kernel;
use crate::executor::{Executor, ipv6_forwarding_enabled, setting_is_absent_or_equals};
use crate::firewall::{FORWARD_CHAIN, IpFamily, forwarding_rules, forwarding_table_removal};
use crate::netlink::find_chain;
use crate::plan::{NetworkPlan, Step};
use crate::state::forwarding_marker;
use crate::{NetworkConfig, NetworkError};

const IPV4_FORWARDING: &str = "ipv4/ip_forward";

/// Applies the forwarding settings when a scope is opened.
pub(super) fn start_forwarding(config: &NetworkConfig, executor: &mut Executor) -> Result<(), NetworkError> {
    if !config.bridges.enable_forwarding && !is_forwarding(IpFamily::V4) {
        tracing::warn!("IPv4 forwarding is disabled and --ip-forward is false: containers cannot reach other hosts");
    }
    ensure_forwarding(config, executor).map(drop)
}

/// Brings forwarding and its filter to the configured state. Returns one line for each thing that was missing.
pub(super) fn ensure_forwarding(config: &NetworkConfig, executor: &mut Executor) -> Result<Vec<String>, NetworkError> {
    let mut missing = Vec::new();
    for (family, version) in [(IpFamily::V4, "IPv4"), (IpFamily::V6, "IPv6")] {
        let marker = forwarding_marker(&config.exec_root, family)?;
        let file_error = |source| NetworkError::File {
            path: marker.clone(),
            source,
        };
        let must_enable = config.bridges.enable_forwarding && !is_forwarding(family);
        if must_enable {
            File::create(&marker).map_err(file_error)?;
        }
        let is_enabled_by_daemon = marker.try_exists().map_err(file_error)?;
        if is_enabled_by_daemon {
            if !config.bridges.drop_foreign_forwarding {
                remove_filter(family, executor)?;
            } else if !has_intact_filter(family, executor)? {
                install_filter(family, executor)?;
                missing.push(format!("the {version} forwarding filter was missing or modified"));
            }
        }
        if must_enable {
            executor.perform(&NetworkPlan::on_host([enabling_step(family)]))?;
            missing.push(format!("{version} forwarding was disabled"));
        }
    }
    Ok(missing)
}

/// Returns the number of rules in the kernel's filter, or `None` if there is no filter.
fn installed_rules(family: IpFamily, executor: &mut Executor) -> Result<Option<usize>, NetworkError> {
    let filter = forwarding_table_removal(family);
    let chain = find_chain(executor.firewall(), filter.family, &filter.table, FORWARD_CHAIN)
        .map_err(kernel("read the forwarding filter"))?;
    Ok(chain.map(|chain| chain.uses as usize))
}

fn has_intact_filter(family: IpFamily, executor: &mut Executor) -> Result<bool, NetworkError> {
    // The number of rules does not depend on the host's links, which are slow to list.
    let expected = forwarding_rules(family, &BTreeSet::new()).rule_count();
    Ok(installed_rules(family, executor)? == Some(expected))
}

fn install_filter(family: IpFamily, executor: &mut Executor) -> Result<(), NetworkError> {
    let filter = forwarding_rules(family, &link_names(executor)?);
    executor
        .commit(&filter)
        .map_err(|failure| kernel("install the forwarding filter")(failure.error))
}

/// Removes the filter if there is one, for `--ip-forward-no-drop`.
fn remove_filter(family: IpFamily, executor: &mut Executor) -> Result<(), NetworkError> {
    if installed_rules(family, executor)?.is_none() {
        return Ok(());
    }
    executor
        .commit(&forwarding_table_removal(family))
        .map_err(|failure| kernel("remove the forwarding filter")(failure.error))
}

fn enabling_step(family: IpFamily) -> Step {
    match family {
        IpFamily::V4 => Step::Setting {
            path: IPV4_FORWARDING.to_owned(),
            value: "1",
        },
        IpFamily::V6 => Step::EnableIpv6Forwarding,
    }
}

/// Returns whether forwarding is on. A host without the sysctl counts as forwarding, because there is nothing to
/// enable.
fn is_forwarding(family: IpFamily) -> bool {
    match family {
        IpFamily::V4 => !setting_is_absent_or_equals(IPV4_FORWARDING, "0"),
        IpFamily::V6 => ipv6_forwarding_enabled(),
    }
}
