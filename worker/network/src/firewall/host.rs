//! The table of the host: published ports, ports of single containers, egress.
//!
//! [`HostRules`] is the wish; [`HostRules::whole`] builds the table anew in one transaction, [`HostRules::difference`]
//! changes what changed. Published ports that have no backend are refused at once, by name, so that no filter of the
//! host makes a client wait.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::model::{Cidr, PortProtocol};

use super::homing::HOMING_MARK;
use super::local::{LOOPBACK6, LocalRange, local_rules};
use super::statement::ElementValue;
use super::{
    Action, ChainHook, Change, Element, ElementBatch, Family, Hook, IpFamily, Key, Match, PortVerdict, Rule, SetKind,
    Transaction,
};
use crate::config::stable_hash;
use crate::error::protocol_name;
use crate::plan::TunnelPlace;

/// Transport and port.
pub(crate) type PortKey = (PortProtocol, u16);

/// A port of the host as clients of one family come to it.
pub(crate) type Front = (IpFamily, PortKey);

/// Address and port of a task.
pub(crate) type Target = (IpAddr, u16);

/// A subnet of containers and the bridge it is on.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SourceRange {
    pub(crate) link: String,
    pub(crate) subnet: Cidr,
    /// Answers from there can't find the host that a client spoke to, so requests bear that host's address.
    pub(crate) hides_clients: bool,
}

/// All that the host's table should do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct HostRules {
    /// Bridges that this host has an address on.
    pub(crate) ranges: Vec<SourceRange>,
    /// Bridges of this host's own.
    pub(crate) locals: Vec<LocalRange>,
    /// Bridges whose containers must not reach each other, not even by using the host as a router.
    pub(crate) isolated: BTreeSet<String>,
    /// Host ports of single containers, by address of the host (`None`: all).
    pub(crate) host_ports: BTreeMap<(Option<IpAddr>, Front), Target>,
    /// Published ports; where no target is, connections are refused.
    pub(crate) services: BTreeMap<Front, Vec<Target>>,
    /// Packets of encrypted networks come by the tunnel's device or not at all, and by it comes nothing else.
    pub(crate) tunnel: Option<TunnelGuard>,
    /// UDP port of overlay traffic. Every flow inside has a source port of its own outside, and each would be a
    /// connection in the host's table, on both hosts.
    pub(crate) overlay_port: Option<u16>,
    /// Who may not reach which of the ports above, by the host's own filters.
    pub(crate) verdicts: BTreeMap<Front, Vec<PortVerdict>>,
}

/// What packets of encrypted networks look like, and the only device that they may come by.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TunnelGuard {
    pub(crate) device: String,
    /// UDP port of their VXLAN packets.
    pub(crate) port: u16,
}

/// Published ports that lead somewhere, and those that are refused, for each family.
pub(crate) const SERVICES: [&str; 2] = ["services", "services6"];
pub(crate) const REFUSED_PORTS: [&str; 2] = ["refused", "refused6"];
/// Ports of single containers, at all addresses of the host and at one.
pub(crate) const HOST_PORTS: [&str; 2] = ["host_ports", "host_ports6"];
pub(crate) const HOST_ADDRESS_PORTS: [&str; 2] = ["host_address_ports", "host_address_ports6"];
const PUBLISHED: [&str; 2] = ["published", "published6"];
/// After the connection is known, before its destination is translated.
const REFUSING_SOME: &str = "refusing-some";
/// Before the kernel looks for a packet's connection.
const OVERLAY_CHAINS: [&str; 2] = ["overlay-in", "overlay-out"];
/// What is sent to a port of tunnels.
const FORGING: &str = "forging";
/// The mark of packets that programs have led to a task and left to the host's stack: `mesh.bpf.c`.
const LED_MARK: u32 = 0x5a00_0002;
const LOOPBACK: Cidr = Cidr { address: IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), prefix: 8 };

impl HostRules {
    /// Builds the table, whatever is there now under its name.
    pub(crate) fn whole(&self, table: &str) -> Transaction {
        // Making a table that exists is no error, removing one that does not is: so the table is made first.
        let mut changes = vec![Change::Table, Change::TableRemoved, Change::Table];
        changes.extend(frame());
        changes.extend(self.range_rules());
        changes.extend(local_rules(&self.locals));
        changes.extend(self.tunnel_rules());
        changes.extend(self.overlay_rules());
        changes.extend(self.verdict_rules());
        changes.extend(HostRules::default().port_changes(self).into_iter().flatten());
        Transaction { family: Family::Inet, table: table.to_owned(), changes }
    }

