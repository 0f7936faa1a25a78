//! Forwards published ports with eBPF: decides whether to use it, which interfaces to attach to, and what the maps
//! contain.
//!
//! The host's nftables table handles whatever the programs do not: clients on this host, kernels and hosts without
//! eBPF, and unusual packets. Packets forwarded by eBPF bypass the host firewall. eBPF is therefore used only if the
//! firewall has no forward rules, if it drops forwarded traffic by default, or if it was configured explicitly. In
//! `auto` mode it is not used with IPsec, which the packets would also bypass.
//!
//! The `ebpf` module owns the maps and programs, and `nftables` owns the desired state. Invariant: a connection stays
//! on the path (eBPF or nftables) on which it started.
//!
//! The *previous build* is the set of programs that another version of the daemon left attached. It keeps forwarding
//! until this run's maps are filled. A *run* is one lifetime of the daemon. The swarm *scope* (tasks) and the local
//! scope (standalone containers) each have their own programs. The *fast path* (`fast_path`) moves frames between the
//! ports of overlay bridges, and may be in use even while nftables forwards the published ports.

mod fast_path;
mod published_ports;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;

use super::DataPath;
use crate::actor::differences::compare;
use crate::config::{NetworkScope, tag_of_link};
use crate::ebpf::{
    AttachPoint, BridgeInfo, CounterMap, DenyRules, EbpfError, FastPath, Hosts, MeshPort, MeshPrograms, MeshTables,
    PortEntry, PortHalf, PublishedSets, detach_from_link,
};
use crate::error::kernel;
use crate::executor::Executor;
use crate::limits::EBPF_DENY_RULES_MAX;
use crate::netlink::{FoundChain, has_ipsec_policies};
use crate::plan::TunnelDevice;
use crate::{LocalMedium, MacAddress, Mechanism, NetworkConfig, NetworkError};

/// The eBPF programs and the contents of their maps.
#[derive(Debug, Default)]
pub(in crate::actor) struct MeshForwarding {
    mechanism: Mechanism,
    programs: Option<MeshPrograms>,
    /// `None` if an update failed part-way and the contents are unknown.
    applied: Option<MeshTables>,
    /// Whether eBPF, rather than nftables, forwards new connections.
    active: bool,
    /// Whether programs from a previous build may still be attached.
    previous_build_attached: bool,
    /// The interfaces that this run has attached a program to.
    attached: BTreeSet<String>,
    /// The bridges behind which tasks publish ports, by name.
    bridges: BTreeMap<String, FoundBridge>,
    /// The indexes of the interfaces that have an address and do not belong to this scope, by name.
    external: BTreeMap<String, u32>,
    /// The host firewall's input rules for published ports, as last written to the map.
    deny_rules: DenyRules,
    firewall: HostFirewall,
    fast_path: FastPath,
    /// The host of each remote container's MAC address. `None` if unknown, because a previous run wrote the map or an
    /// update failed part-way.
    hosts: Option<Hosts>,
    /// The other hosts' addresses on the ingress network, once known.
    other_hosts: Option<BTreeSet<IpAddr>>,
    /// The bridge ports that this run has attached a program to.
    fast_path_ports: BTreeSet<String>,
}

/// A bridge with its last known interface index.
#[derive(Debug, Clone, Copy)]
struct FoundBridge {
    index: u32,
    info: BridgeInfo,
}

/// How the host's other firewall rules treat forwarded packets.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
struct HostFirewall {
    /// A chain drops forwarded packets by default.
    drops_by_default: bool,
    /// A filter chain has rules.
    has_rules: bool,
    /// IPsec policies exist.
    ipsec: bool,
}

impl MeshForwarding {
    /// Loads the programs, unless `mechanism` is nftables. With `Auto`, falls back to nftables if that fails.
    pub(super) fn open(
        scope: NetworkScope,
        mechanism: Mechanism,
        config: &NetworkConfig,
        executor: &mut Executor,
    ) -> Result<Self, NetworkError> {
        if mechanism == Mechanism::Nftables {
            return Ok(Self::default());
        }
        match Self::load(scope, mechanism, config, executor) {
            Err(error) if mechanism == Mechanism::Auto => {
                let error = &error as &dyn std::error::Error;
                tracing::info!(error, "eBPF is unavailable; forwarding published ports with nftables");
                Ok(Self::default())
            }
            loaded => loaded.map_err(failed("load the eBPF programs for published ports")),
        }
    }

