//! The tables of a container's namespace: answers go back to the host that sent the request. Hosts with programs for
//! published ports do the same outside of it (`ebpf/program/mesh_relayed.h`), without the kernel's table of connections.
//!
//! A published port keeps the client's address, so an answer can't find its way by address. Every host's MAC on the
//! ingress network is made from its address there ([`MacAddress`](crate::MacAddress)): the first packet's
//! sender is noted as the connection's mark, and the mark is written into the receiver's MAC of every answer. One socket
//! of a client may come through several hosts: its connections are kept apart in one zone a host, and where their
//! answers would be alike, translation gives one of them another port of the client's. Nothing in here depends on which
//! hosts there are.

use std::net::IpAddr;

use shoal_proto::model::Cidr;

use super::{Action, ChainHook, Change, Family, Hook, IpFamily, Match, Rule, Transaction};

/// The name of both tables; the namespace is the container's own.
const TABLE: &str = "shoal";

/// What a container with `link` on the ingress network needs in its namespace. `ways` are its addresses there, each with
/// its host's.
pub(crate) fn container_rules(link: &str, ways: impl Iterator<Item = (Cidr, IpAddr)>) -> [Transaction; 2] {
    let chain = |name: &str, hook: Hook, priority: i32, translates: bool| Change::Chain {
        name: name.to_owned(),
        hook: Some(ChainHook { hook, priority, translates }),
    };
    let rule = |chain: &str, matches: Vec<Match>, action: Action| {
        Change::Rule(Rule { chain: chain.to_owned(), matches, action })
    };
    let arrives = || Match::InLink(link.to_owned());
    let mut inet = vec![
        Change::Table,
        // Before the kernel looks for the packet's connection.
        chain("sorting", Hook::Prerouting, -300, false),
        rule("sorting", vec![arrives()], Action::SeparateSenders),
        chain("arriving", Hook::Prerouting, -150, false),
        rule("arriving", vec![arrives(), Match::New], Action::NoteSender),
        // Has no rule: that it is there makes the kernel tell alike answers apart.
        chain("telling-apart", Hook::Input, 100, true),
        chain("leaving", Hook::Postrouting, -150, false),
        rule("leaving", vec![Match::OutLink(link.to_owned()), Match::Reply], Action::RecallSender),
    ];
    // The network is for clients: it makes no tasks neighbours.
    for (own, host) in ways {
        let (out, family) = (Match::OutLink(link.to_owned()), IpFamily::of(host).packets());
        for (to, action) in [(Cidr::host(host), Action::Accept), (own.network(), Action::Drop)] {
            inet.push(rule("leaving", vec![out.clone(), Match::New, family.clone(), Match::DestinationIn(to)], action));
        }
    }
    let netdev = vec![
        Change::Table,
        chain("answers", Hook::Egress(link.to_owned()), 0, false),
        rule("answers", vec![Match::Marked], Action::AnswerSender),
    ];
    [
        Transaction { family: Family::Inet, table: TABLE.to_owned(), changes: inet },
        Transaction { family: Family::Netdev, table: TABLE.to_owned(), changes: netdev },
    ]
}
