//! The vocabulary of a verification: what started it, and the lines that describe how the kernel differs from the
//! desired state.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;

/// What started a verification.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    /// A caller asked for it, so everything is read back from the kernel.
    Requested,
    /// The timer fired. Slow reads may be skipped, and queued jobs run between the checks.
    Periodic,
}

/// Reported if the kernel cannot isolate networks. Shoal cannot repair this.
pub(super) const NO_ISOLATION: &str =
    "containers on different networks can reach each other on this host; the kernel needs NF_TABLES_BRIDGE";

/// Reported if the kernel cannot return replies to the node that forwarded a request. Shoal cannot repair this.
pub(super) const NO_RETURN_PATH: &str = "tasks on this host cannot answer clients that connect through other nodes; the kernel needs NF_CONNTRACK_ZONES, and NET_CLS_BPF or NETFILTER_EGRESS";

/// Returns one line for each key whose actual values differ from the desired ones. An empty list of values stands for a
/// rule that rejects connections.
pub(super) fn compare<K: Ord, V: PartialEq>(
    desired: &BTreeMap<K, Vec<V>>,
    actual: &BTreeMap<K, Vec<V>>,
    describe_key: impl Fn(&K) -> String,
    describe_value: impl Fn(&V) -> String,
) -> Vec<String> {
    let describe_values = |values: Option<&Vec<V>>| match values {
        None => "nothing".to_owned(),
        Some(values) if values.is_empty() => "a reject rule".to_owned(),
        Some(values) => values.iter().map(&describe_value).collect::<Vec<_>>().join(" "),
    };
    let keys: BTreeSet<&K> = desired.keys().chain(actual.keys()).collect();
    let mut lines = Vec::new();
    for key in keys {
        if desired.get(key) != actual.get(key) {
            let found = describe_values(actual.get(key));
            let expected = describe_values(desired.get(key));
            lines.push(format!("{}: found {found}, expected {expected}", describe_key(key)));
        }
    }
    lines
}

/// Like [`compare`], for maps with one value per key.
pub(super) fn compare_each<K: Ord + Clone, V: PartialEq + Clone + Display>(
    desired: &BTreeMap<K, V>,
    actual: &BTreeMap<K, V>,
    describe_key: impl Fn(&K) -> String,
) -> Vec<String> {
    let with_value_lists = |table: &BTreeMap<K, V>| {
        table
            .iter()
            .map(|(key, value)| (key.clone(), vec![value.clone()]))
            .collect()
    };
    compare(
        &with_value_lists(desired),
        &with_value_lists(actual),
        describe_key,
        V::to_string,
    )
}
