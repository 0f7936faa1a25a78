//! Validation of new moves. The nodes check what only they know, such as free space, before anything is stopped.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlErrorKind, Move, MovePhase, MoveSubject, Node, NodeId, NodeState, Service, ServiceId,
    ServiceMode, Task,
};

use super::{Problems, truncate_middle};
use crate::limits::{MOVED_NAME_LENGTH, MOVES_MAX};
use crate::reconcile::constraint::display_name;
use crate::reconcile::moves::{check_target, next_task, volumes_to_move};
use crate::reconcile::predicates::{is_live, node_name};
use crate::reconcile::scheduler::{MoveTargets, data_node, may_leave_data};
use crate::store::{Slot, Tables};

/// A move that has passed admission.
#[derive(Debug)]
pub(crate) struct AdmittedMove {
    pub(crate) subject: MoveSubject,
    pub(crate) source: NodeId,
    pub(crate) target: NodeId,
}

/// Validates the move of a standalone container.
pub(crate) fn admit_container_move(
    tables: &Tables,
    (id, name): (String, String),
    source: &Node,
    target: &Node,
) -> Result<AdmittedMove, ControlError> {
    let mut problems = Problems::default();
    for (field, text) in [("ID", &id), ("name", &name)] {
        let is_valid = (1..=MOVED_NAME_LENGTH).contains(&text.len()) && !text.contains(char::is_control);
        problems.add_if(!is_valid, || {
            format!("invalid container {field} {text:?}: expected 1 to {MOVED_NAME_LENGTH} printable characters")
        });
    }
    problems.into_result()?;
    let subject = MoveSubject::Container { id, name };
    check_nodes(tables, &subject, source, target).map_err(|reason| refusal(&subject, &reason))?;
    check_count(tables, 1)?;
    Ok(AdmittedMove { subject, source: source.id, target: target.id })
}

/// Validates the move of a slot with its volumes.
pub(crate) fn admit_task_move(
    tables: &Tables,
    service: &Service,
    slot: u64,
    target: &Node,
) -> Result<AdmittedMove, ControlError> {
    if !matches!(service.spec.mode, ServiceMode::Replicated { .. }) {
        let reason = "only the tasks of a replicated service can move";
        return Err(refusal(format_args!("service {}", service.spec.name), reason));
    }
    let refuse = |reason: String| refusal(format_args!("task {}.{slot}", service.spec.name), &reason);
    let (next, source) = locate(tables, (service.id, slot)).map_err(refuse)?;
    let volumes = volumes_to_move(tables, &next, source).map_err(refuse)?;
    let subject = task_subject(&next, volumes.clone());
    check_nodes(tables, &subject, source, target).map_err(refuse)?;
    check_target(tables, &next, &volumes, target).map_err(refuse)?;
    check_count(tables, 1)?;
    Ok(AdmittedMove { subject, source: source.id, target: target.id })
}

/// Chooses a move for each replicated slot whose data is on the node and is not already leaving it. A slot that cannot
/// move fails the whole request, unless its service allows a start without the data.
pub(crate) fn admit_drain_moves(tables: &Tables, source: &Node) -> Result<Vec<AdmittedMove>, ControlError> {
    let slots: BTreeSet<(ServiceId, u64)> =
        tables.node_tasks(source.id).map(|task| (task.service, task.slot)).collect();
    let (mut targets, mut admitted) = (MoveTargets::new(tables), Vec::new());
    for slot in slots {
        let service = tables.service(slot.0).filter(|it| matches!(it.spec.mode, ServiceMode::Replicated { .. }));
        let (Some(service), Ok((next, home))) = (service, locate(tables, slot)) else { continue };
        let is_leaving = tables.move_holding(&next).is_some_and(|object| object.phase < MovePhase::Committed);
        if home.id != source.id || is_leaving {
            continue;
        }
        let chosen = volumes_to_move(tables, &next, source).and_then(|volumes| {
            let subject = task_subject(&next, volumes.clone());
            let check = |target: &Node| {
                check_nodes(tables, &subject, source, target)?;
                check_target(tables, &next, &volumes, target)
            };
            let target = targets.choose(&next, source.id, check)?;
            Ok(AdmittedMove { subject, source: source.id, target })
        });
        match chosen {
            Ok(chosen) => admitted.push(chosen),
            Err(_) if may_leave_data(service) => {}
            Err(reason) => return Err(refusal(format_args!("task {}.{}", service.spec.name, slot.1), &reason)),
        }
    }
    check_count(tables, admitted.len())?;
    Ok(admitted)
}

