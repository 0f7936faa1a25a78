//! Builds the moves in a worker's assignments. A *move* transfers volumes from a source node to a target node.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{Move, MoveAssignment, MoveId, MovePhase, NodeId};

use super::assignments::assignment;
use crate::store::{Slot, Tables};
use crate::volumes::slot_set::is_wanted;

/// Returns the moves that wait for the node.
pub(super) fn node_moves(tables: &Tables, node: NodeId) -> BTreeMap<MoveId, Arc<MoveAssignment>> {
    let awaiting = tables.moves().filter(|object| object.awaits(node));
    awaiting
        .map(|object| (object.id, Arc::new(move_assignment(tables, object, node))))
        .collect()
}

fn move_assignment(tables: &Tables, object: &Move, node: NodeId) -> MoveAssignment {
    let Move {
        id,
        source,
        target,
        phase,
        ..
    } = *object;
    // While the target receives the data, it also gets the assignments of the tasks that will move to it, so that it
    // can fetch their images: the newest task of the moved slot, and one task of each other member of its group.
    let is_receiving = node == target && phase == MovePhase::Copying;
    let mut task = None;
    let mut other_tasks = Vec::new();
    if is_receiving && let Some((moved_service, slot)) = object.subject.slot() {
        task = tables.slot_tasks((moved_service, Slot::Number(slot))).pop();
        let members = object
            .subject
            .members()
            .iter()
            .filter_map(|name| tables.service_named(name));
        for member in members.filter(|member| member.id != moved_service) {
            let mut tasks = tables.service_tasks(member.id);
            if let Some(task) = tasks.find(|task| is_wanted(task)) {
                other_tasks.push(assignment(tables, task));
            }
        }
    }
    MoveAssignment {
        id,
        subject: object.subject.clone(),
        source,
        target,
        phase,
        source_address: tables
            .node(source)
            .and_then(|node| node.description.peer_address.clone())
            .unwrap_or_default(),
        task: task.map(|task| Box::new(assignment(tables, task))),
        other_tasks,
        confinement: object.confinement.clone(),
    }
}