    /// What leads from the table of `self` to the table of `newer`, in three steps that are each taken whole, for the
    /// reason that [`NameRules::difference`](super::NameRules::difference) gives. Steps of nothing are among them.
    pub(crate) fn difference(&self, newer: &HostRules, table: &str) -> [Transaction; 3] {
        let [mut changes, named, removed] = self.port_changes(newer);
        if (&self.ranges, &self.locals, &self.isolated) != (&newer.ranges, &newer.locals, &newer.isolated) {
            changes.extend(
                ["guard", "entering", "leaving", FORGING].map(|name| Change::ChainEmptied { name: name.to_owned() }),
            );
            changes.extend(newer.range_rules());
            changes.extend(local_rules(&newer.locals));
        }
        if self.tunnel != newer.tunnel {
            changes.push(Change::ChainEmptied { name: "tunnel".to_owned() });
            changes.extend(newer.tunnel_rules());
        }
        if self.overlay_port != newer.overlay_port {
            changes.extend(OVERLAY_CHAINS.map(|name| Change::ChainEmptied { name: name.to_owned() }));
            changes.extend(newer.overlay_rules());
        }
        if self.verdicts != newer.verdicts {
            changes.push(Change::ChainEmptied { name: REFUSING_SOME.to_owned() });
            changes.extend(newer.verdict_rules());
        }
        [changes, named, removed].map(|changes| Transaction { family: Family::Inet, table: table.to_owned(), changes })
    }

    /// The table's chains and the kernel's count of what uses each: its rules, and references to it.
    pub(crate) fn chains(&self) -> BTreeMap<String, u32> {
        let mut chains = BTreeMap::new();
        let mut uses = |name: &str, count| *chains.entry(name.to_owned()).or_insert(0) += count;
        for change in self.whole("").changes {
            match change {
                Change::Chain { name, .. } => uses(&name, 0),
                Change::Rule(rule) => {
                    uses(&rule.chain, 1);
                    if let Action::Jump(chain) = &rule.action {
                        uses(chain, 1);
                    }
                }
                Change::Elements { elements, .. } => {
                    for element in elements {
                        if let ElementValue::Chain(chain) = &element.value {
                            uses(chain, 1);
                        }
                    }
                }
                _ => {}
            }
        }
        chains
    }

    /// Chains that nothing names yet, then what names them, then chains that nothing names any more.
    fn port_changes(&self, newer: &HostRules) -> [Vec<Change>; 3] {
        let mut batch = ElementBatch::default();
        let mut chains_removed = Vec::new();
        let mut prepared = Vec::new();
        for ((address, key), target) in &self.host_ports {
            if newer.host_ports.get(&(*address, *key)) != Some(target) {
                batch.removed(host_port_set(*address, *key), host_port_element(*address, *key, *target));
            }
        }
        for ((address, key), target) in &newer.host_ports {
            if self.host_ports.get(&(*address, *key)) != Some(target) {
                batch.added(host_port_set(*address, *key), host_port_element(*address, *key, *target));
            }
        }
        for (key, targets) in &self.services {
            if newer.services.get(key) == Some(targets) {
                continue;
            }
            if targets.is_empty() {
                batch.removed(of(key.0, REFUSED_PORTS), Element::new(port_key(*key)));
            } else {
                batch.removed(of(key.0, SERVICES), service_element(*key, targets));
                chains_removed.push(Change::ChainRemoved { name: chain_name(*key, targets) });
            }
        }
        for (key, targets) in &newer.services {
            if self.services.get(key) == Some(targets) {
                continue;
            }
            if targets.is_empty() {
                batch.added(of(key.0, REFUSED_PORTS), Element::new(port_key(*key)));
                continue;
            }
            let chain = chain_name(*key, targets);
            prepared.push(Change::Chain { name: chain.clone(), hook: None });
            prepared.push(rule(chain, Vec::new(), Action::Balance(targets.clone())));
            batch.added(of(key.0, SERVICES), service_element(*key, targets));
        }
        [prepared, batch.changes().collect(), chains_removed]
    }

    /// Rules by which packets of encrypted networks come by the tunnel alone, and nothing else comes by it.
    fn tunnel_rules(&self) -> Vec<Change> {
        let Some(guard) = &self.tunnel else { return Vec::new() };
        let sealed = || vec![Match::Transport(PortProtocol::Udp), Match::DestinationPort(guard.port)];
        let by_tunnel = Match::InLink(guard.device.clone());
        vec![
            rule("tunnel", [vec![Match::InLinkNot(guard.device.clone())], sealed()].concat(), Action::Drop),
            rule("tunnel", [vec![by_tunnel.clone()], sealed()].concat(), Action::Accept),
            rule("tunnel", vec![by_tunnel], Action::Drop),
        ]
    }

