//! The table that keeps a host from routing between its other networks after Shoal has enabled IP forwarding.
//!
//! There is one for each IP version. It belongs to the host and not to one network thread, so it recognizes Shoal's bridges
//! by their link group, which covers custom bridge names and other Shoal daemons too. No rule in another table can override
//! a drop in this one. It therefore also accepts dockerd's traffic, and bridged frames, which br_netfilter passes to the
//! same hook.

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
    let lookalikes = links
        .iter()
        .filter(|name| name.starts_with("br-") && !is_docker_bridge(name));
    let lookalikes = lookalikes.take(DOCKER_LOOKALIKES_MAX).cloned();
    let accepted = [
        vec![Match::InGroup(BRIDGE_GROUP)],
        vec![Match::OutGroup(BRIDGE_GROUP)],
        vec![Match::InLinkPrefix("docker")],
        vec![Match::OutLinkPrefix("docker")],
        std::iter::once(Match::InLinkPrefix("br-"))
            .chain(lookalikes.clone().map(Match::InLinkNot))
            .collect(),
        std::iter::once(Match::OutLinkPrefix("br-"))
            .chain(lookalikes.map(Match::OutLinkNot))
            .collect(),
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
