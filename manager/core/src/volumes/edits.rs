//! Decides whether a client may edit the files in one copy of a volume.
//!
//! A *copy* is the volume of that name on one node. It has a record for each service slot that has used it. A record is
//! *current* until its slot is assigned to another node without the data, and *left behind* after that if the slot had
//! written to the copy. A shared copy can therefore be current for one slot and left behind by another.

use shoal_proto::model::NodeId;

use super::backed_up::{is_being_renamed, switch_of};
use crate::names::node_name;
use crate::store::Tables;

/// Checks that services will see an edit of the node's copy of a volume.
///
/// # Errors
/// Fails with the reason if another copy is taking its place, or has taken it.
pub fn check_editable(tables: &Tables, node: NodeId, volume: &str) -> Result<(), String> {
    if is_being_moved(tables, node, volume) {
        return Err(format!(
            "volume {volume} is being moved between nodes: wait until `shoal move ls` shows the end"
        ));
    }
    if is_being_replaced(tables, node, volume) {
        return Err(format!(
            "a restore or a failover is replacing volume {volume}: wait until `shoal backup status` shows the end"
        ));
    }
    if is_left_behind(tables, node, volume) {
        let node = node_name(tables, node);
        return Err(format!(
            "the copy of volume {volume} on node {node} was left behind: see `shoal volume ls --swarm`"
        ));
    }
    Ok(())
}

/// Returns whether the node is the source or the target of a move of the volume, and has not finished its part.
fn is_being_moved(tables: &Tables, node: NodeId, volume: &str) -> bool {
    tables
        .moves()
        .any(|moving| moving.awaits(node) && moving.subject.volumes().iter().any(|name| name == volume))
}

/// Returns whether a restore or a failover is replacing the copy. The managers record either as a *switch* of the slot.
/// The node then renames directories, to set the old data aside or to put the restored data in its place.
fn is_being_replaced(tables: &Tables, node: NodeId, volume: &str) -> bool {
    let mut slots = tables.copy_records(node, volume).flat_map(|record| &record.user);
    let is_switching = slots.any(|slot| switch_of(tables, &slot.service_name, slot.slot).is_some());
    is_switching || is_being_renamed(tables, node, volume)
}

/// Returns whether a slot has left the copy behind, and no other uses it. A slot that still uses it would see the edit.
fn is_left_behind(tables: &Tables, node: NodeId, volume: &str) -> bool {
    let records: Vec<_> = tables.copy_records(node, volume).collect();
    let is_used = records.iter().any(|record| record.is_current && record.user.is_some());
    !is_used && records.iter().any(|record| record.is_left_behind())
}
