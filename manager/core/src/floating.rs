//! Floating addresses: which node holds each. The administrator's command and the address records follow the same nodes.
//!
//! `controller` chooses the holders, which are stored, so a new leader changes nothing without a reason of its own.
//! `command` and `records` decide what the shell does, and `runs` when. What a node does without a leader is up to
//! `worker/core`.

mod command;
pub(crate) mod controller;
mod records;
mod runs;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use shoal_proto::model::{FloatingRole, Node, NodeId};
use shoal_syntax::label::FLOATING_PAUSED;

use crate::labels::dns;
use crate::labels::floating::FloatingSettings;
use crate::store::Tables;

pub(crate) use records::stated_addresses;

/// Returns the swarm's settings. Invalid labels, which an earlier release may have stored, count as none.
fn settings(tables: &Tables) -> FloatingSettings<'_> {
    tables
        .cluster()
        .and_then(|cluster| FloatingSettings::from_labels(&cluster.spec.labels).ok())
        .unwrap_or_default()
}

fn published_hosts(tables: &Tables) -> Vec<&str> {
    tables
        .cluster()
        .map(|cluster| dns::published_hosts(&cluster.spec.labels))
        .unwrap_or_default()
}

/// Returns the label that a restored swarm needs, because the original may still hold the addresses and the records.
pub(crate) fn label_after_restore(tables: &Tables) -> Option<(String, String)> {
    let is_used = settings(tables).is_used() || !published_hosts(tables).is_empty();
    is_used.then(|| (FLOATING_PAUSED.to_owned(), true.to_string()))
}

/// Returns the IP address at which the other nodes reach the node.
pub(crate) fn advertised_address(node: &Node) -> Option<IpAddr> {
    let advertised = node
        .description
        .peer_address
        .as_ref()
        .and_then(|text| text.parse::<SocketAddr>().ok());
    advertised
        .map(|address| address.ip())
        .or_else(|| node.data_path_address.parse().ok())
}

/// Returns the floating addresses in a worker's assignments.
pub(crate) fn node_roles(tables: &Tables, node: NodeId) -> BTreeMap<IpAddr, FloatingRole> {
    let mut roles = BTreeMap::new();
    for record in tables.floating_addresses() {
        if record.holder == node {
            let previous = record
                .previous
                .and_then(|id| tables.node(id)?.data_path_address.parse().ok());
            roles.insert(record.address, FloatingRole::Hold { previous });
        } else if record.previous == Some(node) {
            roles.insert(record.address, FloatingRole::HandOver);
        }
    }
    roles
}
