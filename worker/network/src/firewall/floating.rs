//! The tables for the connections to a floating address that began on another host.
//!
//! During a handover their packets go to the previous holder, which replies to the clients directly. Otherwise they are
//! reset. For a published port that takes a rule, because a task's own reset would not find its way back.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_proto::model::{Cidr, PortProtocol};

use super::{Action, ChainHook, Change, Family, Hook, IpFamily, Match, NextHop, Rule, Transaction};

/// Each floating address of this host, with the way to its previous holder.
pub(crate) type NextHops = BTreeMap<IpAddr, Option<NextHop>>;

/// After conntrack, and before DNAT and the host's firewall.
const PRIORITY: i32 = -150;

/// Recreates one family's table, or only deletes it if it would be empty. The `inet` family has no `dup`.
pub(crate) fn floating_rules(table: &str, family: IpFamily, next_hops: &NextHops) -> Transaction {
    let mut changes = vec![Change::Table, Change::TableRemoved];
    for (&address, next_hop) in next_hops
        .iter()
        .filter(|(address, _)| IpFamily::of(**address) == family)
    {
        let (chain, hook, destination, action) = match next_hop {
            Some(hop) => (
                "handover",
                Hook::Prerouting,
                Match::DestinationIn(Cidr::host(address)),
                Action::Divert(*hop),
            ),
            None => (
                "resetting",
                Hook::Forward,
                Match::OriginalDestination(address),
                Action::Reset,
            ),
        };
        let hook = Some(ChainHook {
            hook,
            priority: PRIORITY,
            is_nat: false,
        });
        let matches = vec![destination, Match::Transport(PortProtocol::Tcp), Match::Midstream];
        let rule = Rule {
            chain: chain.to_owned(),
            matches,
            action,
        };
        changes.extend([
            Change::Table,
            Change::Chain {
                name: chain.to_owned(),
                hook,
            },
            Change::Rule(rule),
        ]);
    }
    Transaction {
        family: Family::Ip(family),
        table: format!("{table}-floating"),
        changes,
    }
}
