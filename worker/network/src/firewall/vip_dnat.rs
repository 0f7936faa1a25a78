//! Builds the table in a container's namespace that DNATs virtual IPs to tasks and port 53 to the resolver.
//!
//! A connection to a virtual IP is translated in the client's namespace, so its packets go straight to the task and
//! keep the client's address. Connections to a virtual IP without backends are rejected immediately.
//!
//! Every chain and set makes each nftables commit slower, so a service gets none of its own, only map elements. One map
//! leads from a virtual IP to a chain that all services with the same number of backends share. That chain draws a
//! random index below that number, called a *slot*. It then looks up the virtual IP and the slot in a second map, which
//! gives the backend.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use shoal_proto::model::{Cidr, PortProtocol};

use super::ast::ElementValue;
use super::{
    Action, ChainHook, Change, Element, ElementBatch, Family, Hook, IpFamily, Key, Match, Rule, SetKind, Transaction,
};
use crate::limits::VIP_CHAINS_KEPT;

/// Maps each virtual IP to its sorted backends. Connections are refused if the list is empty.
pub(crate) type Vips = BTreeMap<IpAddr, Vec<IpAddr>>;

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
const DNS: u16 = 53;

/// The names of one IP family's sets.
#[derive(Debug, Clone, Copy)]
pub(crate) struct VipSets {
    /// Maps the virtual IPs with backends to chains, whose names end in `_` and the number of backends.
    pub(crate) vips: &'static str,
    /// Maps a virtual IP and a slot to a backend.
    pub(crate) backends: &'static str,
    /// The virtual IPs without backends.
    pub(crate) refused: &'static str,
}

impl VipSets {
    pub(crate) fn of(family: IpFamily) -> Self {
        match family {
            IpFamily::V4 => Self {
                vips: "vips",
                backends: "backends",
                refused: "refused",
            },
            IpFamily::V6 => Self {
                vips: "vips6",
                backends: "backends6",
                refused: "refused6",
            },
        }
    }
}

/// Returns a transaction that replaces any existing table of this name.
pub(crate) fn vip_table(resolver: ResolverPorts, vips: &Vips) -> Transaction {
    // Adding an existing table succeeds but deleting a missing one fails, so add the table before deleting it.
    let mut changes = vec![Change::Table, Change::TableRemoved, Change::Table];
    changes.extend(skeleton());
    changes.extend(resolver_rules(resolver));
    for step in vip_changes(&Vips::new(), vips) {
        changes.extend(step.changes);
    }
    transaction(changes)
}

/// Returns a transaction that redirects port 53 to the resolver and leaves the rest of the table unchanged.
pub(crate) fn redirect_dns(resolver: ResolverPorts) -> Transaction {
    let emptied = Change::ChainEmptied {
        name: RESOLVING.to_owned(),
    };
    transaction(std::iter::once(emptied).chain(resolver_rules(resolver)).collect())
}

/// Returns up to three transactions that change the table's virtual IPs: create the new chains, update the elements,
/// and delete the unused chains.
///
/// A single transaction could lose a packet, because the kernel does not activate its rules and its elements together.
/// For a moment, an address would point to a chain without rules. A connection that started at that moment would stay
/// untranslated.
pub(crate) fn vip_changes(old: &Vips, new: &Vips) -> Vec<Transaction> {
    let old_chains = backend_counts(old);
    let new_chains = backend_counts(new);
    let mut prepared = Vec::new();
    for &(family, count) in new_chains.iter().filter(|chain| !old_chains.contains(chain)) {
        let name = chain_name(family, count);
        prepared.push(Change::Chain {
            name: name.clone(),
            hook: None,
        });
        prepared.push(rule(
            &name,
            Vec::new(),
            Action::TranslateToSlot(family, VipSets::of(family).backends, count),
        ));
        if count > 1 {
            // The drawn slot may be deleted between a packet's two lookups. Fall back to the chain for one backend,
            // which uses the first slot.
            prepared.push(rule(&name, Vec::new(), Action::Jump(chain_name(family, 1))));
        }
    }
    let mut batch = ElementBatch::default();
    for (vip, tasks) in old {
        elements_only_in(*vip, tasks, new.get(vip), &mut |set, element| {
            batch.removed(set, element)
        });
    }
    for (vip, tasks) in new {
        elements_only_in(*vip, tasks, old.get(vip), &mut |set, element| batch.added(set, element));
    }
    // Delete in descending order, because the larger chains jump to the chain for one backend.
    let unused = old_chains.iter().rev().filter(|chain| !new_chains.contains(chain));
    let removed = unused
        .map(|&(family, count)| Change::ChainRemoved {
            name: chain_name(family, count),
        })
        .collect();
    let steps = [prepared, batch.changes().collect(), removed];
    steps
        .into_iter()
        .filter(|changes| !changes.is_empty())
        .map(transaction)
        .collect()
}

