//! Merges the `-add` and `-rm` flags of `service update` into the lists of an existing spec. Lists whose order is
//! irrelevant are sorted, so that the same set gives the same spec and restarts no tasks.

use std::collections::{BTreeMap, BTreeSet};

use clap::Args;
use shoal_api::types::{
    ContainerSpec, DnsConfig, GenericResource, Mount, PlacementPreference, PortConfig, ServiceSpec, SpreadOver,
    TaskSpec, Ulimit,
};
use shoal_syntax::host_access::Device;
use shoal_values::host_access::merge_devices;

use super::create::{generic_resource, ulimit};
use super::flags::ContainerFlags;
use super::spec::{container, merge};
use crate::failure::FlagError;
use crate::flags::capability;
use crate::flags::host_entry::{HostEntry, ip_address, search_domain};
use crate::flags::mount::MountFlag;
use crate::flags::pair::{Pair, label, to_map, variable, variable_name, with_inherited_value};
use crate::flags::placement::{GenericAmount, SpreadFlag};
use crate::flags::publish::PublishedPorts;
use crate::flags::ulimit::UlimitFlag;

#[derive(Args, Debug, Default)]
pub(crate) struct MergeFlags {
    /// Add or update a placement constraint
    #[arg(long, value_name = "list")]
    constraint_add: Vec<String>,
    /// Remove a constraint
    #[arg(long, value_name = "list")]
    constraint_rm: Vec<String>,
    /// Add or update a container label
    #[arg(long, value_name = "list", value_parser = label)]
    container_label_add: Vec<Pair>,
    /// Remove a container label by its key
    #[arg(long, value_name = "list")]
    container_label_rm: Vec<String>,
    /// Add or update a host device or a CDI device
    #[arg(long, value_name = "list")]
    device_add: Vec<Device>,
    /// Remove a device by its path or its CDI name
    #[arg(long, value_name = "list")]
    device_rm: Vec<String>,
    /// Add or update a custom DNS server
    #[arg(long, value_name = "list", value_parser = ip_address)]
    dns_add: Vec<String>,
    /// Remove a custom DNS server
    #[arg(long, value_name = "list")]
    dns_rm: Vec<String>,
    /// Add or update a DNS option
    #[arg(long, value_name = "list")]
    dns_option_add: Vec<String>,
    /// Remove a DNS option
    #[arg(long, value_name = "list")]
    dns_option_rm: Vec<String>,
    /// Add or update a custom DNS search domain
    #[arg(long, value_name = "list", value_parser = search_domain)]
    dns_search_add: Vec<String>,
    /// Remove a DNS search domain
    #[arg(long, value_name = "list")]
    dns_search_rm: Vec<String>,
    /// Add or update an environment variable
    #[arg(long, value_name = "list", value_parser = variable)]
    env_add: Vec<String>,
    /// Remove an environment variable
    #[arg(long, value_name = "list")]
    env_rm: Vec<String>,
    /// Add a Generic resource
    #[arg(long, value_name = "list")]
    generic_resource_add: Vec<GenericAmount>,
    /// Remove a Generic resource
    #[arg(long, value_name = "list")]
    generic_resource_rm: Vec<String>,
    /// Add an additional supplementary user group to the container
    #[arg(long, value_name = "list")]
    group_add: Vec<String>,
    /// Remove a previously added supplementary user group from the container
    #[arg(long, value_name = "list")]
    group_rm: Vec<String>,
    /// Add a custom host-to-IP mapping ("host:ip")
    #[arg(long, value_name = "list")]
    host_add: Vec<HostEntry>,
    /// Remove a custom host-to-IP mapping ("host:ip")
    #[arg(long, value_name = "list")]
    host_rm: Vec<String>,
    /// Add or update a service label
    #[arg(long, value_name = "list", value_parser = label)]
    label_add: Vec<Pair>,
    /// Remove a label by its key
    #[arg(long, value_name = "list")]
    label_rm: Vec<String>,
    /// Add or update a mount on a service
    #[arg(long, value_name = "mount")]
    mount_add: Vec<MountFlag>,
    /// Remove a mount by its target path
    #[arg(long, value_name = "list")]
    mount_rm: Vec<String>,
    /// Add a placement preference
    #[arg(long, value_name = "pref")]
    placement_pref_add: Vec<SpreadFlag>,
    /// Remove a placement preference
    #[arg(long, value_name = "pref")]
    placement_pref_rm: Vec<SpreadFlag>,
    /// Add or update a published port
    #[arg(long, value_name = "port")]
    publish_add: Vec<PublishedPorts>,
    /// Remove a published port by its target port
    #[arg(long, value_name = "port")]
    publish_rm: Vec<PublishedPorts>,
    /// Add or update a Sysctl option
    #[arg(long, value_name = "list")]
    sysctl_add: Vec<Pair>,
    /// Remove a Sysctl option
    #[arg(long, value_name = "list")]
    sysctl_rm: Vec<String>,
    /// Add or update a ulimit option
    #[arg(long, value_name = "ulimit")]
    ulimit_add: Vec<UlimitFlag>,
    /// Remove a ulimit option
    #[arg(long, value_name = "list")]
    ulimit_rm: Vec<String>,
}

