//! The nftables tables in a container's namespace that send each reply back to the host that forwarded the request, and
//! keep tasks from reaching each other over the ingress network.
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

/// The mechanism that writes the packet mark into the destination MAC of a reply.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum ReplyHook {
    /// A rule on the nftables egress hook (Linux 5.16).
    #[default]
    Nftables,
    /// A tc program that does the same on older kernels.
    Ebpf,
    /// Nothing, so all replies go to this host. Tasks are still isolated.
    Missing,
}

/// Returns the tables for a container whose ingress interface is `link`. `addresses` pairs each of its addresses on
/// that network with the host's.
pub(crate) fn container_rules(
    link: &str,
    addresses: impl Iterator<Item = (Cidr, IpAddr)>,
    reply_hook: ReplyHook,
) -> Vec<Transaction> {
    let chain = |name: &str, hook: Hook, priority: i32, is_nat: bool| Change::Chain {
        name: name.to_owned(),
        hook: Some(ChainHook { hook, priority, is_nat }),
    };
    let rule = |chain: &str, matches: Vec<Match>, action: Action| {
        Change::Rule(Rule {
            chain: chain.to_owned(),
            matches,
            action,
        })
    };
    let incoming = || Match::InLink(link.to_owned());
    let tracking = [
        // Runs before the conntrack lookup.
        chain("sorting", Hook::Prerouting, -300, false),
        rule("sorting", vec![incoming()], Action::ZoneFromSourceMac),
        chain("arriving", Hook::Prerouting, -150, false),
        rule("arriving", vec![incoming(), Match::New], Action::CtMarkFromSourceMac),
        // An empty NAT chain is enough to make the kernel resolve colliding reply tuples.
        chain("telling-apart", Hook::Input, 100, true),
    ];
    let marking = rule(
        "leaving",
        vec![Match::OutLink(link.to_owned()), Match::Reply],
        Action::MarkFromCtMark,
    );
    let tracks = reply_hook != ReplyHook::Missing;
    let mut inet = vec![Change::Table];
    if tracks {
        inet.extend(tracking);
    }
    inet.push(chain("leaving", Hook::Postrouting, -150, false));
    if tracks {
        inet.push(marking);
    }
    // The ingress network is for client traffic only, so tasks must not connect to each other over it.
    for (own, host) in addresses {
        let out = Match::OutLink(link.to_owned());
        let family = IpFamily::of(host).packet_match();
        for (to, action) in [(Cidr::host(host), Action::Accept), (own.network(), Action::Drop)] {
            inet.push(rule(
                "leaving",
                vec![out.clone(), Match::New, family.clone(), Match::DestinationIn(to)],
                action,
            ));
        }
    }
    let netdev = vec![
        Change::Table,
        chain("answers", Hook::Egress(link.to_owned()), 0, false),
        rule("answers", vec![Match::Marked], Action::DestinationMacFromMark),
    ];
    let table = |family, changes| Transaction {
        family,
        table: TABLE.to_owned(),
        changes,
    };
    let mut tables = vec![table(Family::Inet, inet)];
    if reply_hook == ReplyHook::Nftables {
        tables.push(table(Family::Netdev, netdev));
    }
    tables
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tasks_are_isolated_with_every_reply_hook() {
        for hook in [ReplyHook::Nftables, ReplyHook::Ebpf, ReplyHook::Missing] {
            let addresses = [("10.0.0.5/24".parse().unwrap(), IpAddr::from([10, 0, 0, 1]))];
            let tables = container_rules("eth0", addresses.into_iter(), hook);
            assert!(tables[0].to_string().contains("ip daddr 10.0.0.0/24 drop"), "{hook:?}");
            assert_eq!(
                tables.iter().any(|table| table.to_string().contains("egress")),
                hook == ReplyHook::Nftables
            );
        }
    }
}
