//! Builds the table that counts the traffic which nftables forwards for published ports.
//!
//! It is separate from the host's table for two reasons: rebuilding the host's table resets no counter, and a kernel
//! that rejects the counters still forwards. Each set has a per-CPU counter for each port, which a lookup increments.
//! Only the host that a client connected to applies DNAT, so only that host counts.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::PortProtocol;

use super::{Action, ChainHook, Change, Element, Family, Hook, Key, Match, PortKey, Rule, SetKind, Transaction};

const CONNECTIONS: &str = "connections";
const RECEIVED: &str = "received";
const SENT: &str = "sent";

/// The sets that count the first packets of connections, the packets from clients, and the packets to clients.
pub(crate) const COUNTER_SETS: [&str; 3] = [CONNECTIONS, RECEIVED, SENT];

/// Returns the table's name, which is derived from the host's `table`.
pub(crate) fn counter_table(table: &str) -> String {
    format!("{table}-counters")
}

/// Returns the number of rules in each of the table's chains.
pub(crate) fn counter_chains() -> BTreeMap<&'static str, usize> {
    chains()
        .into_iter()
        .map(|(name, _, rules)| (name, rules.len()))
        .collect()
}

/// Creates or repairs the table so that it counts `ports`, or deletes it if there are none. `present` has the current
/// ports of each of [`COUNTER_SETS`]. Those that stay keep their counters.
pub(crate) fn counter_rules(table: &str, present: &[BTreeSet<PortKey>], ports: &BTreeSet<PortKey>) -> Transaction {
    let transaction = |changes| Transaction {
        family: Family::Inet,
        table: counter_table(table),
        changes,
    };
    if ports.is_empty() {
        return transaction(vec![Change::Table, Change::TableRemoved]);
    }
    let element = |&(protocol, port): &PortKey| Element::new(Key::Port(protocol, port));
    let mut changes = vec![Change::Table];
    for (set, present) in COUNTER_SETS.into_iter().zip(present) {
        changes.extend([
            Change::Set {
                name: set,
                kind: SetKind::PortCounters,
            },
            Change::ElementsRemoved {
                set,
                elements: present.difference(ports).map(element).collect(),
            },
            Change::Elements {
                set,
                elements: ports.difference(present).map(element).collect(),
            },
        ]);
    }
    for (name, hook, rules) in chains() {
        let rule = |matches| {
            Change::Rule(Rule {
                chain: name.to_owned(),
                matches,
                action: Action::Accept,
            })
        };
        changes.push(Change::Chain {
            name: name.to_owned(),
            hook: Some(hook),
        });
        changes.push(Change::ChainEmptied { name: name.to_owned() });
        changes.extend(rules.into_iter().map(rule));
    }
    transaction(changes)
}

/// Returns each chain with the matches of its rules. A packet passes either the postrouting hook or, if it is a reply
/// to a client on this host, the input hook.
fn chains() -> [(&'static str, ChainHook, Vec<Vec<Match>>); 3] {
    let filter_hook = |hook| ChainHook {
        hook,
        priority: 0,
        is_nat: false,
    };
    // A NAT chain sees only the first packet of a connection.
    let first_packet_hook = ChainHook {
        hook: Hook::Postrouting,
        priority: 0,
        is_nat: true,
    };
    let connections = counting_matches(&[Match::Translated], CONNECTIONS);
    let replies = counting_matches(&[Match::Translated, Match::Reply], SENT);
    // These follow the rules for replies, which accept, so they see only the clients' packets.
    let requests = counting_matches(&[Match::Translated], RECEIVED);
    [
        ("first-packets", first_packet_hook, connections),
        (
            "postrouting",
            filter_hook(Hook::Postrouting),
            [replies.clone(), requests].concat(),
        ),
        ("input", filter_hook(Hook::Input), replies),
    ]
}

/// Returns the matches of the rules that count the packets which meet `conditions` in `set`. There is one rule per
/// protocol, because `nft` cannot load its own listing of such a rule unless it names a protocol.
fn counting_matches(conditions: &[Match], set: &'static str) -> Vec<Vec<Match>> {
    let mut rules = Vec::new();
    for protocol in [PortProtocol::Tcp, PortProtocol::Udp, PortProtocol::Sctp] {
        let mut matches = conditions.to_vec();
        matches.extend([Match::Transport(protocol), Match::OriginalPortIn(set)]);
        rules.push(matches);
    }
    rules
}
