//! The host's nftables table: service ports, ports of individual containers, and egress.
//!
//! [`HostRules`] is the desired state. [`HostRules::rebuild`] recreates the table in one transaction, and
//! [`HostRules::difference`] updates it incrementally. Published ports without a backend are rejected explicitly, so
//! that a drop rule in the host firewall cannot make a client wait.
//!
//! A *range* is a subnet of containers together with its bridge. A *verdict* is the host firewall's decision on some
//! clients of a published port (see `host_deny_rules`). The *tunnel* is the WireGuard device of encrypted networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::model::{Cidr, PortProtocol};

use super::ast::ElementValue;
use super::ipv6_loopback::LOOPBACK_REPLY_MARK;
use super::isolation::LinkException;
use super::local::{LOOPBACK6, LocalRange, local_rules};
use super::service_ports::{for_family, group_changes};
use super::{
    Action, ChainHook, Change, Element, ElementBatch, Family, FamilyPort, Hook, IpFamily, Key, Match, PortGroup,
    PortVerdict, REFUSED_PORTS, Rule, SERVICES, SetKind, TARGET_PORTS, Transaction,
};
use crate::plan::TunnelDevice;

/// Address and port of a task.
pub(crate) type Target = (IpAddr, u16);

/// Where an individual container's port is published: the host address (`None` means all addresses) and the port.
type HostPortKey = (Option<IpAddr>, FamilyPort);

/// A subnet of containers and the bridge it is on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SourceRange {
    pub(crate) link: String,
    pub(crate) subnet: Cidr,
    /// Whether requests are masqueraded to the forwarding host's address, because replies could not otherwise find that
    /// host.
    pub(crate) masquerades_clients: bool,
}

/// The desired contents of the host's table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HostRules {
    /// The subnets of the gateway bridge and of the ingress network.
    pub(crate) ranges: Vec<SourceRange>,
    /// The subnets of the default bridge and of user-defined bridge networks. `local` builds most of their rules.
    pub(crate) locals: Vec<LocalRange>,
    /// Bridges whose containers must not reach each other, not even by using the host as a router.
    pub(crate) isolated: BTreeSet<String>,
    /// The connections that legacy links allow on those bridges.
    pub(crate) exceptions: Vec<LinkException>,
    /// The ports of individual containers.
    pub(crate) host_ports: BTreeMap<HostPortKey, Target>,
    /// The ports of services. No port is in two groups.
    pub(crate) services: BTreeMap<FamilyPort, PortGroup>,
    /// Restricts encrypted networks' packets to the tunnel device, and the tunnel device to those packets.
    pub(crate) tunnel: Option<TunnelGuard>,
    /// The VXLAN UDP port, which is exempt from conntrack. Each inner flow has its own outer source port and would
    /// otherwise take a conntrack entry on both hosts.
    pub(crate) overlay_port: Option<u16>,
    /// The host firewall's verdicts for the ports above.
    pub(crate) verdicts: BTreeMap<FamilyPort, Vec<PortVerdict>>,
}

/// Identifies the packets of encrypted networks and the only device on which they may arrive or leave.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TunnelGuard {
    pub(crate) device: String,
    /// UDP port of their VXLAN packets.
    pub(crate) port: u16,
}

