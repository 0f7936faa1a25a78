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

mod fast_path;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::IpAddr;
use std::rc::Rc;

use super::DataPath;
use super::start::kernel;
use super::verify::compare;
use crate::config::{NetworkScope, tag_of_link};
use crate::ebpf::{
    AttachPoint, BridgeInfo, CounterMap, DenyRules, EbpfError, FastPath, Hosts, MeshPort, MeshPrograms, MeshTables,
    PortEntry, PortHalf, PublishedSets, VERDICTS_MAX, detach_from_link,
};
use crate::executor::Executor;
use crate::firewall::{FamilyPort, HostRules, PortVerdict, Target};
use crate::limits::{EBPF_DENY_RULES_MAX, EBPF_PORTS_MAX};
use crate::netlink::{FoundChain, has_ipsec_policies};
use crate::plan::{Interface, TunnelDevice};
use crate::{LocalMedium, MacAddress, Mechanism, NetworkConfig, NetworkError, NetworkKind};

/// The eBPF programs and the contents of their maps.
#[derive(Debug, Default)]
pub(super) struct MeshForwarding {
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
    /// The bridges behind which tasks publish ports, with their last known interface indexes.
    bridges: BTreeMap<String, (u32, BridgeInfo)>,
    /// All other interfaces, with their indexes.
    external: BTreeMap<String, u32>,
    deny_rules: DenyRules,
    firewall: HostFirewall,
    fast_path: FastPath,
    /// `None` if unknown, because a previous run wrote the map or an update failed part-way.
    hosts: Option<Hosts>,
    /// The other hosts' addresses on the ingress network, once known.
    other_hosts: Option<BTreeSet<IpAddr>>,
    /// The bridge ports that this run has attached a program to.
    fast_path_ports: BTreeSet<String>,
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
    pub(super) fn open(
        scope: NetworkScope,
        mechanism: Mechanism,
        config: &NetworkConfig,
        executor: &mut Executor,
    ) -> Result<Self, NetworkError> {
        let open = |executor: &mut Executor| {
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
        };
        match (mechanism, open) {
            (Mechanism::Nftables, _) => Ok(Self::default()),
            (Mechanism::Ebpf, open) => open(executor).map_err(failed("load the eBPF programs for published ports")),
            (Mechanism::Auto, open) => open(executor).or_else(|error: EbpfError| {
                let error = &error as &dyn std::error::Error;
                tracing::info!(error, "eBPF is unavailable; forwarding published ports with nftables");
                Ok(Self::default())
            }),
        }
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

    /// Returns how many ports' deny rules fit in the map.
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
            let was_attached = programs.attach(link, *attach_point)?;
            if !self.attached.insert(link.clone()) && !was_attached {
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
        self.choose_mesh_backend_for(HostFirewall::from_chains(found))
    }

    /// Starts to use programs that were loaded after the scope was opened.
    pub(super) fn replace_mesh(&mut self, loaded: MeshForwarding) -> Result<(), NetworkError> {
        *self.mesh = MeshForwarding {
            firewall: self.mesh.firewall,
            other_hosts: self.mesh.other_hosts.take(),
            ..loaded
        };
        self.choose_mesh_backend_for(self.mesh.firewall)?;
        self.update_links()
    }

    /// Chooses again, because there is no notification when IPsec policies change.
    pub(super) fn poll_ipsec_policies(&mut self) -> Result<(), NetworkError> {
        self.choose_mesh_backend_for(self.mesh.firewall)
    }

    fn choose_mesh_backend_for(&mut self, firewall: HostFirewall) -> Result<(), NetworkError> {
        let firewall = HostFirewall {
            ipsec: has_ipsec_policies().map_err(kernel("count IPsec policies"))?,
            ..firewall
        };
        let use_ebpf = self.mesh.programs.is_some()
            && match self.mesh.mechanism {
                Mechanism::Nftables => false,
                Mechanism::Ebpf => true,
                // Bypassing the firewall is safe if it drops regardless of the packet, or if it has no rules.
                Mechanism::Auto => !firewall.ipsec && (firewall.drops_by_default || !firewall.has_rules),
            };
        // Unless client addresses are preserved, only nftables can route the replies.
        let use_ebpf = use_ebpf && self.preserves_client_ip;
        if (use_ebpf, firewall) == (self.mesh.active, self.mesh.firewall) {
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
    pub(super) fn update_links(&mut self) -> Result<(), NetworkError> {
        if self.mesh.active {
            self.attach_to_links()?;
        }
        self.update_fast_path()?;
        self.update_mesh()
    }

    /// Updates the eBPF maps from the current rules and peers.
    pub(super) fn update_mesh(&mut self) -> Result<(), NetworkError> {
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
        let failed = || failed("remove the eBPF programs of a previous build");
        let Some(programs) = &self.mesh.programs else {
            return Ok(());
        };
        if programs.has_previous_build().map_err(failed())? {
            self.attach_to_links()?;
        }
        let Some(programs) = &self.mesh.programs else {
            return Ok(());
        };
        programs.remove_previous_builds().map_err(failed())?;
        self.mesh.previous_build_attached = false;
        Ok(())
    }

    /// Verifies and repairs the published-port maps and the program attachments. Returns the differences found.
    pub(super) fn verify_mesh(&mut self) -> Result<Vec<String>, NetworkError> {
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
        if !found.difference(&desired).0.is_empty() {
            let name = |port: &MeshPort| format!("published port {port}");
            let named = |port: &MeshPort, port_entry: &PortEntry, tasks: &[IpAddr]| -> (MeshPort, Vec<String>) {
                (*port, tasks.iter().map(|task| format!("{task} {port_entry}")).collect())
            };
            let expected = desired
                .iter()
                .map(|(port, (port_entry, tasks))| named(port, port_entry, tasks))
                .collect();
            let actual = found
                .sets()
                .iter()
                .map(|(port, (port_entry, tasks))| named(port, port_entry, tasks))
                .collect();
            differences.extend(compare(&expected, &actual, name, String::clone));
            self.mesh.applied = Some(found);
            self.mesh
                .apply(&desired)
                .map_err(failed("forward published ports to tasks"))?;
        }
        Ok(differences)
    }

    /// Detaches a previous run's programs from all interfaces if this run uses nftables, because their maps are no
    /// longer updated.
    pub(super) fn detach_stale_mesh(&mut self) -> Result<(), NetworkError> {
        if self.mesh.programs.is_none() {
            let links = self.executor.routes.links().map_err(kernel("list links"))?;
            links.iter().for_each(|link| detach_from_link(&link.name, self.tag));
        }
        Ok(())
    }

    /// Detaches the programs from all interfaces during teardown.
    pub(super) fn remove_mesh(&mut self) {
        for link in &self.mesh.attached {
            detach_from_link(link, self.tag);
        }
        *self.mesh = MeshForwarding::default();
    }

    fn attach_to_links(&mut self) -> Result<Vec<String>, NetworkError> {
        self.mesh.bridges = self.find_bridges()?;
        let external = self
            .executor
            .routes
            .addressed_links()
            .map_err(kernel("list addresses"))?;
        let external = external
            .into_iter()
            .filter(|link| !self.tag.owns_link(&link.name) && !self.mesh.bridges.contains_key(&link.name));
        self.mesh.external = external.map(|link| (link.name, link.index)).collect();
        // Egress traffic is never routed over a container bridge, whichever scope owns that bridge.
        let (mac, subnet) = (MacAddress([0; 6]), self.bridge.subnet);
        let foreign_bridge = BridgeInfo {
            mac,
            mtu: 0,
            subnet,
            subnet6: None,
            masquerades: None,
        };
        let others = self
            .mesh
            .external
            .iter()
            .filter(|(name, _)| tag_of_link(name).is_some());
        let bridge_map = self
            .mesh
            .bridges
            .values()
            .copied()
            .chain(others.map(|(_, index)| (*index, foreign_bridge)))
            .collect();
        let tunnels = self
            .overlay_port
            .map(TunnelDevice::unencrypted_ports)
            .unwrap_or_default();
        if let Some(programs) = &mut self.mesh.programs {
            programs
                .set_bridges(&bridge_map, tunnels)
                .map_err(failed("update the eBPF bridge map"))?;
            // After an upgrade, the old programs serve published ports until the new maps can be filled.
            if !self.rules.are_known()
                && programs
                    .has_previous_build()
                    .map_err(failed("list pinned eBPF programs"))?
            {
                return Ok(Vec::new());
            }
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

    fn find_bridges(&mut self) -> Result<BTreeMap<String, (u32, BridgeInfo)>, NetworkError> {
        let half = if self.scope == NetworkScope::Local {
            PortHalf::Upper
        } else {
            PortHalf::Lower
        };
        let masquerades = self.mesh.firewall.drops_by_default.then_some(half);
        let ingress = self
            .networks
            .values()
            .filter(|network| network.spec.kind == NetworkKind::Ingress);
        let ingress = ingress.filter_map(|network| {
            let mac = MacAddress::from_ip(network.spec.node_address?);
            let (mtu, subnet) = (network.mtu, network.spec.subnet);
            let subnet6 = network.spec.subnets().find(|subnet| subnet.address.is_ipv6());
            Some((
                network.bridge.clone(),
                BridgeInfo {
                    mac,
                    mtu,
                    subnet,
                    subnet6,
                    masquerades,
                },
            ))
        });
        let (mac, mtu) = (MacAddress::from_ip(self.bridge.gateway.address), self.bridge.mtu);
        let (subnet, subnet6) = (self.bridge.subnet, self.bridge.gateway_ipv6);
        let own = (
            self.bridge.name.clone(),
            BridgeInfo {
                mac,
                mtu,
                subnet,
                subnet6,
                masquerades,
            },
        );
        // Only the bridges on which the host has an IPv4 address.
        let bridges = self.locals().filter(|local| local.spec.medium == LocalMedium::Bridge);
        let locals = bridges
            .filter(|local| local.spec.subnet.address.is_ipv4())
            .map(|local| {
                let (mac, subnet) = (MacAddress::from_ip(local.spec.gateway), local.spec.subnet);
                // eBPF can only translate to the address of the outgoing interface.
                let is_plain = local.spec.masquerade && !local.spec.internal && local.spec.source_addresses.is_empty();
                let masquerades = if is_plain { masquerades } else { None };
                let subnet6 = local.spec.subnet_in(false).map(|part| part.subnet);
                (
                    local.bridge.clone(),
                    BridgeInfo {
                        mac,
                        mtu: local.mtu,
                        subnet,
                        subnet6,
                        masquerades,
                    },
                )
            });
        let mut bridge_map = BTreeMap::new();
        for (name, info) in ingress.chain([own]).chain(locals).collect::<Vec<_>>() {
            let link = self.executor.routes.find_link(&name).map_err(kernel("find a bridge"))?;
            bridge_map.extend(link.map(|link| (name, (link.index, info))));
        }
        Ok(bridge_map)
    }

    /// Returns the host firewall's deny rules for each external interface and published port.
    fn desired_deny_rules(&self) -> DenyRules {
        let mut deny_rules = DenyRules::new();
        for (port_key, verdicts) in self
            .rules
            .applied()
            .verdicts
            .iter()
            .take(self.mesh.restricted_ports_max())
        {
            let Some(port) = MeshPort::new(*port_key) else { continue };
            for (name, index) in &self.mesh.external {
                let named = verdicts.iter().any(|verdict| verdict.link.as_ref() == Some(name));
                let of_link = || {
                    verdicts
                        .iter()
                        .filter(|verdict| verdict.link.as_ref() == named.then_some(name))
                };
                let link_rules = of_link().map(|verdict| (verdict.source, verdict.denied)).collect();
                deny_rules.insert((*index, port), link_rules);
            }
        }
        deny_rules
    }

    /// Returns the ports that eBPF should forward: none while nftables is in use, and only those whose tasks' locations
    /// are known.
    fn desired_ports(&self) -> PublishedSets {
        if !self.mesh.active || self.rules.applied().ports().next().is_none() {
            return PublishedSets::new();
        }
        let interfaces = self.endpoints().flat_map(|record| &record.layout.interfaces);
        let addresses_of = |interface: &'_ Interface| interface.addresses().map(|own| own.address).collect::<Vec<_>>();
        let mut links: BTreeMap<IpAddr, &str> = interfaces
            .flat_map(|interface| {
                addresses_of(interface)
                    .into_iter()
                    .map(|address| (address, interface.bridge.as_str()))
            })
            .collect();
        for network in self.networks.values().filter(|network| network.tunnel.is_some()) {
            let peers = self
                .peers
                .get(&network.spec.id)
                .into_iter()
                .flat_map(|peers| peers.keys());
            let peers = network.spec.with_paired_ipv6(peers.copied());
            links.extend(peers.map(|address| (address, network.bridge.as_str())));
        }
        let link_of = |address: &IpAddr| {
            let bridge = links.get(address)?;
            self.mesh.bridges.get(*bridge).map(|(index, _)| *index)
        };
        published_sets(self.rules.applied(), self.mesh.restricted_ports_max(), link_of)
    }
}

impl HostFirewall {
    fn from_chains(found: &[FoundChain]) -> Self {
        let others = || found.iter().filter(|chain| !chain.table.starts_with("shoal-"));
        let drop = others().any(|chain| chain.drops_forwarded);
        Self {
            drops_by_default: drop,
            has_rules: others().any(|chain| chain.filters && chain.uses > 0),
            ipsec: false,
        }
    }
}

/// Returns whether bridged packets pass through iptables (`br_netfilter`), as Docker and Kubernetes configure it.
fn bridged_packets_are_filtered() -> bool {
    std::fs::read_to_string("/proc/sys/net/bridge/bridge-nf-call-iptables").is_ok_and(|value| value.trim() == "1")
}

/// Derives from the nftables rules the ports that eBPF can forward. Of the ports with deny rules, only the first
/// `restricted_max` qualify.
fn published_sets(rules: &HostRules, restricted_max: usize, link_of: impl Fn(&IpAddr) -> Option<u32>) -> PublishedSets {
    let first_excess = rules.verdicts.keys().nth(restricted_max);
    let mesh_port = |port_key: FamilyPort| {
        let fits =
            |verdicts: &[PortVerdict]| first_excess.is_none_or(|excess| port_key < *excess) && fits_ebpf(verdicts);
        MeshPort::new(port_key).filter(|_| rules.verdicts.get(&port_key).is_none_or(|verdicts| fits(verdicts)))
    };
    let mut sets = PublishedSets::new();
    let room = EBPF_PORTS_MAX.saturating_sub(rules.host_ports.len());
    for (&(family, (protocol, _)), group) in &rules.services {
        let Some(link) = group.backends.first().and_then(&link_of) else {
            continue;
        };
        // eBPF requires all tasks to be on the same bridge; nftables handles the rest.
        if group.backends.iter().any(|other| link_of(other) != Some(link)) {
            continue;
        }
        let tasks: Rc<[IpAddr]> = group.backends.as_slice().into();
        let entry = |(port, target): (&u16, &u16)| {
            Some((
                mesh_port((family, (protocol, *port)))?,
                (PortEntry { target: *target, link }, Rc::clone(&tasks)),
            ))
        };
        sets.extend(group.ports.iter().filter_map(entry).take(room - sets.len()));
    }
    let of_container = |(&(address, port_key), &(task, target)): (&(Option<IpAddr>, FamilyPort), &Target)| {
        // Loopback clients do not arrive on any of these interfaces.
        let port = mesh_port(port_key).filter(|_| !address.is_some_and(|own| own.is_loopback()))?;
        let set = link_of(&task).map(|link| (PortEntry { target, link }, Rc::<[IpAddr]>::from([task])));
        // Add an empty entry for an address-specific port that nftables handles, so that it does not match the wildcard
        // entry.
        Some((
            MeshPort { address, ..port },
            set.or_else(|| address.map(|_| Default::default()))?,
        ))
    };
    sets.extend(rules.host_ports.iter().filter_map(of_container).take(EBPF_PORTS_MAX));
    sets
}

/// Returns whether eBPF can enforce these rules. It supports a limited number of IPv4 source subnets, and rules that
/// match every source.
fn fits_ebpf(verdicts: &[PortVerdict]) -> bool {
    let is_known = |verdict: &PortVerdict| verdict.source.address.is_ipv4() || verdict.source.prefix == 0;
    verdicts.len() <= VERDICTS_MAX
        && verdicts
            .iter()
            .all(|verdict| verdict.destination.is_none() && is_known(verdict))
}

fn failed(step: &'static str) -> impl FnOnce(EbpfError) -> NetworkError {
    move |error| NetworkError::Kernel {
        step: step.to_owned(),
        source: io::Error::other(error),
    }
}
