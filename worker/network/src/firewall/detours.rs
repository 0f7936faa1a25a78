//! The table of detours: packets of the tunnel bear the spare port between two hosts, and the usual one within each.
//!
//! So the hosts' own filters judge them as ever. What comes from the spare port is a probe, and stays as it is.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_proto::model::PortProtocol;

use super::{Action, ChainHook, Change, Element, Family, Hook, IpFamily, Key, Match, Rule, SetKind, Transaction};
use crate::Workarounds;
use crate::limits::ELEMENTS_A_MESSAGE;
use crate::plan::TunnelPlace;

/// Makes the table anew, beside the host's of this name; without a detour, or a tunnel's port, there is none.
pub(crate) fn detour_rules(table: &str, port: Option<u16>, wished: &Workarounds) -> Transaction {
    let mut changes = vec![Change::Table, Change::TableRemoved];
    if let Some((usual, host)) = port.zip(wished.detours_from.first()) {
        let (family, spare) = (IpFamily::of(*host), TunnelPlace::spare_port(usual));
        let chain = |name: &str, (hook, priority), which: &[Match], [from, to]: [u16; 2]| {
            let ports =
                [Match::Transport(PortProtocol::Udp), Match::DestinationPort(from), Match::SourcePortNot(spare)];
            let matches = [&[family.packets()][..], &ports, which].concat();
            [
                Change::Chain { name: name.to_owned(), hook: Some(ChainHook { hook, priority, translates: false }) },
                Change::Rule(Rule { chain: name.to_owned(), matches, action: Action::WritePort(to) }),
            ]
        };
        changes.push(Change::Table);
        changes.extend(set(TO, family, &wished.detours_to));
        changes.extend(set(FROM, family, &wished.detours_from));
        changes.extend(chain("leaving", AFTER_FILTERS, &[Match::DestinationAmong(family, TO)], [usual, spare]));
        let of_peers = [Match::SourceAmong(family, FROM), Match::DestinationLocal];
        changes.extend(chain("arriving", BEFORE_FILTERS, &of_peers, [spare, usual]));
    }
    Transaction { family: Family::Inet, table: format!("{table}-detours"), changes }
}

fn set(name: &'static str, family: IpFamily, hosts: &BTreeSet<IpAddr>) -> Vec<Change> {
    let all: Vec<Element> = hosts.iter().map(|host| Element::new(Key::Address(*host))).collect();
    let parts = all.chunks(ELEMENTS_A_MESSAGE).map(|part| Change::Elements { set: name, elements: part.to_vec() });
    std::iter::once(Change::Set { name, kind: SetKind::Addresses(family) }).chain(parts).collect()
}

const TO: &str = "receivers";
const FROM: &str = "senders";
const AFTER_FILTERS: (Hook, i32) = (Hook::Output, 200);
/// Behind the joining of fragments, before `raw`.
const BEFORE_FILTERS: (Hook, i32) = (Hook::Prerouting, -350);
