//! Builds the nftables tables in a container's namespace. They send each reply back to the host that forwarded the
//! request, and keep tasks from reaching each other over the ingress network. Hosts that forward published ports with
//! eBPF do this outside the namespace instead (`ebpf/program/mesh_relayed.h`), without conntrack.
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
    let mut tables = vec![inet_table(link, addresses, reply_hook)];
    if reply_hook == ReplyHook::Nftables {
        tables.push(egress_table(link));
    }
    tables
}

/// Returns the table that isolates the task and, unless nothing could use the mark, marks each reply with its host.
fn inet_table(link: &str, addresses: impl Iterator<Item = (Cidr, IpAddr)>, reply_hook: ReplyHook) -> Transaction {
    let incoming = Match::InLink(link.to_owned());
    let outgoing = Match::OutLink(link.to_owned());
    let tracks_hosts = reply_hook != ReplyHook::Missing;
    let mut changes = vec![Change::Table];
    if tracks_hosts {
        changes.extend([
            // Runs before the conntrack lookup.
            filter_chain("sorting", Hook::Prerouting, -300),
            rule("sorting", vec![incoming.clone()], Action::ZoneFromSourceMac),
            filter_chain("arriving", Hook::Prerouting, -150),
            rule("arriving", vec![incoming, Match::New], Action::CtMarkFromSourceMac),
            // An empty NAT chain is enough to make the kernel resolve colliding reply tuples.
            Change::Chain {
                name: "telling-apart".to_owned(),
                hook: Some(ChainHook {
                    hook: Hook::Input,
                    priority: 100,
                    is_nat: true,
                }),
            },
        ]);
    }
    changes.push(filter_chain("leaving", Hook::Postrouting, -150));
    if tracks_hosts {
        changes.push(rule(
            "leaving",
            vec![outgoing.clone(), Match::Reply],
            Action::MarkFromCtMark,
        ));
    }
    // The ingress network is for client traffic only. A task may connect to its host, but to nothing else on it.
    for (task_address, host) in addresses {
        let family = IpFamily::of(host).packet_match();
        for (destination, action) in [
            (Cidr::host(host), Action::Accept),
            (task_address.network(), Action::Drop),
        ] {
            let matches = vec![
                outgoing.clone(),
                Match::New,
                family.clone(),
                Match::DestinationIn(destination),
            ];
            changes.push(rule("leaving", matches, action));
        }
    }
    Transaction {
        family: Family::Inet,
        table: TABLE.to_owned(),
        changes,
    }
}

/// Returns the table that writes a reply's mark into its destination MAC address.
fn egress_table(link: &str) -> Transaction {
    let changes = vec![
        Change::Table,
        filter_chain("answers", Hook::Egress(link.to_owned()), 0),
        rule("answers", vec![Match::Marked], Action::DestinationMacFromMark),
    ];
    Transaction {
        family: Family::Netdev,
        table: TABLE.to_owned(),
        changes,
    }
}

fn filter_chain(name: &str, hook: Hook, priority: i32) -> Change {
    Change::Chain {
        name: name.to_owned(),
        hook: Some(ChainHook {
            hook,
            priority,
            is_nat: false,
        }),
    }
}

fn rule(chain: &str, matches: Vec<Match>, action: Action) -> Change {
    Change::Rule(Rule {
        chain: chain.to_owned(),
        matches,
        action,
    })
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