/// The names of the IPv4 and IPv6 maps for the ports that individual containers publish on all host addresses.
pub(crate) const HOST_PORTS: [&str; 2] = ["host_ports", "host_ports6"];
/// The same for ports that are published on one host address.
pub(crate) const HOST_ADDRESS_PORTS: [&str; 2] = ["host_address_ports", "host_address_ports6"];
/// The names of the IPv4 and IPv6 chains that look a packet up in the port maps.
const PUBLISHED: [&str; 2] = ["published", "published6"];
/// The chain that DNATs incoming packets to published ports.
const DNAT_PREROUTING: &str = "arriving";
/// The chain that DNATs this host's own packets to published ports.
const DNAT_OUTPUT: &str = "opening";
/// The chain for source NAT.
const SNAT_POSTROUTING: &str = "leaving";
/// The chain that filters traffic to and from the container subnets before DNAT.
const FILTER_PREROUTING: &str = "guard";
/// The chain that keeps traffic out of the container subnets after DNAT.
const FILTER_FORWARD: &str = "entering";
/// The chain that rejects connections to ports without a backend.
const REJECT_INPUT: &str = "refusing";
/// The chain that confines encrypted networks to the WireGuard device.
const TUNNEL_FILTER: &str = "tunnel";
/// The chain that marks replies to ::1.
const LOOPBACK_REPLIES: &str = "homing";
/// The chain that mirrors the host firewall's deny rules. It runs after conntrack and before DNAT.
const DENY_CHAIN: &str = "refusing-some";
/// The chains for VXLAN packets. They run before conntrack.
const OVERLAY_IN: &str = "overlay-in";
const OVERLAY_OUT: &str = "overlay-out";
const OVERLAY_CHAINS: [&str; 2] = [OVERLAY_IN, OVERLAY_OUT];
/// The chain that drops VXLAN packets sent by containers.
const ANTI_SPOOF_CHAIN: &str = "forging";
/// The mark of packets that eBPF has DNATed and passed to the host's stack (see `mesh.bpf.c`).
const EBPF_DNAT_MARK: u32 = 0x5a00_0002;
/// The standard chain priorities, which `nft` calls `raw`, `dstnat` and `srcnat`. Lower ones run first. Conntrack runs
/// between `raw` and `dstnat`.
const PRIORITY_RAW: i32 = -300;
const PRIORITY_DNAT: i32 = -100;
const PRIORITY_SNAT: i32 = 100;
const PRIORITY_BEFORE_DNAT: i32 = PRIORITY_DNAT - 10;
const PRIORITY_AFTER_DNAT: i32 = PRIORITY_DNAT + 50;
/// A host firewall normally filters at priority 0.
const PRIORITY_BEFORE_HOST_FIREWALL: i32 = -10;
const LOOPBACK: Cidr = Cidr {
    address: IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)),
    prefix: 8,
};

impl HostRules {
    /// Returns a transaction that replaces any existing table of this name.
    pub(crate) fn rebuild(&self, table: &str) -> Transaction {
        // Adding an existing table succeeds but deleting a missing one fails, so add the table before deleting it.
        let mut changes = vec![Change::Table, Change::TableRemoved, Change::Table];
        changes.extend(skeleton());
        changes.extend(self.bridge_rules());
        changes.extend(local_rules(&self.locals));
        changes.extend(self.tunnel_rules());
        changes.extend(self.overlay_rules());
        if let Some(leak_rule) = self.leak_rule() {
            changes.push(leak_rule);
        }
        changes.extend(self.verdict_rules());
        changes.extend(HostRules::default().port_changes(self).into_iter().flatten());
        Transaction {
            family: Family::Inet,
            table: table.to_owned(),
            changes,
        }
    }

    /// Returns three transactions that turn this table into `newer`; some may be empty.
    ///
    /// 1. `prepare` creates chains and rules.
    /// 2. `switch` points the maps at them.
    /// 3. `clean_up` deletes unused chains.
    ///
    /// See [`vip_changes`](super::vip_changes) for why they are separate.
    pub(crate) fn difference(&self, newer: &HostRules, table: &str) -> [Transaction; 3] {
        let [mut prepare, switch, clean_up] = self.port_changes(newer);
        let has_same_isolation = self.isolated == newer.isolated && self.exceptions == newer.exceptions;
        if self.ranges != newer.ranges || self.locals != newer.locals || !has_same_isolation {
            for name in [FILTER_PREROUTING, FILTER_FORWARD, SNAT_POSTROUTING, ANTI_SPOOF_CHAIN] {
                prepare.push(Change::ChainEmptied { name: name.to_owned() });
            }
            prepare.extend(newer.bridge_rules());
            prepare.extend(local_rules(&newer.locals));
        }
        if self.tunnel != newer.tunnel {
            prepare.push(Change::ChainEmptied {
                name: TUNNEL_FILTER.to_owned(),
            });
            prepare.extend(newer.tunnel_rules());
        }
        if self.overlay_port != newer.overlay_port || self.tunnel != newer.tunnel {
            prepare.extend(OVERLAY_CHAINS.map(|name| Change::ChainEmptied { name: name.to_owned() }));
            prepare.extend(newer.overlay_rules());
            if let Some(leak_rule) = newer.leak_rule() {
                prepare.push(leak_rule);
            }
        }
        if self.verdicts != newer.verdicts {
            prepare.push(Change::ChainEmptied {
                name: DENY_CHAIN.to_owned(),
            });
            prepare.extend(newer.verdict_rules());
        }
        [prepare, switch, clean_up].map(|changes| Transaction {
            family: Family::Inet,
            table: table.to_owned(),
            changes,
        })
    }

