//! Floating addresses: which node holds each, and when the administrator's command runs.
//!
//! `controller` chooses the holders, which are stored, so a new leader changes nothing without a reason of its own.
//! `command` decides when the shell runs the command. What a node does without a leader is up to `worker/core`.

mod command;
pub(crate) mod controller;

use std::net::{IpAddr, SocketAddr};

use shoal_collections::SortedMap;
use shoal_proto::model::{FloatingRole, Node, NodeId};
use shoal_syntax::label::FLOATING_PAUSED;

use crate::labels::floating::FloatingSettings;
use crate::store::Tables;

/// An earlier release may have stored invalid labels, which mean nothing.
fn settings(tables: &Tables) -> FloatingSettings<'_> {
    tables.cluster().and_then(|cluster| FloatingSettings::from_labels(&cluster.spec.labels).ok()).unwrap_or_default()
}

/// Returns the label that a restored swarm needs, because the original may still run and hold the addresses.
pub(crate) fn label_after_restore(tables: &Tables) -> Option<(String, String)> {
    settings(tables).is_used().then(|| (FLOATING_PAUSED.to_owned(), true.to_string()))
}

pub(crate) fn advertised_address(node: &Node) -> Option<IpAddr> {
    let advertised = node.description.peer_address.as_ref().and_then(|text| text.parse::<SocketAddr>().ok());
    advertised.map(|it| it.ip()).or_else(|| node.data_path_address.parse().ok())
}

/// Returns the floating addresses in a worker's assignments.
pub(crate) fn node_roles(tables: &Tables, node: NodeId) -> SortedMap<IpAddr, FloatingRole> {
    let mut roles = SortedMap::new();
    for record in tables.floating_addresses() {
        if record.holder == node {
            let previous = record.previous.and_then(|id| tables.node(id)?.data_path_address.parse().ok());
            roles.insert(record.address, FloatingRole::Hold { previous });
        } else if record.previous == Some(node) {
            roles.insert(record.address, FloatingRole::HandOver);
        }
    }
    roles
}
