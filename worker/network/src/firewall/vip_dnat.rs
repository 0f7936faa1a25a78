//! The table in a container's namespace that DNATs virtual IPs to tasks and port 53 to the resolver.
//!
//! A connection to a virtual IP is translated in the client's namespace, so its packets go straight to the task and
//! keep the client's address. Connections to a virtual IP without backends are rejected immediately.

use std::net::{IpAddr, Ipv4Addr};

use shoal_collections::SortedMap;
use shoal_proto::model::{Cidr, PortProtocol};

use super::ast::ElementValue;
use super::{
    Action, ChainHook, Change, Element, ElementBatch, Family, Hook, IpFamily, Key, Match, Rule, SetKind, Transaction,
};
use crate::config::stable_hash;

/// The desired contents of one namespace's table.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct VipRules {
    /// The ports that the resolver listens on.
    pub(crate) resolver: Option<ResolverPorts>,
    /// Maps each virtual IP to its backends. If the list is empty, connections are refused.
    pub(crate) vips: SortedMap<IpAddr, Vec<IpAddr>>,
}

/// The ephemeral ports of the resolver on 127.0.0.11 in the namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResolverPorts {
    pub(crate) udp: u16,
    pub(crate) tcp: u16,
}

impl ResolverPorts {
    /// The name server address given to containers.
    pub(crate) const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
}

/// The namespace belongs to one container, so the table name needs no tag.
pub(crate) const VIP_TABLE: &str = "shoal-names";
const RESOLVING: &str = "resolving";
/// The names, per IP family, of the map of virtual IPs with backends and the set of rejected ones.
pub(crate) const VIPS: [(IpFamily, &str); 2] = [(IpFamily::V4, "vips"), (IpFamily::V6, "vips6")];
pub(crate) const REFUSED: [(IpFamily, &str); 2] = [(IpFamily::V4, "refused"), (IpFamily::V6, "refused6")];
const DNS: u16 = 53;

impl VipRules {
    /// Returns a transaction that replaces any existing table of this name.
    pub(crate) fn rebuild(&self) -> Transaction {
        let mut changes = vec![Change::Table, Change::TableRemoved, Change::Table];
        changes.extend(skeleton());
        changes.extend(VipRules::default().changes(self).into_iter().flatten());
        transaction(changes)
    }

    /// Returns three transactions that turn this table into `newer`: create the new chains, update the elements that
    /// refer to chains, and delete the unused chains.
    ///
    /// A single transaction could lose a packet, because the kernel activates its rule changes before its element
    /// changes. For a moment, a new rule would find nothing in its map, and an address would point to a chain without
    /// rules. A connection that started at that moment would stay untranslated.
    pub(crate) fn difference(&self, newer: &VipRules) -> [Transaction; 3] {
        self.changes(newer).map(transaction)
    }

    /// Returns a transaction that redirects port 53 to the resolver and leaves the rest of the table unchanged.
    pub(crate) fn redirect_dns(ports: ResolverPorts) -> Transaction {
        let emptied = Change::ChainEmptied { name: RESOLVING.to_owned() };
        transaction(std::iter::once(emptied).chain(resolver_rules(&ports)).collect())
    }

    fn changes(&self, newer: &VipRules) -> [Vec<Change>; 3] {
        let mut prepared = Vec::new();
        if self.resolver != newer.resolver {
            prepared.push(Change::ChainEmptied { name: RESOLVING.to_owned() });
            prepared.extend(newer.resolver.iter().flat_map(resolver_rules));
        }
        let mut batch = ElementBatch::default();
        let mut chains_removed = Vec::new();
        for (vip, tasks) in &self.vips {
            if newer.vips.get(vip) == Some(tasks) {
                continue;
            }
            if tasks.is_empty() {
                batch.removed(of_family(REFUSED, *vip), Element::new(Key::Address(*vip)));
            } else {
                batch.removed(of_family(VIPS, *vip), element(*vip, tasks));
                chains_removed.push(Change::ChainRemoved { name: chain_name(*vip, tasks) });
            }
        }
        for (vip, tasks) in &newer.vips {
            if self.vips.get(vip) == Some(tasks) {
                continue;
            }
            if tasks.is_empty() {
                batch.added(of_family(REFUSED, *vip), Element::new(Key::Address(*vip)));
                continue;
            }
            let chain = chain_name(*vip, tasks);
            prepared.push(Change::Chain { name: chain.clone(), hook: None });
            prepared.push(rule(&chain, Vec::new(), Action::BalanceAddresses(tasks.clone())));
            batch.added(of_family(VIPS, *vip), element(*vip, tasks));
        }
        [prepared, batch.changes().collect(), chains_removed]
    }
}

