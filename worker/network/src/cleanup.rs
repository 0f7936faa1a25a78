//! Removes everything that a stopped daemon left in the calling thread's network namespace.
//!
//! Objects are found by the daemon's tag in their names. The state file is needed only for bridges with custom names
//! and for VLAN interfaces. Routes, addresses and neighbour entries are deleted along with their interfaces. Shoal adds
//! no rules to other programs' tables, and no policy routing rules on the host, so there are none to remove. Invariant:
//! a step that fails does not stop the others.

use std::collections::BTreeSet;
use std::error::Error;
use std::fs;
use std::path::Path;

use netlink_sys::protocols::NETLINK_NETFILTER;

use crate::ebpf::{detach_from_link, remove_programs};
use crate::firewall::{
    Change, FORWARD_CHAIN, Family, IpFamily, Transaction, forwarding_table_removal, is_docker_bridge,
};
use crate::netlink::{Channel, RouteChannel, commit, find_chain, tables, unmount_namespace};
use crate::plan::{Step, local_removal};
use crate::state::{StateFiles, forwarding_marker};
use crate::{NetworkConfig, NetworkScope, Tag, release_floating_addresses, tag_of_link};

/// The result of [`clean_up`].
#[derive(Debug, Default, PartialEq, Eq)]
pub struct CleanupReport {
    /// One line for each object that was removed.
    pub removed: Vec<String>,
    /// One line for each step that failed, with its cause.
    pub failed: Vec<String>,
}

impl CleanupReport {
    /// Returns the value of an attempt to do `what`. If the attempt failed, records the error and returns `None`.
    fn check<T>(&mut self, what: &str, result: Result<T, impl Error>) -> Option<T> {
        if let Err(error) = &result {
            self.failed
                .push(format!("failed to {what}: {}", shoal_fs::chain(error)));
        }
        result.ok()
    }

    /// Records `object` as removed, or records why removing it failed.
    fn record(&mut self, object: String, result: Result<(), impl Error>) {
        if self.check(&format!("remove {object}"), result).is_some() {
            self.removed.push(object);
        }
    }
}

/// Removes the interfaces, nftables tables, eBPF programs, namespace mounts and network state files of the daemon with
/// this exec root. The daemon and its containers must be stopped. This blocks, and is idempotent.
#[must_use]
pub fn clean_up(exec_root: &Path) -> CleanupReport {
    let config = NetworkConfig::new(exec_root.to_owned());
    let mut report = CleanupReport::default();
    let released = report.check("release the floating addresses", release_floating_addresses(exec_root));
    for address in released.unwrap_or_default() {
        report.removed.push(format!("floating address {address}"));
    }
    for scope in [NetworkScope::Swarm, NetworkScope::Local] {
        let tag = config.tag(scope);
        let directory = config.directory(scope);
        let files = StateFiles::new(directory.clone());
        let earlier_failures = report.failed.len();
        remove_links(tag, &files, &mut report);
        remove_tables(tag, &mut report);
        let pins = directory.join("bpf");
        if pins.exists() {
            report.record(
                format!("eBPF programs in {}", pins.display()),
                remove_programs(&directory),
            );
        }
        let namespaces = report.check("list network namespaces", files.namespace_files());
        for path in namespaces.unwrap_or_default() {
            report.record(
                format!("network namespace {}", path.display()),
                unmount_namespace(&path),
            );
        }
        // A later attempt needs the files to find what is left.
        if report.failed.len() == earlier_failures {
            report.check("remove the network state", files.remove_all());
        }
    }
    for family in IpFamily::BOTH {
        restore_forwarding(exec_root, family, &mut report);
    }
    report
}