    fn load(
        scope: NetworkScope,
        mechanism: Mechanism,
        config: &NetworkConfig,
        executor: &mut Executor,
    ) -> Result<Self, EbpfError> {
        let programs = MeshPrograms::open(&config.directory(scope), config.tag(scope))?;
        let applied = Some(programs.read_back()?);
        let registered = executor.register_mesh_flows(scope, programs.flows()?);
        registered.map_err(|source| EbpfError::File {
            what: "contact the cleanup thread".to_owned(),
            source,
        })?;
        Ok(Self {
            mechanism,
            programs: Some(programs),
            applied,
            previous_build_attached: true,
            ..Self::default()
        })
    }

    pub(super) fn has_programs(&self) -> bool {
        self.programs.is_some()
    }

    pub(super) fn counters(&mut self) -> Option<&mut CounterMap> {
        self.programs.as_mut().map(|programs| &mut programs.counters)
    }

    fn apply(&mut self, desired: &PublishedSets) -> Result<(), EbpfError> {
        let Some(programs) = &mut self.programs else {
            return Ok(());
        };
        let applied = match self.applied.take() {
            Some(applied) => applied,
            None => programs.read_back()?,
        };
        let (changes, updated) = applied.difference(desired);
        programs.perform(&changes)?;
        self.applied = Some(updated);
        Ok(())
    }

    /// Returns how many ports' deny rules fit in the map, which needs one entry per port and external interface.
    fn restricted_ports_max(&self) -> usize {
        EBPF_DENY_RULES_MAX / self.external.len().max(1)
    }

    /// Attaches the programs to `links`; idempotent. Returns a message for each program that this run had attached but
    /// that was missing.
    fn attach(&mut self, links: &[(String, AttachPoint)]) -> Result<Vec<String>, EbpfError> {
        let Some(programs) = &mut self.programs else {
            return Ok(Vec::new());
        };
        let mut missing = Vec::new();
        for (link, attach_point) in links {
            let was_already_attached = programs.attach(link, *attach_point)?;
            let is_new_link = self.attached.insert(link.clone());
            let has_gone_missing = !is_new_link && !was_already_attached;
            if has_gone_missing {
                missing.push(format!(
                    "interface {link}: the eBPF program for published ports was missing"
                ));
            }
        }
        self.attached.retain(|name| links.iter().any(|(link, _)| link == name));
        Ok(missing)
    }
}

