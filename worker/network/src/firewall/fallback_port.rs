//! The table that rewrites VXLAN packets to use the fallback port on the wire and the standard port within each host.
//!
//! The host firewall therefore still sees the standard port. Packets whose source port is the fallback port are probes
//! and are not rewritten.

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
    let mut changes = vec![Change::Table, Change::TableRemoved];
    if let Some((standard, host)) = port.zip(fallbacks.fallback_port_from.first()) {
        let family = IpFamily::of(*host);
        let fallback = TunnelDevice::fallback_port(standard);
        let chain = |name: &str, (hook, priority), which: &[Match], [from, to]: [u16; 2]| {
            let ports = [
                Match::Transport(PortProtocol::Udp),
                Match::DestinationPort(from),
                Match::SourcePortNot(fallback),
            ];
            let matches = [&[family.packet_match()][..], &ports, which].concat();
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
                    action: Action::WritePort(to),
                }),
            ]
        };
        changes.push(Change::Table);
        changes.extend(set(TO, family, &fallbacks.fallback_port_to));
        changes.extend(set(FROM, family, &fallbacks.fallback_port_from));
        changes.extend(chain(
            "leaving",
            AFTER_FILTERS,
            &[Match::DestinationAmong(family, TO)],
            [standard, fallback],
        ));
        let of_peers = [Match::SourceAmong(family, FROM), Match::DestinationLocal];
        changes.extend(chain("arriving", BEFORE_FILTERS, &of_peers, [fallback, standard]));
    }
    Transaction {
        family: Family::Inet,
        table: format!("{table}-detours"),
        changes,
    }
}

fn set(name: &'static str, family: IpFamily, hosts: &BTreeSet<IpAddr>) -> Vec<Change> {
    let all: Vec<Element> = hosts.iter().map(|host| Element::new(Key::Address(*host))).collect();
    let parts = all.chunks(ELEMENTS_PER_MESSAGE).map(|part| Change::Elements {
        set: name,
        elements: part.to_vec(),
    });
    std::iter::once(Change::Set {
        name,
        kind: SetKind::Addresses(family),
    })
    .chain(parts)
    .collect()
}

const TO: &str = "receivers";
const FROM: &str = "senders";
const AFTER_FILTERS: (Hook, i32) = (Hook::Output, 200);
/// After defragmentation and before the `raw` table.
const BEFORE_FILTERS: (Hook, i32) = (Hook::Prerouting, -350);
