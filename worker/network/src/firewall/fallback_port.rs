//! Builds the table that moves VXLAN traffic to a fallback port, for the hosts that cannot be reached on the standard
//! one.
//!
//! Packets have the fallback port only on the wire, so the host firewall still sees the standard port. Packets whose
//! source port is the fallback port are probes and are not rewritten.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_proto::model::PortProtocol;

use super::{Action, ChainHook, Change, Element, Family, Hook, IpFamily, Key, Match, Rule, SetKind, Transaction};
use crate::Fallbacks;
use crate::limits::ELEMENTS_PER_MESSAGE;
use crate::plan::TunnelDevice;

/// Recreates the table, whose name is derived from the host's `table`. Only deletes it if no peer uses the fallback
/// port or there is no VXLAN port.
pub(crate) fn fallback_port_rules(table: &str, port: Option<u16>, fallbacks: &Fallbacks) -> Transaction {
    // Add the table before deleting it, so that the deletion succeeds whether or not it existed.
    let mut changes = vec![Change::Table, Change::TableRemoved];
    if let Some(standard) = port
        && let Some(any_peer) = fallbacks.fallback_port_from.first()
    {
        // The data path addresses of all hosts are in one IP family.
        let family = IpFamily::of(*any_peer);
        let fallback = TunnelDevice::fallback_port(standard);
        changes.push(Change::Table);
        changes.extend(host_set(TO, family, &fallbacks.fallback_port_to));
        changes.extend(host_set(FROM, family, &fallbacks.fallback_port_from));

        let mut outgoing = vxlan_matches(family, standard, fallback);
        outgoing.push(Match::DestinationAmong(family, TO));
        changes.extend(rewriting_chain("leaving", AFTER_FILTERS, outgoing, fallback));

        let mut incoming = vxlan_matches(family, fallback, fallback);
        incoming.extend([Match::SourceAmong(family, FROM), Match::DestinationLocal]);
        changes.extend(rewriting_chain("arriving", BEFORE_FILTERS, incoming, standard));
    }
    Transaction {
        family: Family::Inet,
        table: format!("{table}-detours"),
        changes,
    }
}

/// Matches the UDP packets to `destination_port`, except for probes, which come from `fallback_port`.
fn vxlan_matches(family: IpFamily, destination_port: u16, fallback_port: u16) -> Vec<Match> {
    vec![
        family.packet_match(),
        Match::Transport(PortProtocol::Udp),
        Match::DestinationPort(destination_port),
        Match::SourcePortNot(fallback_port),
    ]
}

/// Returns a chain with one rule, which changes the destination port of the matching packets to `new_port`.
fn rewriting_chain(name: &str, (hook, priority): (Hook, i32), matches: Vec<Match>, new_port: u16) -> [Change; 2] {
    [
        Change::Chain {
            name: name.to_owned(),
            hook: Some(ChainHook {
                hook,
                priority,
                is_nat: false,
            }),
        },
        Change::Rule(Rule {
            chain: name.to_owned(),
            matches,
            action: Action::WritePort(new_port),
        }),
    ]
}

/// Returns the changes that create a set of these hosts.
fn host_set(name: &'static str, family: IpFamily, hosts: &BTreeSet<IpAddr>) -> Vec<Change> {
    let elements: Vec<Element> = hosts.iter().map(|host| Element::new(Key::Address(*host))).collect();
    let mut changes = vec![Change::Set {
        name,
        kind: SetKind::Addresses(family),
    }];
    for chunk in elements.chunks(ELEMENTS_PER_MESSAGE) {
        changes.push(Change::Elements {
            set: name,
            elements: chunk.to_vec(),
        });
    }
    changes
}

/// The set of hosts to which this host sends on the fallback port.
const TO: &str = "receivers";
/// The set of hosts from which it accepts packets on the fallback port.
const FROM: &str = "senders";
const AFTER_FILTERS: (Hook, i32) = (Hook::Output, 200);
/// After defragmentation and before the `raw` table.
const BEFORE_FILTERS: (Hook, i32) = (Hook::Prerouting, -350);