    /// Returns each port of a service with its target port and its backends.
    pub(crate) fn service_ports(&self) -> impl Iterator<Item = (FamilyPort, u16, &[IpAddr])> {
        self.services.iter().flat_map(|(&(family, (protocol, _)), group)| {
            group
                .ports
                .iter()
                .map(move |(port, target)| ((family, (protocol, *port)), *target, &group.backends[..]))
        })
    }

    /// Returns the ports of services and containers.
    pub(crate) fn ports(&self) -> impl Iterator<Item = FamilyPort> {
        self.service_ports()
            .map(|(port, ..)| port)
            .chain(self.host_ports.keys().map(|(_, port)| *port))
    }

    /// Returns the UDP ports that are forwarded here and were not, or not in the same way, in `older`.
    pub(crate) fn udp_ports_added_to(&self, older: &HostRules) -> BTreeSet<u16> {
        let mut added = BTreeSet::new();
        for (id, group) in &self.services {
            let (_, (protocol, _)) = *id;
            if protocol != PortProtocol::Udp || group.backends.is_empty() {
                continue;
            }
            let older_group = older.services.get(id);
            let was_forwarded =
                older_group.is_some_and(|known| !known.backends.is_empty() && known.ports == group.ports);
            if !was_forwarded {
                added.extend(group.ports.keys().copied());
            }
        }
        for (binding, target) in &self.host_ports {
            let (_address, family_port) = *binding;
            let (_family, (protocol, port)) = family_port;
            if protocol == PortProtocol::Udp && older.host_ports.get(binding) != Some(target) {
                added.insert(port);
            }
        }
        added
    }

    /// Returns each chain's expected kernel use count: its rules plus the references to it.
    pub(crate) fn chains(&self) -> BTreeMap<String, u32> {
        let mut chains = BTreeMap::new();
        let mut add_uses = |name: &str, count| *chains.entry(name.to_owned()).or_insert(0) += count;
        // The table's name does not affect its changes.
        for change in self.rebuild("").changes {
            match change {
                Change::Chain { name, .. } => add_uses(&name, 0),
                Change::Rule(rule) => {
                    add_uses(&rule.chain, 1);
                    if let Action::Jump(chain) = &rule.action {
                        add_uses(chain, 1);
                    }
                }
                Change::Elements { elements, .. } => {
                    for element in elements {
                        if let ElementValue::Chain(chain) = &element.value {
                            add_uses(chain, 1);
                        }
                    }
                }
                _ => {}
            }
        }
        chains
    }

    /// Returns the changes to published ports, in the three phases of [`Self::difference`].
    fn port_changes(&self, newer: &HostRules) -> [Vec<Change>; 3] {
        let mut batch = ElementBatch::default();
        for (binding, target) in &self.host_ports {
            if newer.host_ports.get(binding) != Some(target) {
                batch.removed(host_port_set(*binding), host_port_element(*binding, *target));
            }
        }
        for (binding, target) in &newer.host_ports {
            if self.host_ports.get(binding) != Some(target) {
                batch.added(host_port_set(*binding), host_port_element(*binding, *target));
            }
        }
        let [prepare, mut switch, clean_up] = group_changes(&self.services, &newer.services, &mut batch);
        switch.extend(batch.changes());
        [prepare, switch, clean_up]
    }

    /// Returns the rules that accept encrypted networks' packets only from the tunnel, and nothing else from it.
    fn tunnel_rules(&self) -> Vec<Change> {
        let Some(guard) = &self.tunnel else { return Vec::new() };
        let encrypted = |link: Match| {
            vec![
                link,
                Match::Transport(PortProtocol::Udp),
                Match::DestinationPort(guard.port),
            ]
        };
        let from_tunnel = Match::InLink(guard.device.clone());
        let from_elsewhere = Match::InLinkNot(guard.device.clone());
        vec![
            rule(TUNNEL_FILTER, encrypted(from_elsewhere), Action::Drop),
            rule(TUNNEL_FILTER, encrypted(from_tunnel.clone()), Action::Accept),
            rule(TUNNEL_FILTER, vec![from_tunnel], Action::Drop),
        ]
    }

