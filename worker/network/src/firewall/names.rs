//! The table of a container's namespace by which names work: virtual addresses lead to tasks, port 53 to the resolver.
//!
//! A connection to a virtual address is translated where it begins, in the namespace of its client, so that packets go
//! straight to the task and bear the client's address. An address that nobody answers for is refused at once.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::model::{Cidr, PortProtocol};

use super::statement::ElementValue;
use super::{
    Action, ChainHook, Change, Element, ElementBatch, Family, Hook, IpFamily, Key, Match, Rule, SetKind, Transaction,
};
use crate::config::stable_hash;

/// All that the table of one namespace should do.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct NameRules {
    /// Where the resolver listens.
    pub(crate) resolver: Option<ResolverPorts>,
    /// Virtual address -> who answers for it. None: connections are refused.
    pub(crate) vips: BTreeMap<IpAddr, Vec<IpAddr>>,
}

/// Ports of 127.0.0.11 in the namespace that nobody else had.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ResolverPorts {
    pub(crate) udp: u16,
    pub(crate) tcp: u16,
}

impl ResolverPorts {
    /// The address that containers are told.
    pub(crate) const ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
}

/// The namespace is the container's own, so the name needs no tag.
pub(crate) const NAMES_TABLE: &str = "shoal-names";
const RESOLVING: &str = "resolving";
/// Addresses that lead somewhere, and those that are refused, by family.
pub(crate) const VIPS: [(IpFamily, &str); 2] = [(IpFamily::V4, "vips"), (IpFamily::V6, "vips6")];
pub(crate) const REFUSED: [(IpFamily, &str); 2] = [(IpFamily::V4, "refused"), (IpFamily::V6, "refused6")];
const DNS: u16 = 53;

impl NameRules {
    /// Builds the table, whatever is there now under its name.
    pub(crate) fn whole(&self) -> Transaction {
        let mut changes = vec![Change::Table, Change::TableRemoved, Change::Table];
        changes.extend(frame());
        changes.extend(NameRules::default().changes(self).into_iter().flatten());
        transaction(changes)
    }

    /// What leads from the table of `self` to the table of `newer`, in three steps that are each taken whole: chains
    /// that nothing names yet, then what names them, then chains that nothing names any more.
    ///
    /// In one step a packet could be lost: the kernel puts a transaction's rules in place, and takes away those that go,
    /// before its elements count. For a moment a new rule finds nothing in its map, and an address leads to a chain
    /// without rules; the connection of a packet that comes just then would stay untranslated.
    pub(crate) fn difference(&self, newer: &NameRules) -> [Transaction; 3] {
        self.changes(newer).map(transaction)
    }

    /// What leads port 53 of a table to a resolver, whatever else it holds.
    pub(crate) fn resolver_led(ports: ResolverPorts) -> Transaction {
        let emptied = Change::ChainEmptied { name: RESOLVING.to_owned() };
        transaction(std::iter::once(emptied).chain(resolver_rules(&ports)).collect())
    }

    fn changes(&self, newer: &NameRules) -> [Vec<Change>; 3] {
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

fn frame() -> Vec<Change> {
    let base = |name: &str, hook: Hook, priority: i32, translates: bool| Change::Chain {
        name: name.to_owned(),
        hook: Some(ChainHook { hook, priority, translates }),
    };
    let mut frame = vec![
        base("refusing", Hook::Output, -150, false),
        Change::Chain { name: RESOLVING.to_owned(), hook: None },
        base("opening", Hook::Output, -100, true),
        rule("opening", vec![Match::Ipv4, to_resolver()], Action::Jump(RESOLVING.to_owned())),
    ];
    for ((family, vips), (_, refused)) in VIPS.into_iter().zip(REFUSED) {
        let among = || vec![family.packets(), Match::DestinationAmong(family, refused), Match::New];
        frame.extend([
            Change::Set { name: vips, kind: SetKind::AddressChains(family) },
            Change::Set { name: refused, kind: SetKind::Addresses(family) },
            rule("refusing", [among(), vec![tcp()]].concat(), Action::Reset),
            rule("refusing", among(), Action::Unreachable),
            rule("opening", vec![family.packets()], Action::GotoChainOfAddress(family, vips)),
        ]);
    }
    frame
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

/// Every set of tasks has a chain of its own. At most 27 characters: the bound of elements in a message counts on it. Should two sets
/// of an address, or two addresses of IPv6, ever have one name, the table refuses a step and is built anew.
fn chain_name(vip: IpAddr, tasks: &[IpAddr]) -> String {
    let text: String = tasks.iter().map(|task| format!("{task} ")).collect();
    let name = match vip {
        IpAddr::V4(vip) => vip.to_string().replace('.', "_"),
        IpAddr::V6(vip) => format!("{:015x}", stable_hash(&vip.octets()) >> 4),
    };
    format!("to_{name}_{:08x}", stable_hash(text.as_bytes()) as u32)
}

fn transaction(changes: Vec<Change>) -> Transaction {
    Transaction { family: Family::Inet, table: NAMES_TABLE.to_owned(), changes }
}
