//! Nodes by ID, with indexes of the managers, and of the nodes that need addresses or have rebooted.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::model::{
    Availability, Meta, Node, NodeDescription, NodeId, NodeSpec, NodeState, NodeStatus, Role, Timestamp,
};
use shoal_syntax::label::REBOOT_FROM;

use super::cow_map::CowMap;

/// The table of nodes.
#[derive(Debug, Clone, Default)]
pub(super) struct Nodes {
    pub(super) by_id: CowMap<NodeId, Arc<Node>>,
    /// The managers, by Raft ID.
    pub(super) managers: BTreeMap<u64, NodeId>,
    /// The nodes without an address on the ingress network.
    pub(super) unaddressed: BTreeSet<NodeId>,
    /// The nodes with standalone attachments that have no address.
    pub(super) with_pending_attachments: BTreeSet<NodeId>,
    /// The nodes with the label [`REBOOT_FROM`].
    pub(super) rebooted: BTreeSet<NodeId>,
}

impl Nodes {
    /// Sets or removes a node and returns the previous value.
    pub(super) fn set(&mut self, id: NodeId, node: Option<Arc<Node>>) -> Option<Arc<Node>> {
        let before = match node.clone() {
            Some(node) => self.by_id.insert(id, node),
            None => self.by_id.remove(&id),
        };
        let raft_id_of = |node: &Option<Arc<Node>>| Some(node.as_ref()?.manager.as_ref()?.raft_id);
        if let Some(old) = raft_id_of(&before) {
            self.managers.remove(&old);
        }
        if let Some(new) = raft_id_of(&node) {
            self.managers.insert(new, id);
        }
        let lacks_address = |node: &Arc<Node>| {
            node.attachments
                .values()
                .any(|attachment| attachment.address().is_none())
        };
        let has_pending_attachments = node.as_ref().is_some_and(lacks_address);
        let has_rebooted = node
            .as_ref()
            .is_some_and(|node| node.spec.labels.contains_key(REBOOT_FROM));
        let is_unaddressed = node.is_some_and(|node| node.ingress_address.is_none());
        mark(&mut self.with_pending_attachments, id, has_pending_attachments);
        mark(&mut self.rebooted, id, has_rebooted);
        mark(&mut self.unaddressed, id, is_unaddressed);
        before
    }
}

/// Adds the node to the set, or removes it.
fn mark(nodes: &mut BTreeSet<NodeId>, id: NodeId, is_member: bool) {
    if is_member {
        nodes.insert(id);
    } else {
        nodes.remove(&id);
    }
}

/// Creates the record of a node that has been admitted but has not connected yet.
pub(crate) fn new_node(id: NodeId, role: Role, availability: Availability, now: Timestamp) -> Node {
    Node {
        id,
        meta: Meta {
            created_at: now,
            ..Meta::default()
        },
        spec: NodeSpec {
            role,
            availability,
            ..NodeSpec::default()
        },
        role,
        description: NodeDescription::default(),
        status: NodeStatus {
            state: NodeState::Unknown,
            message: String::new(),
            address: String::new(),
            since: now,
            leased_until: Timestamp::default(),
            departure: None,
            was_shut_down: false,
            pressure: Default::default(),
        },
        manager: None,
        data_path_address: String::new(),
        ingress_address: None,
        attachments: Default::default(),
        has_recorded_volumes: false,
    }
}