fn skeleton() -> Vec<Change> {
    let base = |name: &str, hook: Hook, priority: i32, is_nat: bool| Change::Chain {
        name: name.to_owned(),
        hook: Some(ChainHook { hook, priority, is_nat }),
    };
    let mut changes = vec![
        base("refusing", Hook::Output, -150, false),
        Change::Chain { name: RESOLVING.to_owned(), hook: None },
        base("opening", Hook::Output, -100, true),
        rule("opening", vec![Match::Ipv4, to_resolver()], Action::Jump(RESOLVING.to_owned())),
    ];
    for ((family, vips), (_, refused)) in VIPS.into_iter().zip(REFUSED) {
        let among = || vec![family.packet_match(), Match::DestinationAmong(family, refused), Match::New];
        changes.extend([
            Change::Set { name: vips, kind: SetKind::AddressChains(family) },
            Change::Set { name: refused, kind: SetKind::Addresses(family) },
            rule("refusing", [among(), vec![tcp()]].concat(), Action::Reset),
            rule("refusing", among(), Action::Unreachable),
            rule("opening", vec![family.packet_match()], Action::GotoChainOfAddress(family, vips)),
        ]);
    }
    changes
}

fn of_family(sets: [(IpFamily, &'static str); 2], address: IpAddr) -> &'static str {
    let [(_, of_ipv4), (_, of_ipv6)] = sets;
    if address.is_ipv4() { of_ipv4 } else { of_ipv6 }
}

fn resolver_rules(ports: &ResolverPorts) -> [Change; 2] {
    [(PortProtocol::Udp, ports.udp), (PortProtocol::Tcp, ports.tcp)].map(|(protocol, port)| {
        let matches = vec![Match::Transport(protocol), Match::DestinationPort(DNS)];
        rule(RESOLVING, matches, Action::Translate(ResolverPorts::ADDRESS, port))
    })
}

fn tcp() -> Match {
    Match::Transport(PortProtocol::Tcp)
}

fn to_resolver() -> Match {
    Match::DestinationIn(Cidr { address: IpAddr::V4(ResolverPorts::ADDRESS), prefix: 32 })
}

fn rule(chain: &str, matches: Vec<Match>, action: Action) -> Change {
    Change::Rule(Rule { chain: chain.to_owned(), matches, action })
}

fn element(vip: IpAddr, tasks: &[IpAddr]) -> Element {
    Element::new(Key::Address(vip)).with(ElementValue::Chain(chain_name(vip, tasks)))
}

/// Returns a chain name that is specific to the set of tasks. It has at most 27 characters, which the limit on elements
/// per message relies on. If two sets of one address, or two IPv6 addresses, collide, the kernel rejects the update and
/// the table is rebuilt.
fn chain_name(vip: IpAddr, tasks: &[IpAddr]) -> String {
    let text: String = tasks.iter().map(|task| format!("{task} ")).collect();
    let name = match vip {
        IpAddr::V4(vip) => vip.to_string().replace('.', "_"),
        IpAddr::V6(vip) => format!("{:015x}", stable_hash(&vip.octets()) >> 4),
    };
    format!("to_{name}_{:08x}", stable_hash(text.as_bytes()) as u32)
}

fn transaction(changes: Vec<Change>) -> Transaction {
    Transaction { family: Family::Inet, table: VIP_TABLE.to_owned(), changes }
}
