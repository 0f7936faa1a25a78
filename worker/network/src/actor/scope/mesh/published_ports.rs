//! Derives from the nftables rules which published ports eBPF forwards, and the deny rules that it enforces for them.
//!
//! A port that does not fit the eBPF maps is left out, so that its packets go on to nftables.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;

use crate::actor::scope::DataPath;
use crate::ebpf::{DenyRules, MeshPort, PortEntry, PublishedSets, VERDICTS_MAX};
use crate::firewall::{FamilyPort, HostRules, PortVerdict};
use crate::limits::EBPF_PORTS_MAX;

impl DataPath<'_> {
    /// Returns the host firewall's deny rules for each external interface and published port.
    pub(super) fn desired_deny_rules(&self) -> DenyRules {
        let mut deny_rules = DenyRules::new();
        let restricted_ports = self.rules.applied().verdicts.iter();
        for (port, verdicts) in restricted_ports.take(self.mesh.restricted_ports_max()) {
            let Some(port) = MeshPort::new(*port) else { continue };
            for (name, index) in &self.mesh.external {
                // The verdicts without an interface apply to the interfaces that have none of their own.
                let has_own_verdicts = verdicts.iter().any(|verdict| verdict.link.as_ref() == Some(name));
                let link = if has_own_verdicts { Some(name) } else { None };
                let applicable = verdicts.iter().filter(|verdict| verdict.link.as_ref() == link);
                let link_rules = applicable.map(|verdict| (verdict.source, verdict.denied)).collect();
                deny_rules.insert((*index, port), link_rules);
            }
        }
        deny_rules
    }

    /// Returns the ports that eBPF should forward: none while nftables is in use, and only those whose tasks' locations
    /// are known.
    pub(super) fn desired_ports(&self) -> PublishedSets {
        let mut sets = PublishedSets::new();
        let rules = self.rules.applied();
        if !self.mesh.active || rules.ports().next().is_none() {
            return sets;
        }
        let selection = PortSelection {
            rules,
            first_without_room: rules.verdicts.keys().nth(self.mesh.restricted_ports_max()).copied(),
            bridge_of: self.bridge_indexes(),
        };
        selection.add_service_ports(&mut sets);
        selection.add_container_ports(&mut sets);
        sets
    }

    /// Maps the address of each container, here or on another host, to the index of the bridge that leads to it. The
    /// index is `None` if the programs do not know the bridge.
    fn bridge_indexes(&self) -> BTreeMap<IpAddr, Option<u32>> {
        let index_of = |name: &str| self.mesh.bridges.get(name).map(|bridge| bridge.index);
        let mut indexes = BTreeMap::new();
        for interface in self.endpoints().flat_map(|record| &record.layout.interfaces) {
            let index = index_of(&interface.bridge);
            indexes.extend(interface.addresses().map(|cidr| (cidr.address, index)));
        }
        for network in self.networks.values().filter(|network| network.tunnel.is_some()) {
            let Some(peers) = self.overlays.peers_of(network.spec.id) else {
                continue;
            };
            let index = index_of(&network.bridge);
            let addresses = network.spec.with_paired_ipv6(peers.keys().copied());
            indexes.extend(addresses.map(|address| (address, index)));
        }
        indexes
    }
}

/// What decides whether eBPF can forward a port.
struct PortSelection<'a> {
    rules: &'a HostRules,
    /// The first port for whose deny rules the map has no room.
    first_without_room: Option<FamilyPort>,
    /// The index of the bridge that leads to each container address, or `None` if the programs do not know that bridge.
    bridge_of: BTreeMap<IpAddr, Option<u32>>,
}

impl PortSelection<'_> {
    fn add_service_ports(&self, sets: &mut PublishedSets) {
        // Leave room for the ports of individual containers.
        let room = EBPF_PORTS_MAX.saturating_sub(self.rules.host_ports.len());
        for (&(family, (protocol, _)), group) in &self.rules.services {
            let Some(link) = self.common_bridge(&group.backends) else {
                continue;
            };
            let tasks: Rc<[IpAddr]> = group.backends.as_slice().into();
            for (&published, &target) in &group.ports {
                if sets.len() >= room {
                    return;
                }
                if let Some(port) = self.mesh_port((family, (protocol, published))) {
                    sets.insert(port, (PortEntry { target, link }, Rc::clone(&tasks)));
                }
            }
        }
    }

    fn add_container_ports(&self, sets: &mut PublishedSets) {
        let mut added = 0;
        for (&(address, published), &(container, target)) in &self.rules.host_ports {
            if added == EBPF_PORTS_MAX {
                return;
            }
            // Loopback clients do not arrive on any of the interfaces that have a program.
            if address.is_some_and(|address| address.is_loopback()) {
                continue;
            }
            let Some(port) = self.mesh_port(published) else {
                continue;
            };
            let entry_and_tasks = match self.bridge(container) {
                Some(link) => (PortEntry { target, link }, Rc::from([container])),
                // An address-specific port that nftables handles gets an empty entry, so that it does not match the
                // wildcard entry.
                None if address.is_some() => (PortEntry::default(), Rc::default()),
                None => continue,
            };
            sets.insert(MeshPort { address, ..port }, entry_and_tasks);
            added += 1;
        }
    }

    /// Returns the port's key in the eBPF map, or `None` if eBPF cannot handle its protocol or its deny rules.
    fn mesh_port(&self, port: FamilyPort) -> Option<MeshPort> {
        if let Some(verdicts) = self.rules.verdicts.get(&port) {
            let has_room = self.first_without_room.is_none_or(|excess| port < excess);
            if !has_room || !fits_ebpf(verdicts) {
                return None;
            }
        }
        MeshPort::new(port)
    }

    fn bridge(&self, container: IpAddr) -> Option<u32> {
        *self.bridge_of.get(&container)?
    }

    /// Returns the bridge of these tasks. eBPF requires all of a port's tasks to be on the same one.
    fn common_bridge(&self, tasks: &[IpAddr]) -> Option<u32> {
        let link = self.bridge(*tasks.first()?)?;
        let is_shared = tasks.iter().all(|task| self.bridge(*task) == Some(link));
        if is_shared { Some(link) } else { None }
    }
}

/// Returns whether eBPF can enforce these rules. It supports a limited number of IPv4 source subnets, and rules that
/// match every source.
fn fits_ebpf(verdicts: &[PortVerdict]) -> bool {
    let has_supported_source = |verdict: &PortVerdict| verdict.source.address.is_ipv4() || verdict.source.prefix == 0;
    verdicts.len() <= VERDICTS_MAX
        && verdicts
            .iter()
            .all(|verdict| verdict.destination.is_none() && has_supported_source(verdict))
}
