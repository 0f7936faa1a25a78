//! Rules for the bridges of this host's own networks: who may come in, and under whose address packets leave.
//!
//! Nobody reaches a bridge's addresses but its own containers and the host: neither other bridges nor other hosts that
//! route there. Published ports are the way in: they bear the host's address when they pass here.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use shoal_proto::model::Cidr;

use super::{Action, Change, IpFamily, Match, Rule};

/// A local network as rules see it.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LocalRange {
    pub(crate) link: String,
    pub(crate) subnet: Cidr,
    /// Nothing leaves.
    pub(crate) internal: bool,
    /// What leaves bears the host's address.
    pub(crate) masquerade: bool,
}

const LOOPBACK: Cidr = Cidr { address: IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), prefix: 8 };

/// Addresses of IPv6 that are good on a link alone: of one, and of many.
const LINK_LOCAL6: [Cidr; 2] = [
    Cidr { address: IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), prefix: 10 },
    Cidr { address: IpAddr::V6(Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0)), prefix: 16 },
];

/// Rules of the chains `guard` (before any translation) and `leaving` (after the last).
pub(super) fn local_rules(ranges: &[LocalRange]) -> Vec<Change> {
    let mut changes = Vec::new();
    for range in ranges {
        let from = || Match::InLink(range.link.clone());
        let (packets, own) = (|| IpFamily::of(range.subnet.address).packets(), || Match::DestinationIn(range.subnet));
        if range.subnet.address.is_ipv4() {
            changes.push(rule("guard", vec![from(), Match::Ipv4, Match::DestinationIn(LOOPBACK)], Action::Drop));
        }
        changes.push(rule("guard", vec![Match::InLinkNot(range.link.clone()), packets(), own()], Action::Drop));
        if range.internal {
            changes.push(rule("guard", vec![from(), packets(), own()], Action::Accept));
            // By these, neighbours are found.
            let on_link = LINK_LOCAL6.into_iter().filter(|_| range.subnet.address.is_ipv6());
            let on_link = on_link.map(|near| vec![from(), Match::Ipv6, Match::DestinationIn(near)]);
            changes.extend(on_link.map(|matches| rule("guard", matches, Action::Accept)));
        }
    }
    let closed: BTreeSet<&str> =
        ranges.iter().filter(|range| range.internal).map(|range| range.link.as_str()).collect();
    changes.extend(closed.into_iter().map(|link| rule("guard", vec![Match::InLink(link.to_owned())], Action::Drop)));
    for range in ranges {
        let to = || Match::OutLink(range.link.clone());
        let packets = || IpFamily::of(range.subnet.address).packets();
        if range.masquerade && !range.internal {
            let matches = vec![packets(), Match::SourceIn(range.subnet), Match::OutLinkNot(range.link.clone())];
            changes.push(rule("leaving", matches, Action::Masquerade));
        }
        let loopback = if range.subnet.address.is_ipv4() { LOOPBACK } else { LOOPBACK6 };
        for source in [range.subnet, loopback] {
            let matches = vec![to(), packets(), Match::SourceIn(source), Match::Translated];
            changes.push(rule("leaving", matches, Action::Masquerade));
        }
    }
    changes
}

fn rule(chain: &str, matches: Vec<Match>, action: Action) -> Change {
    Change::Rule(Rule { chain: chain.to_owned(), matches, action })
}

pub(super) const LOOPBACK6: Cidr = Cidr { address: IpAddr::V6(Ipv6Addr::LOCALHOST), prefix: 128 };