    /// Tunnels between hosts are no connections of the host's.
    fn overlay_rules(&self) -> Vec<Change> {
        let to = |port| vec![Match::Transport(PortProtocol::Udp), Match::DestinationPort(port)];
        let Some(port) = self.overlay_port else { return Vec::new() };
        let guarded = |port| rule(OVERLAY_CHAINS[0], to(port), Action::Jump(FORGING.to_owned()));
        let untracked = OVERLAY_CHAINS.map(|chain| rule(chain, to(port), Action::Untracked));
        [TunnelPlace::clear_ports(port).map(guarded), untracked].concat()
    }

    /// With a datagram to a tunnel's port, of its host or another, a container could put any frame on any network.
    fn forging_rules(&self) -> Vec<Change> {
        let locals = self.locals.iter().map(|range| &range.link);
        let links: BTreeSet<&String> = self.ranges.iter().map(|range| &range.link).chain(locals).collect();
        links.into_iter().map(|link| rule(FORGING, vec![Match::InLink(link.clone())], Action::Drop)).collect()
    }

    /// What the host's filters say of ports that are translated before they are asked. Who came by loopback is the host.
    fn verdict_rules(&self) -> Vec<Change> {
        let mut changes = Vec::new();
        for ((family, (protocol, port)), verdicts) in &self.verdicts {
            for verdict in verdicts {
                let mut matches: Vec<Match> = verdict.link.iter().cloned().map(Match::InLink).collect();
                matches.extend([Match::InLinkNot("lo".to_owned()), Match::New, Match::DestinationLocal]);
                matches.push(family.packets());
                matches.extend(Some(verdict.source).filter(|source| source.prefix > 0).map(Match::SourceIn));
                matches.extend(verdict.destination.map(Match::DestinationIn));
                matches.extend([Match::Transport(*protocol), Match::DestinationPort(*port)]);
                let action = if verdict.refused { Action::Drop } else { Action::Accept };
                changes.push(rule(REFUSING_SOME, matches, action));
            }
        }
        changes
    }

    /// Rules that depend on which bridges there are.
    fn range_rules(&self) -> Vec<Change> {
        let mut changes = self.forging_rules();
        for range in self.ranges.iter().filter(|range| range.subnet.address.is_ipv4()) {
            // Bridges route loopback addresses for the host's own clients; nobody else may use that.
            let matches = vec![Match::InLink(range.link.clone()), Match::Ipv4, Match::DestinationIn(LOOPBACK)];
            changes.push(rule("guard", matches, Action::Drop));
        }
        // Published ports are the only way in, also for who has a route to containers' addresses.
        for known in [Match::Reply, Match::Translated, Match::MarkedAs(LED_MARK)] {
            changes.push(rule("entering", vec![known], Action::Accept));
        }
        for link in self.ranges.iter().map(|range| &range.link).collect::<BTreeSet<_>>() {
            changes.push(rule(
                "entering",
                vec![Match::OutLink(link.clone()), Match::InLinkNot(link.clone())],
                Action::Drop,
            ));
        }
        for link in &self.isolated {
            let matches = vec![Match::InLink(link.clone()), Match::OutLink(link.clone())];
            changes.push(rule("entering", matches, Action::Drop));
        }
        changes.push(rule("leaving", vec![Match::OutLink("lo".to_owned())], Action::Accept));
        for range in &self.ranges {
            let outside = Match::OutLinkNot(range.link.clone());
            let family = IpFamily::of(range.subnet.address);
            changes.push(rule(
                "leaving",
                vec![family.packets(), Match::SourceIn(range.subnet), outside],
                Action::Masquerade,
            ));
            if range.hides_clients {
                let matches = vec![Match::OutLink(range.link.clone()), family.packets(), Match::Translated];
                changes.push(rule("leaving", matches, Action::Masquerade));
                continue;
            }
            let loopback = if family == IpFamily::V4 { LOOPBACK } else { LOOPBACK6 };
            for source in [range.subnet, loopback] {
                let back = Match::OutLink(range.link.clone());
                let matches = vec![back, family.packets(), Match::SourceIn(source), Match::Translated];
                changes.push(rule("leaving", matches, Action::Masquerade));
            }
        }
        changes
    }
}

