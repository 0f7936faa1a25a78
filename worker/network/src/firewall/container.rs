//! The nftables tables in a container's namespace that send each reply back to the host that forwarded the request.
//! Hosts that forward published ports with eBPF do this outside the namespace (`ebpf/program/mesh_relayed.h`), without
//! conntrack.
//!
//! A published port preserves the client's address, so a reply cannot be routed by its destination. Each host's MAC
//! address on the ingress network is derived from its IP address there ([`MacAddress`](crate::MacAddress)). The source
//! MAC of a connection's first packet is stored in the connection mark, and the mark is written into the destination
//! MAC of every reply.
//!
//! One client socket may connect through several hosts. Each host's connections get their own conntrack zone, and if
//! their reply tuples would collide, NAT changes the client port of one of them. The rules do not depend on which hosts
//! exist.

use std::net::IpAddr;

use shoal_proto::model::Cidr;

use super::{Action, ChainHook, Change, Family, Hook, IpFamily, Match, Rule, Transaction};

/// The name of both tables. It needs no tag, because the namespace belongs to one container.
const TABLE: &str = "shoal";

/// Returns the tables for a container whose ingress interface is `link`. `addresses` pairs each of its addresses on
/// that network with the host's.
pub(crate) fn container_rules(link: &str, addresses: impl Iterator<Item = (Cidr, IpAddr)>) -> [Transaction; 2] {
    let chain = |name: &str, hook: Hook, priority: i32, is_nat: bool| Change::Chain {
        name: name.to_owned(),
        hook: Some(ChainHook { hook, priority, is_nat }),
    };
    let rule = |chain: &str, matches: Vec<Match>, action: Action| {
        Change::Rule(Rule { chain: chain.to_owned(), matches, action })
    };
    let incoming = || Match::InLink(link.to_owned());
    let mut inet = vec![
        Change::Table,
        // Runs before the conntrack lookup.
        chain("sorting", Hook::Prerouting, -300, false),
        rule("sorting", vec![incoming()], Action::ZoneFromSourceMac),
        chain("arriving", Hook::Prerouting, -150, false),
        rule("arriving", vec![incoming(), Match::New], Action::CtMarkFromSourceMac),
        // An empty NAT chain is enough to make the kernel resolve colliding reply tuples.
        chain("telling-apart", Hook::Input, 100, true),
        chain("leaving", Hook::Postrouting, -150, false),
        rule("leaving", vec![Match::OutLink(link.to_owned()), Match::Reply], Action::MarkFromCtMark),
    ];
    // The ingress network is for client traffic only, so tasks must not connect to each other over it.
    for (own, host) in addresses {
        let (out, family) = (Match::OutLink(link.to_owned()), IpFamily::of(host).packet_match());
        for (to, action) in [(Cidr::host(host), Action::Accept), (own.network(), Action::Drop)] {
            inet.push(rule("leaving", vec![out.clone(), Match::New, family.clone(), Match::DestinationIn(to)], action));
        }
    }
    let netdev = vec![
        Change::Table,
        chain("answers", Hook::Egress(link.to_owned()), 0, false),
        rule("answers", vec![Match::Marked], Action::DestinationMacFromMark),
    ];
    [
        Transaction { family: Family::Inet, table: TABLE.to_owned(), changes: inet },
        Transaction { family: Family::Netdev, table: TABLE.to_owned(), changes: netdev },
    ]
}