    /// Keeps encrypted networks' packets from leaving by a default route while the tunnel's own route is missing.
    fn leak_rule(&self) -> Option<Change> {
        let guard = self.tunnel.as_ref()?;
        let matches = vec![
            Match::OutLinkNot(guard.device.clone()),
            Match::Ipv6,
            Match::DestinationIn(TunnelDevice::PREFIX),
            Match::Transport(PortProtocol::Udp),
            Match::DestinationPort(guard.port),
        ];
        Some(rule(OVERLAY_OUT, matches, Action::Drop))
    }

    /// Returns the rules that exempt VXLAN packets from conntrack and check them for spoofing.
    fn overlay_rules(&self) -> Vec<Change> {
        let udp_to = |port| vec![Match::Transport(PortProtocol::Udp), Match::DestinationPort(port)];
        let Some(vxlan_port) = self.overlay_port else {
            return Vec::new();
        };
        let mut changes = Vec::new();
        for port in TunnelDevice::unencrypted_ports(vxlan_port) {
            let check_spoofing = Action::Jump(ANTI_SPOOF_CHAIN.to_owned());
            changes.push(rule(OVERLAY_IN, udp_to(port), check_spoofing));
        }
        for chain in OVERLAY_CHAINS {
            changes.push(rule(chain, udp_to(vxlan_port), Action::Untracked));
        }
        changes
    }

    /// Drops containers' packets to a VXLAN port on any host, because they could inject any frame into any network.
    fn anti_spoof_rules(&self) -> Vec<Change> {
        let locals = self.locals.iter().map(|range| &range.link);
        let links: BTreeSet<&String> = self.ranges.iter().map(|range| &range.link).chain(locals).collect();
        links
            .into_iter()
            .map(|link| rule(ANTI_SPOOF_CHAIN, vec![Match::InLink(link.clone())], Action::Drop))
            .collect()
    }

    /// Mirrors the host firewall's rules for published ports, which are DNATed before the firewall sees them. Loopback
    /// traffic comes from the host itself and is exempt. Consecutive ports with the same verdicts share their rules.
    fn verdict_rules(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        let mut ports = self.verdicts.iter().peekable();
        while let Some((family_port, verdicts)) = ports.next() {
            let (family, (protocol, first)) = *family_port;
            // Extend the range for as long as the next port has the same verdicts.
            let mut last = first;
            while let Some(next) = last.checked_add(1) {
                let adjacent_port: FamilyPort = (family, (protocol, next));
                if ports.peek() != Some(&(&adjacent_port, verdicts)) {
                    break;
                }
                ports.next();
                last = next;
            }
            let port = if first == last {
                Match::DestinationPort(first)
            } else {
                Match::DestinationPorts(first, last)
            };
            for verdict in verdicts {
                changes.push(verdict_rule(verdict, family, protocol, port.clone()));
            }
        }
        changes
    }

    /// Returns the rules that depend on the set of bridges.
    fn bridge_rules(&self) -> Vec<Change> {
        let mut changes = self.anti_spoof_rules();
        for range in self.ranges.iter().filter(|range| range.subnet.address.is_ipv4()) {
            // Bridges have `route_localnet` enabled for the host's own clients. Containers must not exploit it.
            let matches = vec![
                Match::InLink(range.link.clone()),
                Match::Ipv4,
                Match::DestinationIn(LOOPBACK),
            ];
            changes.push(rule(FILTER_PREROUTING, matches, Action::Drop));
        }
        changes.extend(self.forward_rules());
        changes.extend(self.masquerade_rules());
        changes
    }

