//! Decides whether a client may edit the files in one copy of a volume.

use shoal_proto::model::{NodeId, VolumeRecord};

use super::backed_up::{is_being_renamed, switch_of};
use crate::names::node_name;
use crate::store::Tables;

/// Checks that services will see an edit of the node's copy of a volume.
///
/// # Errors
/// Fails with the reason if another copy is taking its place, or has taken it.
pub fn check_editable(tables: &Tables, node: NodeId, volume: &str) -> Result<(), String> {
    let is_moving = tables
        .moves()
        .any(|moving| moving.awaits(node) && moving.subject.volumes().iter().any(|name| name == volume));
    if is_moving {
        return Err(format!(
            "volume {volume} is being moved between nodes: wait until `shoal move ls` shows the end"
        ));
    }
    let records: Vec<&VolumeRecord> = tables.copy_records(node, volume).map(AsRef::as_ref).collect();
    let mut users = records.iter().flat_map(|record| &record.user);
    let is_switching = users.any(|user| switch_of(tables, &user.service_name, user.slot).is_some());
    if is_switching || is_being_renamed(tables, node, volume) {
        return Err(format!(
            "a restore or a failover is replacing volume {volume}: wait until `shoal backup status` shows the end"
        ));
    }
    let is_used = records.iter().any(|record| record.is_current && record.user.is_some());
    if !is_used && records.iter().any(|record| record.is_left_behind()) {
        let node = node_name(tables, node);
        return Err(format!(
            "the copy of volume {volume} on node {node} was left behind: see `shoal volume ls --swarm`"
        ));
    }
    Ok(())
}