/// Chains, sets and rules that are always there.
fn frame() -> Vec<Change> {
    let base = |name: &str, hook: Hook, priority: i32, translates: bool| Change::Chain {
        name: name.to_owned(),
        hook: Some(ChainHook { hook, priority, translates }),
    };
    let mut frame = vec![
        base("arriving", Hook::Prerouting, -100, true),
        base("opening", Hook::Output, -100, true),
        base("leaving", Hook::Postrouting, 100, true),
        base("guard", Hook::Prerouting, -300, false),
        base("entering", Hook::Forward, -10, false),
        base("tunnel", Hook::Prerouting, -300, false),
        base("refusing", Hook::Input, -10, false),
        base(REFUSING_SOME, Hook::Prerouting, -110, false),
        base(OVERLAY_CHAINS[0], Hook::Prerouting, -300, false),
        base(OVERLAY_CHAINS[1], Hook::Output, -300, false),
        Change::Chain { name: FORGING.to_owned(), hook: None },
        // Not even where another lets loopback addresses in: they are the host's own clients' alone.
        rule("arriving", vec![Match::Ipv4, Match::DestinationIn(LOOPBACK)], Action::Accept),
        // Where their addresses are translated back before they leave a bridge, answers for ::1 go on by loopback.
        base("homing", Hook::Prerouting, -50, false),
        rule("homing", vec![Match::Ipv6, Match::DestinationIn(LOOPBACK6), Match::Reply], Action::Mark(HOMING_MARK)),
    ];
    frame.extend(IpFamily::BOTH.into_iter().flat_map(family_frame));
    frame
}

/// What of it is for the clients of one family.
fn family_frame(family: IpFamily) -> [Change; 12] {
    let [services, refused, ports, address_ports, published] =
        [SERVICES, REFUSED_PORTS, HOST_PORTS, HOST_ADDRESS_PORTS, PUBLISHED].map(|names| of(family, names));
    let to_this_host = || vec![family.packets(), Match::DestinationLocal];
    let is_refused = |first: &[Match]| [first, &[family.packets(), Match::PortIn(refused)]].concat();
    [
        Change::Set { name: services, kind: SetKind::PortChains },
        Change::Set { name: refused, kind: SetKind::Ports },
        Change::Set { name: ports, kind: SetKind::PortTargets(family) },
        Change::Set { name: address_ports, kind: SetKind::AddressPortTargets(family) },
        Change::Chain { name: published.to_owned(), hook: None },
        rule(published, Vec::new(), Action::TranslateAddressTo(family, address_ports)),
        rule(published, Vec::new(), Action::TranslateTo(family, ports)),
        rule(published, Vec::new(), Action::GotoChainOf(services)),
        rule("arriving", to_this_host(), Action::Jump(published.to_owned())),
        rule("opening", to_this_host(), Action::Jump(published.to_owned())),
        rule("refusing", is_refused(&[Match::New, Match::Transport(PortProtocol::Tcp)]), Action::Reset),
        rule("refusing", is_refused(&[Match::New]), Action::Unreachable),
    ]
}

/// The name of one family's.
fn of(family: IpFamily, [of_ipv4, of_ipv6]: [&'static str; 2]) -> &'static str {
    match family {
        IpFamily::V4 => of_ipv4,
        IpFamily::V6 => of_ipv6,
    }
}

fn rule(chain: impl Into<String>, matches: Vec<Match>, action: Action) -> Change {
    Change::Rule(Rule { chain: chain.into(), matches, action })
}

/// Every set of targets has a chain of its own. At most 22 characters: the bound of elements in a message counts on it.
/// Should two sets of a port ever have one name, the table refuses a step and is built anew.
fn chain_name((_, (protocol, port)): Front, targets: &[Target]) -> String {
    let text: String = targets.iter().map(|(address, port)| format!("{address} {port} ")).collect();
    format!("to_{}_{port}_{:08x}", protocol_name(protocol), stable_hash(text.as_bytes()) as u32)
}

fn port_key((_, (protocol, port)): Front) -> Key {
    Key::Port(protocol, port)
}

fn service_element(front: Front, targets: &[Target]) -> Element {
    Element::new(port_key(front)).with(ElementValue::Chain(chain_name(front, targets)))
}

fn host_port_set(address: Option<IpAddr>, (family, _): Front) -> &'static str {
    of(family, if address.is_some() { HOST_ADDRESS_PORTS } else { HOST_PORTS })
}

fn host_port_element(address: Option<IpAddr>, front: Front, target: Target) -> Element {
    let (_, (protocol, port)) = front;
    let key = address.map_or(port_key(front), |address| Key::AddressPort(address, protocol, port));
    Element::new(key).with(ElementValue::Target(target.0, target.1))
}
