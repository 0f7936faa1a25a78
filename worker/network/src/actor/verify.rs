//! Compares the kernel's network state with the desired state and repairs any differences.
//!
//! Runs every few seconds and on request. The `drift`, `nftables`, `mesh`, `networks` and `vip` modules do the reading
//! and the repairs.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::fmt::Display;

use super::Actor;
use crate::NetworkError;
use crate::firewall::ReplyHook;
use crate::limits::DIFFERENCES_MAX;

/// What started a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    Requested,
    /// Queued commands take priority over a periodic verification.
    Periodic,
}

/// Reported if the kernel cannot isolate networks. Shoal cannot repair this.
pub(super) const NO_ISOLATION: &str =
    "containers on different networks can reach each other on this host; the kernel needs NF_TABLES_BRIDGE";

/// Reported if the kernel cannot return replies to the node that forwarded a request. Shoal cannot repair this.
pub(super) const NO_RETURN_PATH: &str = "tasks on this host cannot answer clients that connect through other nodes; the kernel needs NF_CONNTRACK_ZONES, and NET_CLS_BPF or NETFILTER_EGRESS";

/// Verifies and repairs one part of the state.
type Check = fn(&mut Actor, Trigger) -> Result<Vec<String>, NetworkError>;

/// In dependency order: tunnels must exist before the entries that use them.
const CHECKS: [Check; 7] = [
    |actor, _| actor.ensure_forwarding(),
    |actor, _| actor.repair_drift(),
    |actor, _| actor.update_probe_replies().map(|()| Vec::new()),
    |actor, trigger| Ok(actor.each_path(|path| path.verify_rules(trigger))?.concat()),
    |actor, _| Ok(actor.each_path(|path| path.verify_mesh())?.concat()),
    |actor, _| actor.verify_peers(),
    |actor, _| Ok(actor.each_path(|path| path.verify_vips())?.concat()),
];

impl Actor {
    /// Verifies and repairs everything. Returns one line for each difference.
    pub(super) fn verify(&mut self, trigger: Trigger) -> Result<Vec<String>, NetworkError> {
        let parts = CHECKS.map(|part| {
            let found = part(self, trigger);
            if trigger == Trigger::Periodic {
                self.serve_queued();
            }
            found
        });
        let mut found = Vec::new();
        for part in parts {
            found.extend(part?);
        }
        for difference in &found {
            tracing::warn!(difference, "kernel network state differed from the desired state; reapplied it");
        }
        if trigger == Trigger::Requested && self.scopes.values().any(|scope| scope.rules.lacks_bridge_table) {
            found.insert(0, NO_ISOLATION.to_owned());
        }
        if trigger == Trigger::Requested {
            let lacks_return_path = self.namespaces_track_return_path() && self.reply_hook == ReplyHook::Missing;
            found.extend(lacks_return_path.then(|| NO_RETURN_PATH.to_owned()));
            found.extend(self.check_container_interfaces());
        }
        if found.len() > DIFFERENCES_MAX {
            let more = found.len() - DIFFERENCES_MAX;
            found.truncate(DIFFERENCES_MAX);
            found.push(format!("and {more} more"));
        }
        Ok(found)
    }

    /// Runs a periodic verification and logs any error.
    pub(super) fn verify_periodically(&mut self) {
        if let Err(error) = self.verify(Trigger::Periodic) {
            tracing::warn!(error = &error as &dyn Error, "failed to verify the kernel network state");
        }
    }
}

/// Returns one line for each key whose actual values differ from the desired ones.
pub(super) fn compare<K: Ord, V: PartialEq>(
    desired: &BTreeMap<K, Vec<V>>,
    actual: &BTreeMap<K, Vec<V>>,
    name: impl Fn(&K) -> String,
    value: impl Fn(&V) -> String,
) -> Vec<String> {
    let keys: BTreeSet<&K> = desired.keys().chain(actual.keys()).collect();
    let differing = keys.into_iter().filter(|key| desired.get(key) != actual.get(key));
    let line = |key: &K| {
        let list = |values: Option<&Vec<V>>| match values {
            None => "nothing".to_owned(),
            Some(values) if values.is_empty() => "a reject rule".to_owned(),
            Some(values) => values.iter().map(&value).collect::<Vec<_>>().join(" "),
        };
        format!("{}: found {}, expected {}", name(key), list(actual.get(key)), list(desired.get(key)))
    };
    differing.map(line).collect()
}

/// Like [`compare`], for maps with one value per key.
pub(super) fn compare_each<K: Ord + Clone, V: PartialEq + Clone + Display>(
    desired: &BTreeMap<K, V>,
    actual: &BTreeMap<K, V>,
    name: impl Fn(&K) -> String,
) -> Vec<String> {
    let listed = |table: &BTreeMap<K, V>| table.iter().map(|(key, value)| (key.clone(), vec![value.clone()])).collect();
    compare(&listed(desired), &listed(actual), name, V::to_string)
}