impl MergeFlags {
    pub(crate) fn apply(&self, spec: &mut ServiceSpec, shared: &ContainerFlags) -> Result<(), FlagError> {
        merge(&mut spec.labels, to_map(&self.label_add), &self.label_rm);
        self.apply_placement(&mut spec.task_template);
        self.apply_generic_resources(&mut spec.task_template)?;
        if !self.publish_add.is_empty() || !self.publish_rm.is_empty() {
            let ports = &mut spec.endpoint_spec.get_or_insert_default().ports;
            *ports = self.merged_ports(std::mem::take(ports));
        }
        let container = container(&mut spec.task_template);
        self.apply_container(container)?;
        if !shared.cap_add.is_empty() || !shared.cap_drop.is_empty() {
            let current = (
                container.capability_add.as_slice(),
                container.capability_drop.as_slice(),
            );
            (container.capability_add, container.capability_drop) =
                capability::updated(current, &shared.cap_add, &shared.cap_drop);
        }
        Ok(())
    }

    fn apply_container(&self, container: &mut ContainerSpec) -> Result<(), FlagError> {
        merge(
            &mut container.labels,
            to_map(&self.container_label_add),
            &self.container_label_rm,
        );
        merge_devices(&mut container.labels, &self.device_add, &self.device_rm)?;
        merge(&mut container.sysctls, to_map(&self.sysctl_add), &self.sysctl_rm);
        self.apply_env(&mut container.env);
        merge_sorted(&mut container.groups, &self.group_add, &self.group_rm);
        if !self.mount_add.is_empty() || !self.mount_rm.is_empty() {
            container.mounts = self.merged_mounts(std::mem::take(&mut container.mounts))?;
        }
        if !self.ulimit_add.is_empty() || !self.ulimit_rm.is_empty() {
            container.ulimits = self.merged_ulimits(std::mem::take(&mut container.ulimits));
        }
        if !self.host_add.is_empty() || !self.host_rm.is_empty() {
            container.hosts = self.merged_hosts(&container.hosts);
        }
        let dns_flags = [
            &self.dns_add,
            &self.dns_rm,
            &self.dns_option_add,
            &self.dns_option_rm,
            &self.dns_search_add,
            &self.dns_search_rm,
        ];
        if dns_flags.iter().any(|values| !values.is_empty()) {
            let config: &mut DnsConfig = container.dns_config.get_or_insert_default();
            merge_sorted(&mut config.nameservers, &self.dns_add, &self.dns_rm);
            merge_sorted(&mut config.options, &self.dns_option_add, &self.dns_option_rm);
            merge_sorted(&mut config.search, &self.dns_search_add, &self.dns_search_rm);
        }
        Ok(())
    }

