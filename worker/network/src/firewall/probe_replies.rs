//! Builds the table that answers other hosts' liveness probes in the kernel.
//!
//! Published ports and virtual IPs keep working while the daemon is not running, so answering a probe must not depend
//! on the daemon. The rule turns a ping frame (defined in `probe::frame`) into its pong and sends it back, before any
//! firewall of the host sees it.

use super::{Action, ChainHook, Change, Family, Hook, Match, Rule, Transaction};
use crate::MacAddress;
use crate::limits::PROBE_ETHERTYPE;

/// The table's only chain.
pub(crate) const PROBE_CHAIN: &str = "probes";

/// The first bytes of a ping. Its pong differs only in the byte at `KIND_OFFSET`.
const PING: [u8; 8] = *b"shp1\x01\0\0\0";
const KIND_OFFSET: u8 = 4;
const PONG: u8 = 2;

/// Recreates the table for the ingress bridge with this name and address, or only deletes it if there is none. Its name
/// is derived from the host's `table`.
pub(crate) fn probe_reply_rules(table: &str, bridge: Option<(&str, MacAddress)>) -> Transaction {
    // Add the table before deleting it, so that the deletion succeeds whether or not it existed.
    let mut changes = vec![Change::Table, Change::TableRemoved];
    if let Some((bridge, from)) = bridge {
        let hook = Some(ChainHook {
            hook: Hook::Ingress(bridge.to_owned()),
            priority: 0,
            is_nat: false,
        });
        let matches = vec![Match::FrameStartsWith(PROBE_ETHERTYPE, PING), Match::SentToHost];
        let action = Action::Reflect {
            offset: KIND_OFFSET,
            value: PONG,
            from,
        };
        changes.extend([
            Change::Table,
            Change::Chain {
                name: PROBE_CHAIN.to_owned(),
                hook,
            },
            Change::Rule(Rule {
                chain: PROBE_CHAIN.to_owned(),
                matches,
                action,
            }),
        ]);
    }
    Transaction {
        family: Family::Netdev,
        table: format!("{table}-probes"),
        changes,
    }
}