fn remove_links(tag: Tag, files: &StateFiles, report: &mut CleanupReport) {
    let Some(mut routes) = report.check("open a netlink socket", RouteChannel::open(tag.retired_group())) else {
        return;
    };
    let links = report.check("list interfaces", routes.links()).unwrap_or_default();
    let state = report.check("read the network state", files.load()).unwrap_or_default();
    // A network whose removal has no steps uses an interface that Shoal did not create.
    let locals = state
        .locals
        .values()
        .filter(|local| !local_removal(local).steps.is_empty());
    let recorded_links: BTreeSet<&String> = locals.map(|local| &local.bridge).collect();
    let (own_links, other_links): (Vec<_>, Vec<_>) = links
        .into_iter()
        .map(|link| link.name)
        .partition(|name| tag.owns_link(name) || recorded_links.contains(name));
    for name in &other_links {
        detach_from_link(name, tag);
    }
    // Deleting takes tens of milliseconds, whether for one interface or for a group. The containers' interfaces are
    // therefore retired into one group, and deleted together.
    for name in own_links.iter().filter(|name| tag.endpoint_number(name).is_some()) {
        let retired = perform(&mut routes, &Step::PortRetired { name: name.clone() });
        report.check(&format!("disable interface {name}"), retired);
    }
    report.check("delete the containers' interfaces", routes.delete_retired());
    for name in own_links {
        let removed = perform(&mut routes, &Step::LinkRemoved { name: name.clone() });
        report.record(format!("interface {name}"), removed);
    }
}

/// Sends one step to the kernel at once.
fn perform(routes: &mut RouteChannel, step: &Step) -> std::io::Result<()> {
    let done = routes.queue(step, 0, None).and_then(|()| routes.flush());
    done.map_err(|failure| failure.error)
}

fn remove_tables(tag: Tag, report: &mut CleanupReport) {
    let Some(mut channel) = report.check("open a netlink socket", Channel::open(NETLINK_NETFILTER)) else {
        return;
    };
    let families = [
        Family::Inet,
        Family::Ip(IpFamily::V4),
        Family::Ip(IpFamily::V6),
        Family::Netdev,
        Family::Bridge,
    ];
    for family in families {
        let found = report
            .check("list nftables tables", tables(&mut channel, family))
            .unwrap_or_default();
        for table in found.into_iter().filter(|table| table.starts_with(&tag.table())) {
            let object = format!("nftables table {table}");
            let removal = Transaction {
                family,
                table,
                changes: vec![Change::TableRemoved],
            };
            let removed = commit(&mut channel, &removal);
            report.record(object, removed.map_err(|failure| failure.error));
        }
    }
}

/// If this daemon enabled forwarding and installed the filter, disables forwarding and removes the filter. The filter
/// passes only the traffic of Shoal and Docker, so nothing else can depend on forwarding.
///
/// If another Shoal daemon has interfaces on the host, nothing is changed. If Docker has interfaces, the filter is
/// removed but forwarding stays enabled.
fn restore_forwarding(exec_root: &Path, family: IpFamily, report: &mut CleanupReport) {
    let marker = report.check("find the forwarding marker", forwarding_marker(exec_root, family));
    let Some(marker) = marker.filter(|marker| marker.exists()) else {
        return;
    };
    let links = RouteChannel::open_without_retiring().and_then(|mut routes| routes.links());
    let Some(links) = report.check("list interfaces", links) else {
        return;
    };
    if links.iter().any(|link| tag_of_link(&link.name).is_some()) {
        return;
    }
    let Some(mut channel) = report.check("open a netlink socket", Channel::open(NETLINK_NETFILTER)) else {
        return;
    };
    let removal = forwarding_table_removal(family);
    let filter = find_chain(&mut channel, removal.family, &removal.table, FORWARD_CHAIN);
    let Some(filter) = report.check("read the forwarding filter", filter) else {
        return;
    };
    if filter.is_some() {
        let setting = if family == IpFamily::V4 {
            "ipv4/ip_forward"
        } else {
            "ipv6/conf/all/forwarding"
        };
        let has_docker = links
            .iter()
            .any(|link| link.name.starts_with("docker") || is_docker_bridge(&link.name));
        if !has_docker {
            let disabled = fs::write(Path::new("/proc/sys/net").join(setting), "0");
            let Some(()) = report.check("disable forwarding", disabled) else {
                return;
            };
        }
        let removed = commit(&mut channel, &removal).map_err(|failure| failure.error);
        report.record(format!("nftables table {family} {}", removal.table), removed);
    }
    report.check("remove the forwarding marker", fs::remove_file(marker));
}