/// Returns the slot's next task and the node that has its data.
fn locate(tables: &Tables, slot: (ServiceId, u64)) -> Result<(Task, &Arc<Node>), String> {
    let has_task = tables.slot_tasks((slot.0, Slot::Number(slot.1))).iter().any(|task| is_live(task));
    let next = next_task(tables, slot).filter(|_| has_task).ok_or("it was removed or has ended")?;
    let source = data_node(tables, &next).and_then(|node| tables.node(node)).ok_or(
        "it has not written to a named local volume on any node; use a constraint or a drain to place it elsewhere",
    )?;
    Ok((next, source))
}

fn task_subject(next: &Task, volumes: Vec<String>) -> MoveSubject {
    MoveSubject::Task { service: next.service, service_name: next.service_name.clone(), slot: next.slot, volumes }
}

fn check_nodes(tables: &Tables, subject: &MoveSubject, source: &Node, target: &Node) -> Result<(), String> {
    for earlier in tables.moves().filter(|object| is_same_subject(&object.subject, subject)) {
        check_earlier_move(tables, earlier, [source.id, target.id])?;
    }
    if source.id == target.id {
        return Err(format!("it is already on node {}", display_name(target)));
    }
    for node in [source, target] {
        let name = display_name(node);
        if node.status.state != NodeState::Ready {
            return Err(format!("node {name} is not ready"));
        }
        if node.description.format_version < FormatVersion::V5 {
            return Err(format!("node {name} runs a release that cannot move data: upgrade it"));
        }
    }
    match source.description.peer_address {
        Some(_) => Ok(()),
        None => Err(format!("node {} accepts no connections from other nodes: check its log", display_name(source))),
    }
}

/// A move that has ended is in the way only on a node that has not cleaned up after it.
fn check_earlier_move(tables: &Tables, earlier: &Move, nodes: [NodeId; 2]) -> Result<(), String> {
    let id = earlier.id;
    if !earlier.phase.is_outcome() {
        let target = node_name(tables, earlier.target);
        return Err(format!("it is already being moved to {target}: wait, or run shoal move cancel {id}"));
    }
    match nodes.into_iter().find(|node| earlier.awaits(*node)) {
        Some(node) => Err(format!("node {} has not cleaned up after move {id}: try again", node_name(tables, node))),
        None => Ok(()),
    }
}

fn is_same_subject(one: &MoveSubject, other: &MoveSubject) -> bool {
    match (one, other) {
        (MoveSubject::Container { id, .. }, MoveSubject::Container { id: other, .. }) => id == other,
        _ => one.slot() == other.slot(),
    }
}

fn check_count(tables: &Tables, new: usize) -> Result<(), ControlError> {
    if tables.moves().filter(|object| !object.is_finished()).count() + new <= MOVES_MAX {
        return Ok(());
    }
    let text =
        format!("a swarm can have at most {MOVES_MAX} unfinished moves: see shoal move ls, and move fewer at once");
    Err(ControlError::new(ControlErrorKind::FailedPrecondition, text))
}

fn refusal(subject: impl std::fmt::Display, reason: &str) -> ControlError {
    ControlError::new(ControlErrorKind::FailedPrecondition, truncate_middle(format!("cannot move {subject}: {reason}")))
}
