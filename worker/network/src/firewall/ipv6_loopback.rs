//! Builds the table that returns replies to local clients that connect to a published port on ::1.
//!
//! The kernel accepts packets for ::1 only on the loopback interface. Normally a reply is translated back to ::1 after
//! that check, so a route on the bridge is enough. With br_netfilter, the translation happens earlier. The host's table
//! then marks such replies (nothing else can set the mark), and ingress chains on the bridges forward marked packets to
//! loopback.

use std::collections::BTreeSet;

use super::{Action, ChainHook, Change, Family, Hook, Match, Rule, Transaction};

/// The packet mark of replies to ::1. Packets never carry it when they enter a namespace.
pub(super) const LOOPBACK_REPLY_MARK: u32 = 0x5a00_0001;

/// Recreates the table for these bridges, or only deletes it if there are none.
pub(crate) fn loopback_reply_rules(table: &str, bridges: &BTreeSet<String>) -> Transaction {
    // Create the table and then delete it, so that the deletion succeeds whether or not it existed.
    let mut changes = vec![Change::Table, Change::TableRemoved];
    if !bridges.is_empty() {
        changes.push(Change::Table);
    }
    for bridge in bridges {
        let hook = ChainHook {
            hook: Hook::Ingress(bridge.clone()),
            priority: 0,
            is_nat: false,
        };
        changes.push(Change::Chain {
            name: bridge.clone(),
            hook: Some(hook),
        });
        let chain = bridge.clone();
        let matches = vec![Match::MarkedAs(LOOPBACK_REPLY_MARK)];
        changes.push(Change::Rule(Rule {
            chain,
            matches,
            action: Action::ForwardToLoopback,
        }));
    }
    Transaction {
        family: Family::Netdev,
        table: loopback_reply_table(table),
        changes,
    }
}

/// Returns the table's name, derived from the host's table.
pub(crate) fn loopback_reply_table(table: &str) -> String {
    format!("{table}-home")
}