    /// Returns the rules that filter forwarded packets. The first match wins, so each exception precedes its drop rule.
    fn forward_rules(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        // Published ports are the only way in, even for a sender that has a route to the container subnets.
        for allowed in [Match::Reply, Match::Translated, Match::MarkedAs(EBPF_DNAT_MARK)] {
            changes.push(rule(FILTER_FORWARD, vec![allowed], Action::Accept));
        }
        for link in self.ranges.iter().map(|range| &range.link).collect::<BTreeSet<_>>() {
            changes.push(rule(
                FILTER_FORWARD,
                vec![Match::OutLink(link.clone()), Match::InLinkNot(link.clone())],
                Action::Drop,
            ));
        }
        // On an isolated bridge, only containers with a legacy link (`--link`) may reach each other.
        let linked = self.exceptions.iter().flat_map(LinkException::packets);
        changes.extend(linked.map(|matches| rule(FILTER_FORWARD, matches, Action::Accept)));
        for link in &self.isolated {
            let matches = vec![Match::InLink(link.clone()), Match::OutLink(link.clone())];
            changes.push(rule(FILTER_FORWARD, matches, Action::Drop));
        }
        changes
    }

    /// Returns the rules that masquerade egress traffic, and those clients of published ports whose replies would not
    /// pass through this host's NAT otherwise.
    fn masquerade_rules(&self) -> Vec<Change> {
        let mut changes = vec![rule(
            SNAT_POSTROUTING,
            vec![Match::OutLink("lo".to_owned())],
            Action::Accept,
        )];
        for range in &self.ranges {
            let outside = Match::OutLinkNot(range.link.clone());
            let family = IpFamily::of(range.subnet.address);
            changes.push(rule(
                SNAT_POSTROUTING,
                vec![family.packet_match(), Match::SourceIn(range.subnet), outside],
                Action::Masquerade,
            ));
            if range.masquerades_clients {
                let matches = vec![
                    Match::OutLink(range.link.clone()),
                    family.packet_match(),
                    Match::Translated,
                ];
                changes.push(rule(SNAT_POSTROUTING, matches, Action::Masquerade));
                continue;
            }
            // A reply to a container on the same bridge, or to a loopback address, would bypass this host's NAT.
            let loopback = if family == IpFamily::V4 { LOOPBACK } else { LOOPBACK6 };
            for source in [range.subnet, loopback] {
                let to_bridge = Match::OutLink(range.link.clone());
                let matches = vec![
                    to_bridge,
                    family.packet_match(),
                    Match::SourceIn(source),
                    Match::Translated,
                ];
                changes.push(rule(SNAT_POSTROUTING, matches, Action::Masquerade));
            }
        }
        changes
    }
}

/// Returns the rule that applies one verdict to new connections to `ports`.
fn verdict_rule(verdict: &PortVerdict, family: IpFamily, protocol: PortProtocol, ports: Match) -> Change {
    let mut matches = Vec::new();
    if let Some(link) = &verdict.link {
        matches.push(Match::InLink(link.clone()));
    }
    matches.extend([Match::InLinkNot("lo".to_owned()), Match::New, Match::DestinationLocal]);
    matches.push(family.packet_match());
    if verdict.source.prefix > 0 {
        matches.push(Match::SourceIn(verdict.source));
    }
    if let Some(destination) = verdict.destination {
        matches.push(Match::DestinationIn(destination));
    }
    matches.extend([Match::Transport(protocol), ports]);
    let action = if verdict.denied { Action::Drop } else { Action::Accept };
    rule(DENY_CHAIN, matches, action)
}

/// Returns the chains, sets and rules that always exist.
fn skeleton() -> Vec<Change> {
    let mut changes = vec![
        nat_chain(DNAT_PREROUTING, Hook::Prerouting, PRIORITY_DNAT),
        nat_chain(DNAT_OUTPUT, Hook::Output, PRIORITY_DNAT),
        nat_chain(SNAT_POSTROUTING, Hook::Postrouting, PRIORITY_SNAT),
        filter_chain(FILTER_PREROUTING, Hook::Prerouting, PRIORITY_RAW),
        filter_chain(FILTER_FORWARD, Hook::Forward, PRIORITY_BEFORE_HOST_FIREWALL),
        filter_chain(TUNNEL_FILTER, Hook::Prerouting, PRIORITY_RAW),
        filter_chain(REJECT_INPUT, Hook::Input, PRIORITY_BEFORE_HOST_FIREWALL),
        filter_chain(DENY_CHAIN, Hook::Prerouting, PRIORITY_BEFORE_DNAT),
        filter_chain(OVERLAY_IN, Hook::Prerouting, PRIORITY_RAW),
        filter_chain(OVERLAY_OUT, Hook::Output, PRIORITY_RAW),
        Change::Chain {
            name: ANTI_SPOOF_CHAIN.to_owned(),
            hook: None,
        },
        // Never DNAT incoming packets for loopback addresses, even if other software lets them in. They are for local
        // clients only.
        rule(
            DNAT_PREROUTING,
            vec![Match::Ipv4, Match::DestinationIn(LOOPBACK)],
            Action::Accept,
        ),
        // If replies are translated back to ::1 before they leave a bridge, mark them for forwarding to loopback.
        filter_chain(LOOPBACK_REPLIES, Hook::Prerouting, PRIORITY_AFTER_DNAT),
        rule(
            LOOPBACK_REPLIES,
            vec![Match::Ipv6, Match::DestinationIn(LOOPBACK6), Match::Reply],
            Action::Mark(LOOPBACK_REPLY_MARK),
        ),
    ];
    changes.extend(IpFamily::BOTH.into_iter().flat_map(family_skeleton));
    changes
}