    fn apply_placement(&self, task: &mut TaskSpec) {
        if !self.constraint_add.is_empty() || !self.constraint_rm.is_empty() {
            let placement = task.placement.get_or_insert_default();
            merge_sorted(&mut placement.constraints, &self.constraint_add, &self.constraint_rm);
        }
        if !self.placement_pref_add.is_empty() || !self.placement_pref_rm.is_empty() {
            let preferences = &mut task.placement.get_or_insert_default().preferences;
            for SpreadFlag(removed) in &self.placement_pref_rm {
                preferences.retain(|preference| {
                    let spread = preference.spread.as_ref();
                    spread.is_none_or(|spread| spread.spread_descriptor != *removed)
                });
            }
            // Their order is their priority, so new ones go last.
            preferences.extend(self.placement_pref_add.iter().map(|flag| PlacementPreference {
                spread: Some(SpreadOver {
                    spread_descriptor: flag.0.clone(),
                }),
            }));
        }
    }

    fn apply_generic_resources(&self, task: &mut TaskSpec) -> Result<(), FlagError> {
        if self.generic_resource_add.is_empty() && self.generic_resource_rm.is_empty() {
            return Ok(());
        }
        let resources = task
            .resources
            .get_or_insert_default()
            .reservations
            .get_or_insert_default();
        // A resource is either an amount of a kind (`gpu=2`), or one named unit of a kind (`gpu=UUID`). The flags add
        // only amounts, but remove both.
        let mut by_kind: BTreeMap<String, GenericResource> = BTreeMap::new();
        let mut named_units = Vec::new();
        for resource in std::mem::take(&mut resources.generic_resources) {
            if let Some(discrete) = &resource.discrete_resource_spec {
                by_kind.insert(discrete.kind.clone(), resource);
            } else {
                named_units.push(resource);
            }
        }
        for amount in &self.generic_resource_add {
            by_kind.insert(amount.kind.clone(), generic_resource(amount));
        }
        for kind in &self.generic_resource_rm {
            let count_before = named_units.len();
            named_units.retain(|resource| {
                resource
                    .named_resource_spec
                    .as_ref()
                    .is_none_or(|unit| unit.kind != *kind)
            });
            let had_named = named_units.len() < count_before;
            let had_discrete = by_kind.remove(kind).is_some();
            if !had_named && !had_discrete {
                return Err(FlagError::NoGenericResource(kind.clone()));
            }
        }
        resources.generic_resources = by_kind.into_values().chain(named_units).collect();
        Ok(())
    }

    /// Updates the environment, preserving order: a changed variable keeps its position, and a new one is appended.
    fn apply_env(&self, env: &mut Vec<String>) {
        env.retain(|known| !self.env_rm.iter().any(|name| name == variable_name(known)));
        for added in self.env_add.iter().map(|variable| with_inherited_value(variable)) {
            let name = variable_name(&added);
            let mut is_new = true;
            // A spec may repeat a variable, and any entry that kept the old value could override the new one.
            for known in env.iter_mut().filter(|known| variable_name(known) == name) {
                known.clone_from(&added);
                is_new = false;
            }
            if is_new {
                env.push(added);
            }
        }
    }

    /// Updates the mounts. An added mount replaces the existing one with the same target.
    fn merged_mounts(&self, current: Vec<Mount>) -> Result<Vec<Mount>, FlagError> {
        let mut by_target = BTreeMap::new();
        for MountFlag(mount) in &self.mount_add {
            if by_target.insert(mount.target.clone(), mount.clone()).is_some() {
                return Err(FlagError::MountTarget(mount.target.clone()));
            }
        }
        for mount in current {
            by_target.entry(mount.target.clone()).or_insert(mount);
        }
        by_target.retain(|target, _| !self.mount_rm.contains(target));
        let mut mounts: Vec<Mount> = by_target.into_values().collect();
        mounts.sort_by(|left, right| (&left.source, &left.target).cmp(&(&right.source, &right.target)));
        Ok(mounts)
    }

    fn merged_ulimits(&self, current: Vec<Ulimit>) -> Vec<Ulimit> {
        let mut by_name: BTreeMap<String, Ulimit> =
            current.into_iter().map(|limit| (limit.name.clone(), limit)).collect();
        by_name.retain(|name, _| !self.ulimit_rm.contains(name));
        by_name.extend(self.ulimit_add.iter().map(|flag| (flag.name.clone(), ulimit(flag))));
        by_name.into_values().collect()
    }