impl DataPath<'_> {
    /// Chooses between eBPF and nftables for new connections, based on the host's firewall chains.
    pub(super) fn choose_mesh_backend(&mut self, found: &[FoundChain]) -> Result<(), NetworkError> {
        self.choose_ebpf_or_nftables(HostFirewall::from_chains(found))
    }

    /// Starts to use programs that were loaded after the scope was opened.
    pub(in crate::actor) fn replace_mesh(&mut self, loaded: MeshForwarding) -> Result<(), NetworkError> {
        *self.mesh = MeshForwarding {
            firewall: self.mesh.firewall,
            other_hosts: self.mesh.other_hosts.take(),
            ..loaded
        };
        self.choose_ebpf_or_nftables(self.mesh.firewall)?;
        self.update_links()
    }

    /// Chooses between eBPF and nftables again. This is polled, because a change of IPsec policies sends no
    /// notification.
    pub(in crate::actor) fn poll_ipsec_policies(&mut self) -> Result<(), NetworkError> {
        self.choose_ebpf_or_nftables(self.mesh.firewall)
    }

    /// Chooses between eBPF and nftables. `firewall.ipsec` is ignored: it is read from the kernel here.
    fn choose_ebpf_or_nftables(&mut self, firewall: HostFirewall) -> Result<(), NetworkError> {
        let firewall = HostFirewall {
            ipsec: has_ipsec_policies().map_err(kernel("count IPsec policies"))?,
            ..firewall
        };
        let is_chosen = match self.mesh.mechanism {
            Mechanism::Nftables => false,
            Mechanism::Ebpf => true,
            Mechanism::Auto => firewall.may_be_bypassed(),
        };
        // Unless client addresses are preserved, only nftables can route the replies.
        let use_ebpf = is_chosen && self.mesh.has_programs() && self.preserves_client_ip;
        if use_ebpf == self.mesh.active && firewall == self.mesh.firewall {
            return Ok(());
        }
        tracing::info!(
            programs = use_ebpf,
            ?firewall,
            "selected eBPF or nftables for new connections to published ports"
        );
        self.mesh.active = use_ebpf;
        self.mesh.firewall = firewall;
        self.update_links()
    }

    /// Attaches the programs to the current interfaces and updates their maps.
    pub(in crate::actor) fn update_links(&mut self) -> Result<(), NetworkError> {
        if self.mesh.active {
            self.attach_to_links()?;
        }
        self.update_fast_path()?;
        self.update_mesh()
    }

    /// Updates the eBPF maps from the current rules and peers.
    pub(in crate::actor) fn update_mesh(&mut self) -> Result<(), NetworkError> {
        if !self.rules.are_known() || self.mesh.programs.is_none() {
            return Ok(());
        }
        let deny_rules = self.desired_deny_rules();
        if deny_rules != self.mesh.deny_rules
            && let Some(programs) = &mut self.mesh.programs
        {
            programs
                .set_deny_rules(&deny_rules)
                .map_err(failed("update the eBPF deny-rule map"))?;
            self.mesh.deny_rules = deny_rules;
        }
        let desired = self.desired_ports();
        self.mesh
            .apply(&desired)
            .map_err(failed("forward published ports to tasks"))?;
        if self.mesh.previous_build_attached {
            self.replace_previous_build()
        } else {
            Ok(())
        }
    }

    /// Replaces the programs of a previous build, whose maps are no longer updated.
    fn replace_previous_build(&mut self) -> Result<(), NetworkError> {
        let removal_failed = || failed("remove the eBPF programs of a previous build");
        let Some(programs) = &self.mesh.programs else {
            return Ok(());
        };
        if programs.has_previous_build().map_err(removal_failed())? {
            self.attach_to_links()?;
        }
        // Borrow the programs again, because attaching needed all of `self`.
        let Some(programs) = &self.mesh.programs else {
            return Ok(());
        };
        programs.remove_previous_builds().map_err(removal_failed())?;
        self.mesh.previous_build_attached = false;
        Ok(())
    }

    /// Verifies and repairs the published-port maps and the program attachments. Returns the differences found.
    pub(in crate::actor) fn verify_mesh(&mut self) -> Result<Vec<String>, NetworkError> {
        self.update_fast_path()?;
        let mut differences = self.reattach_to_ports()?;
        if !self.mesh.active || !self.rules.are_known() {
            return Ok(differences);
        }
        differences.extend(self.attach_to_links()?);
        let desired = self.desired_ports();
        let Some(programs) = &self.mesh.programs else {
            return Ok(differences);
        };
        let found = programs.read_back().map_err(failed("read the published ports"))?;
        let (repairs, _) = found.difference(&desired);
        if !repairs.is_empty() {
            let mut expected = BTreeMap::new();
            for (port, (entry, tasks)) in &desired {
                expected.insert(*port, describe_tasks(entry, tasks));
            }
            let mut actual = BTreeMap::new();
            for (port, (entry, tasks)) in &found.sets() {
                actual.insert(*port, describe_tasks(entry, tasks));
            }
            let describe_port = |port: &MeshPort| format!("published port {port}");
            differences.extend(compare(&expected, &actual, describe_port, String::clone));
            self.mesh.applied = Some(found);
            self.mesh
                .apply(&desired)
                .map_err(failed("forward published ports to tasks"))?;
        }
        Ok(differences)
    }

    /// Detaches a previous run's programs from all interfaces if this run uses nftables, because their maps are no
    /// longer updated.
    pub(in crate::actor) fn detach_stale_mesh(&mut self) -> Result<(), NetworkError> {
        if self.mesh.programs.is_none() {
            let links = self.executor.routes.links().map_err(kernel("list links"))?;
            for link in links {
                detach_from_link(&link.name, self.tag);
            }
        }
        Ok(())
    }

    /// Detaches the programs from all interfaces during teardown.
    pub(in crate::actor) fn remove_mesh(&mut self) {
        for link in &self.mesh.attached {
            detach_from_link(link, self.tag);
        }
        *self.mesh = MeshForwarding::default();
    }

    /// Finds the current bridges and external interfaces, and attaches the programs to them. Returns a message for each
    /// program that had gone missing.
    fn attach_to_links(&mut self) -> Result<Vec<String>, NetworkError> {
        self.mesh.bridges = self.find_bridges()?;
        self.mesh.external = self.find_external_links()?;
        self.write_bridge_map()?;
        if self.must_keep_previous_build()? {
            return Ok(Vec::new());
        }
        let external = self
            .mesh
            .external
            .keys()
            .map(|name| (name.clone(), AttachPoint::External));
        let bridges = self.mesh.bridges.keys().map(|name| (name.clone(), AttachPoint::Bridge));
        let links: Vec<(String, AttachPoint)> = external.chain(bridges).collect();
        self.mesh
            .attach(&links)
            .map_err(failed("attach the eBPF programs for published ports"))
    }

    fn write_bridge_map(&mut self) -> Result<(), NetworkError> {
        let bridge_map = self.bridge_map();
        // Containers must not send to these ports. They are zero while the host has no overlay network.
        let vxlan_ports = self
            .overlays
            .vxlan_port()
            .map(TunnelDevice::unencrypted_ports)
            .unwrap_or_default();
        if let Some(programs) = &mut self.mesh.programs {
            programs
                .set_bridges(&bridge_map, vxlan_ports)
                .map_err(failed("update the eBPF bridge map"))?;
        }
        Ok(())
    }

    /// Returns whether attaching would replace a previous build's programs too early. After an upgrade, they serve the
    /// published ports until the services have been set, because the new maps cannot be filled before that.
    fn must_keep_previous_build(&self) -> Result<bool, NetworkError> {
        if self.rules.are_known() {
            return Ok(false);
        }
        let Some(programs) = &self.mesh.programs else {
            return Ok(false);
        };
        programs
            .has_previous_build()
            .map_err(failed("list pinned eBPF programs"))
    }

    /// Returns the indexes of the interfaces that have an address and do not belong to this scope.
    fn find_external_links(&mut self) -> Result<BTreeMap<String, u32>, NetworkError> {
        let mut external = BTreeMap::new();
        let links = self
            .executor
            .routes
            .addressed_links()
            .map_err(kernel("list addresses"))?;
        for link in links {
            if !self.tag.owns_link(&link.name) && !self.mesh.bridges.contains_key(&link.name) {
                external.insert(link.name, link.index);
            }
        }
        Ok(external)
    }

    /// Returns the contents of the eBPF bridge map, by interface index.
    fn bridge_map(&self) -> BTreeMap<u32, BridgeInfo> {
        let own_bridges = self.mesh.bridges.values();
        let mut map: BTreeMap<u32, BridgeInfo> = own_bridges.map(|bridge| (bridge.index, bridge.info)).collect();
        // The programs never route egress traffic out of an interface that is in this map. The interfaces of the other
        // scope and of other Shoal daemons get a placeholder entry for that purpose alone.
        let foreign_bridge = BridgeInfo {
            mac: MacAddress([0; 6]),
            mtu: 0,
            subnet: self.bridge.subnet,
            subnet6: None,
            masquerades: None,
        };
        for (name, index) in &self.mesh.external {
            if tag_of_link(name).is_some() {
                map.insert(*index, foreign_bridge);
            }
        }
        map
    }

    fn find_bridges(&mut self) -> Result<BTreeMap<String, FoundBridge>, NetworkError> {
        let mut found = BTreeMap::new();
        for (name, info) in self.desired_bridges() {
            if let Some(link) = self.executor.routes.find_link(&name).map_err(kernel("find a bridge"))? {
                found.insert(
                    name,
                    FoundBridge {
                        index: link.index,
                        info,
                    },
                );
            }
        }
        Ok(found)
    }

    /// Returns the source ports with which eBPF masquerades the containers' outbound packets. It handles those packets
    /// only if the host firewall would drop them.
    fn masquerade_source_ports(&self) -> Option<PortHalf> {
        if !self.mesh.firewall.drops_by_default {
            return None;
        }
        // The programs of both scopes share the host's interfaces, so each masquerades with its own half of the ports.
        match self.scope {
            NetworkScope::Local => Some(PortHalf::Upper),
            NetworkScope::Swarm => Some(PortHalf::Lower),
        }
    }

    /// Returns the bridges behind which this scope's containers can publish ports, with their names.
    fn desired_bridges(&self) -> Vec<(String, BridgeInfo)> {
        let masquerades = self.masquerade_source_ports();
        let mut bridges = Vec::new();
        for network in self.ingress_networks() {
            let Some(address) = network.spec.node_address else {
                continue;
            };
            let info = BridgeInfo {
                mac: MacAddress::from_ip(address),
                mtu: network.mtu,
                subnet: network.spec.subnet,
                subnet6: network.spec.subnets().find(|subnet| subnet.address.is_ipv6()),
                masquerades,
            };
            bridges.push((network.bridge.clone(), info));
        }
        let scope_bridge = BridgeInfo {
            mac: MacAddress::from_ip(self.bridge.gateway.address),
            mtu: self.bridge.mtu,
            subnet: self.bridge.subnet,
            subnet6: self.bridge.gateway_ipv6,
            masquerades,
        };
        bridges.push((self.bridge.name.clone(), scope_bridge));
        for local in self.locals() {
            let spec = &local.spec;
            let host_has_ipv4_address = spec.medium == LocalMedium::Bridge && spec.subnet.address.is_ipv4();
            if !host_has_ipv4_address {
                continue;
            }
            // eBPF can only translate to the address of the outgoing interface.
            let ebpf_can_masquerade = spec.masquerade && !spec.internal && spec.source_addresses.is_empty();
            let info = BridgeInfo {
                mac: MacAddress::from_ip(spec.gateway),
                mtu: local.mtu,
                subnet: spec.subnet,
                subnet6: spec
                    .subnets()
                    .map(|part| part.subnet)
                    .find(|subnet| subnet.address.is_ipv6()),
                masquerades: if ebpf_can_masquerade { masquerades } else { None },
            };
            bridges.push((local.bridge.clone(), info));
        }
        bridges
    }
}

