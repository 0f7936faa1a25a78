//! Builds the bridge-family table that isolates containers that use the host's bridge only as a gateway.
//!
//! Bridge port isolation is not suitable: it also blocks packets that br_netfilter has DNATed to a neighbour's
//! published port, and it applies only if both ports are isolated.
//!
//! The table also drops containers' MLD reports. Every new IPv6 interface sends several, and a bridge would copy each to
//! all its ports, so starting containers would take quadratic time. Shoal's bridges do not snoop, so multicast needs no
//! reports. User-defined bridges keep them, because they may lead to a switch that does.
//!
//! A *legacy link* is Docker's `--link`, which lets one container reach another's ports despite the isolation.

use std::net::{IpAddr, Ipv6Addr};

use shoal_proto::model::Cidr;

use super::{Action, ChainHook, Change, Family, Hook, Match, Rule, Transaction};
use crate::PortRange;

/// The interface group of isolated containers' veths.
pub(crate) const ISOLATED_GROUP: u32 = 0x5b00_0000;

/// The interface group of the veths that are not isolated, but whose MLD reports are dropped.
pub(crate) const NO_MLD_GROUP: u32 = 0x5b00_0002;

/// An exception to the isolation: a client may connect to these ports of a server on the same bridge, over IPv4.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LinkException {
    pub(crate) bridge: String,
    pub(crate) client: LinkEnd,
    pub(crate) server: LinkEnd,
    pub(crate) ports: Vec<PortRange>,
}

/// A container at one end of a legacy link.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LinkEnd {
    pub(crate) bridge_port: String,
    pub(crate) address: IpAddr,
}

impl LinkException {
    /// Returns the matches for the packets that the host's table must accept, because br_netfilter sends bridged
    /// packets through that table too. It already accepts replies.
    pub(super) fn packets(&self) -> impl Iterator<Item = Vec<Match>> {
        self.ports.iter().map(|ports| {
            vec![
                Match::InLink(self.bridge.clone()),
                Match::Ipv4,
                Match::SourceIn(Cidr::host(self.client.address)),
                Match::DestinationIn(Cidr::host(self.server.address)),
                Match::Transport(ports.protocol),
                Match::DestinationPorts(ports.first, ports.last),
            ]
        })
    }

    /// Returns the matches for the frames that the bridge table must accept. That table has no connection tracking, so
    /// both directions are listed.
    fn frames(&self) -> Vec<Vec<Match>> {
        let client = &self.client.bridge_port;
        let server = &self.server.bridge_port;
        let between = |from: &String, to: &String, ethertype, transport: &[Match]| {
            let link = [
                Match::InLink(from.clone()),
                Match::OutLink(to.clone()),
                Match::EtherType(ethertype),
            ];
            [&link[..], transport].concat()
        };
        let mut frames = vec![between(client, server, ARP, &[]), between(server, client, ARP, &[])];
        for &PortRange { protocol, first, last } in &self.ports {
            let transport = || Match::Transport(protocol);
            frames.push(between(
                client,
                server,
                IPV4,
                &[transport(), Match::DestinationPorts(first, last)],
            ));
            frames.push(between(
                server,
                client,
                IPV4,
                &[transport(), Match::SourcePorts(first, last)],
            ));
        }
        frames
    }
}

/// Recreates the table, whose name is derived from the host's `table`. The first two changes on their own delete it.
pub(crate) fn isolation_rules(table: &str, exceptions: &[LinkException]) -> Transaction {
    let rule = |matches, action| {
        Change::Rule(Rule {
            chain: CHAIN.to_owned(),
            matches,
            action,
        })
    };
    // Run before br_netfilter, after which every frame appears to be addressed to the host.
    let hook = Some(ChainHook {
        hook: Hook::Forward,
        priority: -200,
        is_nat: false,
    });
    let mut changes = vec![
        Change::Table,
        Change::TableRemoved,
        Change::Table,
        Change::Chain {
            name: CHAIN.to_owned(),
            hook,
        },
        rule(vec![Match::SentToHost], Action::Accept),
    ];
    changes.extend(
        exceptions
            .iter()
            .flat_map(LinkException::frames)
            .map(|matches| rule(matches, Action::Accept)),
    );
    changes.push(rule(vec![Match::InGroup(ISOLATED_GROUP)], Action::Drop));
    changes.push(rule(vec![Match::OutGroup(ISOLATED_GROUP)], Action::Drop));
    let hook = Some(ChainHook {
        hook: Hook::Prerouting,
        priority: -200,
        is_nat: false,
    });
    changes.push(Change::Chain {
        name: REPORTS.to_owned(),
        hook,
    });
    for group in [ISOLATED_GROUP, NO_MLD_GROUP] {
        let to_routers = Match::DestinationIn(Cidr::host(MLD_ROUTERS.into()));
        let matches = vec![Match::EtherType(IPV6), to_routers, Match::InGroup(group)];
        changes.push(Change::Rule(Rule {
            chain: REPORTS.to_owned(),
            matches,
            action: Action::Drop,
        }));
    }
    Transaction {
        family: Family::Bridge,
        table: format!("{table}-apart"),
        changes,
    }
}

const CHAIN: &str = "bridging";
const REPORTS: &str = "reports";
/// The destination of MLDv2 reports.
const MLD_ROUTERS: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 0x16);
const IPV4: u16 = 0x0800;
const IPV6: u16 = 0x86dd;
const ARP: u16 = 0x0806;

#[cfg(test)]
mod tests {
    use shoal_proto::model::PortProtocol;

    use super::*;

    #[test]
    fn a_link_opens_only_the_exposed_ports() {
        let exception = LinkException {
            bridge: "br".to_owned(),
            client: LinkEnd {
                bridge_port: "web".to_owned(),
                address: IpAddr::from([10, 0, 0, 2]),
            },
            server: LinkEnd {
                bridge_port: "db".to_owned(),
                address: IpAddr::from([10, 0, 0, 3]),
            },
            ports: vec![PortRange {
                protocol: PortProtocol::Tcp,
                first: 80,
                last: 81,
            }],
        };
        let text = isolation_rules("t", &[exception]).to_string();
        let rules: Vec<&str> = text
            .lines()
            .filter_map(|line| line.strip_prefix("add rule bridge t-apart bridging "))
            .collect();
        let expected = [
            "meta pkttype host accept",
            "iifname web oifname db ether type 0x806 accept",
            "iifname db oifname web ether type 0x806 accept",
            "iifname web oifname db ether type 0x800 meta l4proto tcp th dport 80-81 accept",
            "iifname db oifname web ether type 0x800 meta l4proto tcp th sport 80-81 accept",
            "iifgroup 0x5b000000 drop",
            "oifgroup 0x5b000000 drop",
        ];
        assert_eq!(rules, expected);
    }
}