    /// Returns whether `--host-rm` removes a name from an address. `NAME` removes it from every address, and
    /// `NAME:ADDRESS` only from that address.
    fn removes_host(&self, address: &str, name: &str) -> bool {
        self.host_rm.iter().any(|entry| {
            let (removed_name, only_address) = entry.split_once(':').unwrap_or((entry.as_str(), ""));
            removed_name == name && (only_address.is_empty() || only_address == address)
        })
    }

    /// Updates the lines for `/etc/hosts`, each an address followed by names. Removes names from the existing lines,
    /// appends the new lines, and drops duplicates.
    fn merged_hosts(&self, current: &[String]) -> Vec<String> {
        let mut lines: Vec<String> = Vec::new();
        for line in current {
            let mut words = line.split_whitespace();
            let Some(address) = words.next() else { continue };
            let names: Vec<&str> = words.filter(|name| !self.removes_host(address, name)).collect();
            if !names.is_empty() {
                lines.push(format!("{address} {}", names.join(" ")));
            }
        }
        lines.extend(self.host_add.iter().map(HostEntry::line));
        let mut unique = Vec::new();
        for line in lines {
            if !unique.contains(&line) {
                unique.push(line);
            }
        }
        unique
    }

    /// Updates the ports. Removal matches on protocol, target port and mode, regardless of the published port.
    fn merged_ports(&self, mut current: Vec<PortConfig>) -> Vec<PortConfig> {
        // A range can have tens of thousands of ports, so look them up in sets.
        let removed: BTreeSet<_> = all_ports(&self.publish_rm).iter().map(removal_key).collect();
        current.retain(|port| !removed.contains(&removal_key(port)));
        let mut known: BTreeSet<_> = current.iter().map(duplicate_key).collect();
        for port in all_ports(&self.publish_add) {
            let is_new = known.insert(duplicate_key(&port));
            if is_new {
                current.push(port);
            }
        }
        current.sort_by_cached_key(|port| {
            format!(
                "{}:{}/{:?}/{:?}",
                port.published_port, port.target_port, port.protocol, port.publish_mode
            )
        });
        current
    }
}

fn all_ports(flags: &[PublishedPorts]) -> Vec<PortConfig> {
    flags.iter().flat_map(|ports| ports.0.clone()).collect()
}

/// The fields by which `--publish-rm` matches a port.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RemovalKey {
    protocol: u8,
    target_port: u32,
    publish_mode: u8,
}

fn removal_key(port: &PortConfig) -> RemovalKey {
    RemovalKey {
        protocol: port.protocol as u8,
        target_port: port.target_port,
        publish_mode: port.publish_mode as u8,
    }
}

/// `--publish-add` skips a port if the service already has one in which all these fields are equal.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct DuplicateKey {
    target: RemovalKey,
    published_port: u32,
    host_ip: String,
    name: String,
}

fn duplicate_key(port: &PortConfig) -> DuplicateKey {
    DuplicateKey {
        target: removal_key(port),
        published_port: port.published_port,
        host_ip: port.host_ip.clone(),
        name: port.name.clone(),
    }
}

/// Adds and removes list entries. The result is sorted and has no duplicates.
fn merge_sorted(list: &mut Vec<String>, add: &[String], remove: &[String]) {
    if add.is_empty() && remove.is_empty() {
        return;
    }
    list.extend(add.iter().cloned());
    list.retain(|entry| !remove.contains(entry));
    list.sort();
    list.dedup();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn env_add_changes_every_entry_of_a_repeated_variable() {
        let flags = MergeFlags {
            env_add: vec!["A=3".to_owned(), "C=1".to_owned()],
            ..MergeFlags::default()
        };
        let mut env = Vec::from(["A=1", "B=1", "A=2"].map(str::to_owned));
        flags.apply_env(&mut env);
        assert_eq!(env, ["A=3", "B=1", "A=3", "C=1"]);
    }
}
