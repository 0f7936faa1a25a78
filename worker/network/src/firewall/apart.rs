//! The table of bridges: containers that have the host's bridge only as their way out are no neighbours there.
//!
//! The bridge's own isolation of ports would not do: it also stops what br_netfilter has translated to a neighbour's
//! published port, and holds only between two ports that both have it.

use super::{Action, ChainHook, Change, Family, Hook, Match, Rule, Transaction};

/// The group of those containers' links.
pub(crate) const APART_GROUP: u32 = 0x5b00_0000;

/// Makes the table anew, beside the host's of this name. The first two changes remove it.
pub(crate) fn apart_rules(table: &str) -> Transaction {
    let rule = |matches, action| Change::Rule(Rule { chain: CHAIN.to_owned(), matches: vec![matches], action });
    // Before br_netfilter, to which every frame is for the host.
    let hook = Some(ChainHook { hook: Hook::Forward, priority: -200, translates: false });
    let changes = vec![
        Change::Table,
        Change::TableRemoved,
        Change::Table,
        Change::Chain { name: CHAIN.to_owned(), hook },
        rule(Match::SentToHost, Action::Accept),
        rule(Match::InGroup(APART_GROUP), Action::Drop),
        rule(Match::OutGroup(APART_GROUP), Action::Drop),
    ];
    Transaction { family: Family::Bridge, table: format!("{table}-apart"), changes }
}

const CHAIN: &str = "bridging";