impl HostFirewall {
    fn from_chains(found: &[FoundChain]) -> Self {
        let foreign_chains = || found.iter().filter(|chain| !chain.table.starts_with("shoal-"));
        Self {
            drops_by_default: foreign_chains().any(|chain| chain.drops_forwarded),
            has_rules: foreign_chains().any(|chain| chain.filters && chain.uses > 0),
            ipsec: false,
        }
    }

    /// Returns whether `auto` mode lets eBPF forward packets past the host firewall. It does if the firewall has no
    /// rules to apply, or if it drops forwarded packets by default, which would block published ports under nftables.
    /// It never does with IPsec.
    fn may_be_bypassed(self) -> bool {
        let firewall_allows_ebpf = self.drops_by_default || !self.has_rules;
        firewall_allows_ebpf && !self.ipsec
    }
}

/// Returns whether bridged packets pass through iptables (`br_netfilter`), as Docker and Kubernetes configure it.
fn bridged_packets_are_filtered() -> bool {
    std::fs::read_to_string("/proc/sys/net/bridge/bridge-nf-call-iptables").is_ok_and(|value| value.trim() == "1")
}

fn failed(step: &'static str) -> impl FnOnce(EbpfError) -> NetworkError {
    move |error| NetworkError::Kernel {
        step: step.to_owned(),
        source: io::Error::other(error),
    }
}

fn describe_tasks(entry: &PortEntry, tasks: &[IpAddr]) -> Vec<String> {
    tasks.iter().map(|task| format!("{task} {entry}")).collect()
}