/// Returns the part of the skeleton for one IP family.
fn family_skeleton(family: IpFamily) -> [Change; 13] {
    let services = for_family(family, SERVICES);
    let refused = for_family(family, REFUSED_PORTS);
    let ports = for_family(family, HOST_PORTS);
    let address_ports = for_family(family, HOST_ADDRESS_PORTS);
    let published = for_family(family, PUBLISHED);
    let to_this_host = || vec![family.packet_match(), Match::DestinationLocal];
    [
        Change::Set {
            name: services,
            kind: SetKind::PortChains,
        },
        Change::Set {
            name: for_family(family, TARGET_PORTS),
            kind: SetKind::PortPorts,
        },
        Change::Set {
            name: refused,
            kind: SetKind::Ports,
        },
        Change::Set {
            name: ports,
            kind: SetKind::PortTargets(family),
        },
        Change::Set {
            name: address_ports,
            kind: SetKind::AddressPortTargets(family),
        },
        Change::Chain {
            name: published.to_owned(),
            hook: None,
        },
        // The family match is redundant, but without it `nft` cannot load its own listing of this rule.
        rule(
            published,
            vec![family.packet_match()],
            Action::TranslateAddressTo(family, address_ports),
        ),
        rule(published, Vec::new(), Action::TranslateTo(family, ports)),
        rule(published, Vec::new(), Action::GotoChainOf(services)),
        rule(DNAT_PREROUTING, to_this_host(), Action::Jump(published.to_owned())),
        rule(DNAT_OUTPUT, to_this_host(), Action::Jump(published.to_owned())),
        rule(
            REJECT_INPUT,
            vec![
                Match::New,
                Match::Transport(PortProtocol::Tcp),
                family.packet_match(),
                Match::PortIn(refused),
            ],
            Action::Reset,
        ),
        rule(
            REJECT_INPUT,
            vec![Match::New, family.packet_match(), Match::PortIn(refused)],
            Action::Unreachable,
        ),
    ]
}

fn nat_chain(name: &str, hook: Hook, priority: i32) -> Change {
    Change::Chain {
        name: name.to_owned(),
        hook: Some(ChainHook {
            hook,
            priority,
            is_nat: true,
        }),
    }
}

fn filter_chain(name: &str, hook: Hook, priority: i32) -> Change {
    Change::Chain {
        name: name.to_owned(),
        hook: Some(ChainHook {
            hook,
            priority,
            is_nat: false,
        }),
    }
}

fn rule(chain: impl Into<String>, matches: Vec<Match>, action: Action) -> Change {
    Change::Rule(Rule {
        chain: chain.into(),
        matches,
        action,
    })
}

/// Returns the name of the map that holds a binding.
fn host_port_set((address, family_port): HostPortKey) -> &'static str {
    let (family, _) = family_port;
    match address {
        Some(_) => for_family(family, HOST_ADDRESS_PORTS),
        None => for_family(family, HOST_PORTS),
    }
}

fn host_port_element((address, family_port): HostPortKey, target: Target) -> Element {
    let (_, (protocol, port)) = family_port;
    let key = match address {
        Some(address) => Key::AddressPort(address, protocol, port),
        None => Key::Port(protocol, port),
    };
    let (target_address, target_port) = target;
    Element::new(key).with(ElementValue::Target(target_address, target_port))
}
