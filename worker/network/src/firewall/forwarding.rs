//! Builds the table that keeps a host from routing between its other networks after Shoal has enabled IP forwarding.
//!
//! There is one table for each IP version, which all Shoal daemons on the host share. It recognizes their bridges by
//! their link group, which also covers custom bridge names. No rule in another table can override a drop in this table.
//! It must therefore also accept dockerd's traffic, and bridged frames, which br_netfilter passes to the same hook.

use std::collections::BTreeSet;

use super::{Action, ChainHook, Change, Family, Hook, IpFamily, Match, Rule, SetKind, Transaction};
use crate::limits::DOCKER_LOOKALIKES_MAX;

/// The link group of every bridge that Shoal creates.
pub(crate) const BRIDGE_GROUP: u32 = 0x5c00_0000;

/// The table's only chain.
pub(crate) const FORWARD_CHAIN: &str = "forward";

const TABLE: &str = "shoal-forward";

/// Holds each bridge paired with itself, because nftables cannot compare the input and output interface directly.
const SAME_BRIDGE: &str = "same_bridge";

/// Creates or replaces the table. `links` names the host's interfaces.
pub(crate) fn forwarding_rules(family: IpFamily, links: &BTreeSet<String>) -> Transaction {
    // Docker's bridges are matched by the prefix `br-`, so the host's own interfaces with that prefix are excluded by
    // name.
    let lookalikes = links
        .iter()
        .filter(|name| name.starts_with("br-") && !is_docker_bridge(name));
    let lookalikes = lookalikes.take(DOCKER_LOOKALIKES_MAX).cloned();
    let mut from_docker_bridge = vec![Match::InLinkPrefix("br-")];
    let mut to_docker_bridge = vec![Match::OutLinkPrefix("br-")];
    for name in lookalikes {
        from_docker_bridge.push(Match::InLinkNot(name.clone()));
        to_docker_bridge.push(Match::OutLinkNot(name));
    }
    let accepted = [
        vec![Match::InGroup(BRIDGE_GROUP)],
        vec![Match::OutGroup(BRIDGE_GROUP)],
        vec![Match::InLinkPrefix("docker")],
        vec![Match::OutLinkPrefix("docker")],
        from_docker_bridge,
        to_docker_bridge,
    ];
    let rule = |matches, action| {
        Change::Rule(Rule {
            chain: FORWARD_CHAIN.to_owned(),
            matches,
            action,
        })
    };
    let hook = Some(ChainHook {
        hook: Hook::Forward,
        priority: 0,
        is_nat: false,
    });
    let mut transaction = forwarding_table_removal(family);
    transaction.changes.extend([
        Change::Table,
        Change::Set {
            name: SAME_BRIDGE,
            kind: SetKind::LinkPairs,
        },
        Change::Chain {
            name: FORWARD_CHAIN.to_owned(),
            hook,
        },
    ]);
    transaction
        .changes
        .extend(accepted.map(|matches| rule(matches, Action::Accept)));
    transaction.changes.extend([
        // These two rules accept frames that enter and leave by the same bridge.
        rule(vec![Match::InBridge], Action::AddInLinkPair(SAME_BRIDGE)),
        rule(vec![Match::LinksAmong(SAME_BRIDGE)], Action::Accept),
        rule(Vec::new(), Action::Drop),
    ]);
    transaction
}

/// Deletes the table, whether or not it exists.
pub(crate) fn forwarding_table_removal(family: IpFamily) -> Transaction {
    let changes = vec![Change::Table, Change::TableRemoved];
    Transaction {
        family: Family::Ip(family),
        table: TABLE.to_owned(),
        changes,
    }
}

/// dockerd names a network's bridge `br-` and 12 hexadecimal digits. A bridge such as `br-lan` is the host's own.
pub(crate) fn is_docker_bridge(name: &str) -> bool {
    name.strip_prefix("br-")
        .is_some_and(|id| id.len() == 12 && id.bytes().all(|byte| byte.is_ascii_hexdigit()))
}
