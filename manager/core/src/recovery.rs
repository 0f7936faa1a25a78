//! A swarm that goes on from one copy of its state: the log of the last manager, or a backup.
//!
//! What comes out is a snapshot that takes the log's place, behind all that the log held, under a new term, with one
//! member whose number was never used. Managers of before therefore speak to a number that is nobody's, and are told so.
//! They are workers in the tables: one that comes back hears that it is no member, takes a worker's certificate and can
//! be promoted again. Nothing else is changed: nodes, services and tasks stay as they are, so that containers run on.
//! Writing it down, durably and whole, is the shell's.

use bytes::Bytes;
use protobuf::Message as _;
use raft::eraftpb::HardState;
use shoal_proto::codec::CodecError;
use shoal_proto::model::{
    Availability, ManagerStatus, Node, NodeDescription, NodeId, NodeState, NodeStatus, Role, Timestamp,
};

use crate::leader::new_node;
use crate::replica::Replay;
use crate::store::{Draft, Image};
use crate::{Persist, RestoreError, Restored, SnapshotRecord};

/// The manager that a swarm goes on with when it has lost the others.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Survivor {
    /// Its number from now on, drawn by the shell: one that no member ever had.
    pub raft_id: u64,
    /// Its node.
    pub node: NodeId,
    /// host:port where others reach it.
    pub address: String,
}

/// A node that was never in the swarm, on which it goes on from a backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Founder {
    /// As for a survivor.
    pub manager: Survivor,
    /// What it says of itself.
    pub description: NodeDescription,
    /// Whether it gets tasks.
    pub availability: Availability,
    /// Where other hosts send overlay traffic for it: an IP address.
    pub data_path_address: String,
}

/// What a swarm goes on from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Recovery {
    /// To be made durable as one, before a plane starts from it.
    pub persist: Persist,
    /// Managers of before that are members no longer.
    pub dismissed: Vec<NodeId>,
}

/// The state can't be gone on from. Nothing was changed.
#[derive(Debug, thiserror::Error)]
pub enum RecoveryError {
    /// The log does not hold what a plane wrote.
    #[error("read the log")]
    Restore(#[from] RestoreError),
    /// The backup's tables are of another version, or damaged.
    #[error("read the tables of the backup")]
    Image(#[source] CodecError),
    /// There is no swarm in it: this manager never caught up.
    #[error("find the swarm in the log: this manager has never caught up with the others; recover on another one")]
    NoSwarm,
    /// The node was removed.
    #[error("find node {0} in the swarm: it was removed; recover on a manager of the swarm")]
    NotMember(NodeId),
    /// The tables can't be written down.
    #[error("write the tables down")]
    Encode(#[source] CodecError),
}

impl Recovery {
    /// What the log holds once it is written.
    #[must_use]
    pub fn restored(&self) -> Restored {
        let Persist { snapshot, hard_state, .. } = self.persist.clone();
        Restored { hard_state, snapshot, entries: Vec::new() }
    }
}

/// Goes on from a manager's log, with all that it holds.
///
/// # Errors
/// [`RecoveryError`].
pub fn recover(restored: &Restored, survivor: &Survivor, now: Timestamp) -> Result<Recovery, RecoveryError> {
    let Replay { image, entries, term, last } = Replay::read(restored)?;
    let mut tables = image.into_tables();
    for entry in entries {
        match entry.decode()? {
            Some(command) => drop(tables.apply(entry.index, command)),
            None => tables.advance(entry.index),
        }
    }
    let own = tables.node(survivor.node).map(|node| Node::clone(node));
    let own = match (tables.cluster(), own) {
        (None, _) => return Err(RecoveryError::NoSwarm),
        (Some(_), None) => return Err(RecoveryError::NotMember(survivor.node)),
        (Some(_), Some(own)) => own,
    };
    succeed(Draft::new(tables, last + 1, now), term + 1, own, survivor)
}

/// Goes on from the tables of a backup, on a node that is new to them. All other nodes are down until they are heard.
///
/// # Errors
/// [`RecoveryError`].
pub fn refound(tables: &[u8], founder: &Founder, now: Timestamp) -> Result<Recovery, RecoveryError> {
    let image = Image::decode(tables).map_err(RecoveryError::Image)?;
    let tables = image.into_tables();
    if tables.cluster().is_none() {
        return Err(RecoveryError::NoSwarm);
    }
    let next = tables.index() + 1;
    let mut draft = Draft::new(tables, next, now);
    let others: Vec<Node> = draft.tables().nodes().map(|node| Node::clone(node)).collect();
    for node in others {
        let message = "not heard of since the swarm was restored from a backup".to_owned();
        let status =
            NodeStatus { state: NodeState::Down, message, address: String::new(), since: now, ..node.status.clone() };
        draft.put_node(Node { status, ..node });
    }
    let mut own = new_node(founder.manager.node, Role::Manager, founder.availability, now);
    own.description = founder.description.clone();
    own.status.state = NodeState::Ready;
    own.data_path_address.clone_from(&founder.data_path_address);
    // A term above all that the swarm was in is not needed: nobody of it knows this member's number.
    succeed(draft, 2, own, &founder.manager)
}

/// Dismisses the other managers, makes this one the only member, and writes the tables down.
fn succeed(mut draft: Draft, term: u64, mut own: Node, survivor: &Survivor) -> Result<Recovery, RecoveryError> {
    let index = draft.index();
    let is_other_manager = |node: &&std::sync::Arc<Node>| node.manager.is_some() && node.id != survivor.node;
    let managers: Vec<Node> = draft.tables().nodes().filter(is_other_manager).map(|node| Node::clone(node)).collect();
    let dismissed = managers.iter().map(|node| node.id).collect();
    for mut node in managers {
        node.manager = None;
        node.spec.role = Role::Worker;
        draft.put_node(node);
    }
    own.spec.role = Role::Manager;
    own.manager = Some(ManagerStatus { raft_id: survivor.raft_id, address: survivor.address.clone() });
    draft.put_node(own);
    draft.seal();
    let mut tables = draft.tables().clone();
    tables.advance(index);
    let image = Image::of(&tables, vec![survivor.raft_id], Vec::new());
    let bytes = Bytes::from(image.encode().map_err(RecoveryError::Encode)?);
    let hard_state = HardState { term, commit: index, ..HardState::default() };
    let hard_state = hard_state.write_to_bytes().unwrap_or_default();
    let persist = Persist {
        number: 0,
        snapshot: Some(SnapshotRecord { index, term, bytes }),
        entries: Vec::new(),
        hard_state: Some(hard_state.into()),
        must_sync: true,
    };
    Ok(Recovery { persist, dismissed })
}