/// Calls `report` with each element, and the name of its set, that a virtual IP needs for the backends `tasks` but not
/// for `other_tasks`. That is `None` if the virtual IP does not exist in the other state.
fn elements_only_in(
    vip: IpAddr,
    tasks: &[IpAddr],
    other_tasks: Option<&Vec<IpAddr>>,
    report: &mut dyn FnMut(&'static str, Element),
) {
    let family = IpFamily::of(vip);
    let sets = VipSets::of(family);
    // The virtual IP's own element depends only on the number of its backends.
    if other_tasks.map(Vec::len) != Some(tasks.len()) {
        let element = Element::new(Key::Address(vip));
        if tasks.is_empty() {
            report(sets.refused, element);
        } else {
            report(
                sets.vips,
                element.with(ElementValue::Chain(chain_name(family, tasks.len() as u32))),
            );
        }
    }
    for (slot, task) in tasks.iter().enumerate() {
        if other_tasks.and_then(|other| other.get(slot)) != Some(task) {
            report(
                sets.backends,
                Element::new(Key::AddressSlot(vip, slot as u32)).with(ElementValue::Address(*task)),
            );
        }
    }
}

/// Returns the numbers of backends that need a chain, for each IP family. A family that is in use also keeps the chains
/// for all small numbers, so that scaling a small service changes only elements.
fn backend_counts(vips: &Vips) -> BTreeSet<(IpFamily, u32)> {
    let served = vips.iter().filter(|(_, tasks)| !tasks.is_empty());
    let mut counts: BTreeSet<(IpFamily, u32)> = served
        .map(|(vip, tasks)| (IpFamily::of(*vip), tasks.len() as u32))
        .collect();
    for family in IpFamily::BOTH {
        if counts.iter().any(|(used, _)| *used == family) {
            counts.extend((1..=VIP_CHAINS_KEPT).map(|count| (family, count)));
        }
    }
    counts
}

fn chain_name(family: IpFamily, count: u32) -> String {
    format!("{family}_one_of_{count}")
}

fn skeleton() -> Vec<Change> {
    let filter_hook = ChainHook {
        hook: Hook::Output,
        priority: -150,
        is_nat: false,
    };
    let nat_hook = ChainHook {
        hook: Hook::Output,
        priority: -100,
        is_nat: true,
    };
    let mut changes = vec![
        Change::Chain {
            name: "refusing".to_owned(),
            hook: Some(filter_hook),
        },
        Change::Chain {
            name: RESOLVING.to_owned(),
            hook: None,
        },
        Change::Chain {
            name: "opening".to_owned(),
            hook: Some(nat_hook),
        },
        rule(
            "opening",
            vec![Match::Ipv4, to_resolver()],
            Action::Jump(RESOLVING.to_owned()),
        ),
    ];
    for family in IpFamily::BOTH {
        let VipSets {
            vips,
            backends,
            refused,
        } = VipSets::of(family);
        let to_refused_vip = || {
            vec![
                family.packet_match(),
                Match::DestinationAmong(family, refused),
                Match::New,
            ]
        };
        changes.extend([
            Change::Set {
                name: vips,
                kind: SetKind::AddressChains(family),
            },
            Change::Set {
                name: backends,
                kind: SetKind::AddressSlots(family),
            },
            Change::Set {
                name: refused,
                kind: SetKind::Addresses(family),
            },
            rule("refusing", [to_refused_vip(), vec![tcp()]].concat(), Action::Reset),
            rule("refusing", to_refused_vip(), Action::Unreachable),
            rule(
                "opening",
                vec![family.packet_match()],
                Action::GotoChainOfAddress(family, vips),
            ),
        ]);
    }
    changes
}

fn resolver_rules(ports: ResolverPorts) -> [Change; 2] {
    [(PortProtocol::Udp, ports.udp), (PortProtocol::Tcp, ports.tcp)].map(|(protocol, port)| {
        let matches = vec![Match::Transport(protocol), Match::DestinationPort(DNS)];
        rule(RESOLVING, matches, Action::Translate(ResolverPorts::ADDRESS, port))
    })
}

fn tcp() -> Match {
    Match::Transport(PortProtocol::Tcp)
}

fn to_resolver() -> Match {
    Match::DestinationIn(Cidr {
        address: IpAddr::V4(ResolverPorts::ADDRESS),
        prefix: 32,
    })
}

fn rule(chain: &str, matches: Vec<Match>, action: Action) -> Change {
    Change::Rule(Rule {
        chain: chain.to_owned(),
        matches,
        action,
    })
}

fn transaction(changes: Vec<Change>) -> Transaction {
    Transaction {
        family: Family::Inet,
        table: VIP_TABLE.to_owned(),
        changes,
    }
}
