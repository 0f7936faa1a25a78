//! The bridge-family table that isolates containers that use the host's bridge only as a gateway.
//!
//! Bridge port isolation is not suitable: it also blocks packets that br_netfilter has DNATed to a neighbour's
//! published port, and it applies only if both ports are isolated.

use super::{Action, ChainHook, Change, Family, Hook, Match, Rule, Transaction};

/// The interface group of isolated containers' veths.
pub(crate) const ISOLATED_GROUP: u32 = 0x5b00_0000;

/// Recreates the table, whose name is derived from the host's `table`. The first two changes on their own delete it.
pub(crate) fn isolation_rules(table: &str) -> Transaction {
    let rule = |matches, action| Change::Rule(Rule { chain: CHAIN.to_owned(), matches: vec![matches], action });
    // Run before br_netfilter, after which every frame appears to be addressed to the host.
    let hook = Some(ChainHook { hook: Hook::Forward, priority: -200, is_nat: false });
    let changes = vec![
        Change::Table,
        Change::TableRemoved,
        Change::Table,
        Change::Chain { name: CHAIN.to_owned(), hook },
        rule(Match::SentToHost, Action::Accept),
        rule(Match::InGroup(ISOLATED_GROUP), Action::Drop),
        rule(Match::OutGroup(ISOLATED_GROUP), Action::Drop),
    ];
    Transaction { family: Family::Bridge, table: format!("{table}-apart"), changes }
}

const CHAIN: &str = "bridging";
