//! The way home for answers to this host's own clients of ::1.
//!
//! The kernel takes packets for ::1 from no link but loopback. Usually it does not see that an answer is for ::1 before it
//! has taken it, and a route on the bridge does the rest. Where bridged packets pass the filters of routed ones
//! (br_netfilter), the address is translated back earlier: rules of the host's table mark such answers, which only they can, and
//! chains on the bridges hand what is marked to loopback.

use std::collections::BTreeSet;

use super::{Action, ChainHook, Change, Family, Hook, Match, Rule, Transaction};

/// The mark of answers for ::1, which no packet has when it comes to a namespace.
pub(super) const HOMING_MARK: u32 = 0x5a00_0001;

/// Makes the table anew for these bridges; for none there is no table.
pub(crate) fn homing_rules(table: &str, bridges: &BTreeSet<String>) -> Transaction {
    // As for the host's table.
    let mut changes = vec![Change::Table, Change::TableRemoved];
    changes.extend((!bridges.is_empty()).then_some(Change::Table));
    for bridge in bridges {
        let hook = ChainHook { hook: Hook::Ingress(bridge.clone()), priority: 0, translates: false };
        changes.push(Change::Chain { name: bridge.clone(), hook: Some(hook) });
        let (chain, matches) = (bridge.clone(), vec![Match::MarkedAs(HOMING_MARK)]);
        changes.push(Change::Rule(Rule { chain, matches, action: Action::HandToLoopback }));
    }
    Transaction { family: Family::Netdev, table: homing_table(table), changes }
}

/// Its name beside the host's table.
pub(crate) fn homing_table(table: &str) -> String {
    format!("{table}-home")
}
