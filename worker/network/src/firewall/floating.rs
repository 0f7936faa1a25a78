//! Builds the tables that handle TCP connections to a floating address that began while another host held the address.
//!
//! During a handover their packets go to the previous holder, which replies to the clients directly. Otherwise the
//! connections are reset. On a published port, a rule must send that reset, because a task's own reset would not find
//! its way back to the client.

use std::collections::BTreeMap;
use std::net::IpAddr;

use shoal_proto::model::{Cidr, PortProtocol};

use super::{Action, ChainHook, Change, Family, Hook, IpFamily, Match, NextHop, Rule, Transaction};

/// Each floating address of this host, with the next hop towards its previous holder. That is `None` unless a handover
/// is in progress.
pub(crate) type NextHops = BTreeMap<IpAddr, Option<NextHop>>;

/// After conntrack, and before DNAT and the host's firewall.
const PRIORITY: i32 = -150;

/// Recreates one IP family's table, or only deletes it if it would be empty. Each family has its own table, because
/// nftables does not support the `dup` statement in an `inet` table.
pub(crate) fn floating_rules(table: &str, family: IpFamily, next_hops: &NextHops) -> Transaction {
    let mut changes = vec![Change::Table, Change::TableRemoved];
    for (&address, next_hop) in next_hops {
        if IpFamily::of(address) != family {
            continue;
        }
        changes.extend(match next_hop {
            Some(hop) => midstream_rule(
                "handover",
                Hook::Prerouting,
                Match::DestinationIn(Cidr::host(address)),
                Action::Divert(*hop),
            ),
            None => midstream_rule(
                "resetting",
                Hook::Forward,
                Match::OriginalDestination(address),
                Action::Reset,
            ),
        });
    }
    Transaction {
        family: Family::Ip(family),
        table: format!("{table}-floating"),
        changes,
    }
}

/// Returns a rule for the TCP connections whose start this host has not seen. It is preceded by changes that add its
/// table and chain, which have no effect if those exist.
fn midstream_rule(chain: &str, hook: Hook, destination: Match, action: Action) -> [Change; 3] {
    let hook = ChainHook {
        hook,
        priority: PRIORITY,
        is_nat: false,
    };
    let rule = Rule {
        chain: chain.to_owned(),
        matches: vec![destination, Match::Transport(PortProtocol::Tcp), Match::Midstream],
        action,
    };
    [
        Change::Table,
        Change::Chain {
            name: chain.to_owned(),
            hook: Some(hook),
        },
        Change::Rule(rule),
    ]
}
