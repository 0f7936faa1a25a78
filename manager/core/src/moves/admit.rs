//! Validation of new moves. The nodes check what only they know, such as free space, before anything is stopped.

use std::sync::Arc;

use shoal_collections::SortedSet;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlErrorKind, Move, MovePhase, MoveSubject, Node, NodeId, NodeState, Service, ServiceMode, Task,
    VolumeRecord,
};

use super::slot::{check_target, volumes_to_move, waits_for_data};
use crate::admission::Problems;
use crate::limits::{MOVED_NAME_LENGTH, MOVES_MAX};
use crate::names::{display_name, node_name, truncate_middle};
use crate::plan::tasks::next_task;
use crate::predicates::is_live;
use crate::reconcile::scheduler::MoveTargets;
use crate::store::{Slot, Tables};
use crate::volumes::records;
use crate::volumes::waiting::may_leave_data;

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
    let next = next_task(tables, service.id, &service.spec.name, slot);
    let source = locate(tables, &next, target.id).map_err(refuse)?;
    let volumes = volumes_to_move(tables, &next, source).map_err(refuse)?;
    let subject = task_subject(&next, volumes.clone());
    check_nodes(tables, &subject, source, target).map_err(refuse)?;
    check_target(tables, &next, &volumes, target).map_err(refuse)?;
    check_count(tables, 1)?;
    Ok(AdmittedMove { subject, source: source.id, target: target.id })
}

/// Chooses a move for each replicated slot whose data is on the node and is not already leaving it, whether or not the
/// slot has a task. A slot that cannot move fails the whole request, unless its service allows a start without the data.
pub(crate) fn admit_drain_moves(tables: &Tables, source: &Node) -> Result<Vec<AdmittedMove>, ControlError> {
    let mut targets = MoveTargets::new(tables);
    let mut admitted: Vec<AdmittedMove> = Vec::new();
    let mut leaving: SortedSet<String> = SortedSet::new();
    let mut data = records::on_node(tables, source.id);
    data.retain(|record| record.is_current && record.is_written);
    // A copy that a service shares with a removed one moves for the former.
    data.sort_by_cached_key(|record| !records::is_in_use(tables, record));
    for record in data {
        let Some(user) = record.user.as_ref().filter(|user| user.slot > 0) else { continue };
        let service = tables.service_named(&user.service_name);
        let next = next_task(tables, service.map_or(user.service, |service| service.id), &user.service_name, user.slot);
        let is_replicated = service.is_none_or(|service| matches!(service.spec.mode, ServiceMode::Replicated { .. }));
        let is_admitted = admitted.iter().any(|other| other.subject.slot() == Some((next.service, next.slot)));
        if !is_replicated || is_admitted || leaving.contains(&record.name) || is_leaving(tables, &record) {
            continue;
        }
        let chosen = check_has_task(tables, &next).and_then(|()| volumes_to_move(tables, &next, source));
        let chosen = chosen.and_then(|volumes| {
            let subject = task_subject(&next, volumes.clone());
            let check = |target: &Node| {
                check_nodes(tables, &subject, source, target)?;
                check_target(tables, &next, &volumes, target)
            };
            let target = targets.choose(&next, source.id, check)?;
            leaving.extend(volumes);
            Ok(AdmittedMove { subject, source: source.id, target })
        });
        // Nothing waits for a volume that no service mounts, and a task that does not wait for a directory of the host
        // takes the one on its new node.
        let is_optional = !records::is_in_use(tables, &record)
            || service.is_some_and(|service| may_leave_data(service))
            || (record.device.is_some() && !waits_for_data(tables, &next));
        match chosen {
            Ok(chosen) => admitted.push(chosen),
            Err(_) if is_optional => {}
            Err(reason) => return Err(refusal(format_args!("task {}.{}", user.service_name, user.slot), &reason)),
        }
    }
    check_count(tables, admitted.len())?;
    Ok(admitted)
}

/// Returns whether a move that has not been committed yet takes the volume off its node.
fn is_leaving(tables: &Tables, record: &VolumeRecord) -> bool {
    let mut moves = tables.moves().filter(|other| other.source == record.node && other.phase < MovePhase::Committed);
    moves.any(|other| other.subject.volumes().contains(&record.name))
}

/// Without volume records, only a task on the target shows that the data is there.
fn check_has_task(tables: &Tables, next: &Task) -> Result<(), String> {
    let has_task = tables.slot_tasks((next.service, Slot::of(next))).iter().any(|task| is_live(task));
    if has_task || tables.has_volume_records() {
        return Ok(());
    }
    Err("it has no task: scale the service up, or upgrade all managers".to_owned())
}

/// Returns the node that has the slot's data. If several have a part of it, prefers one other than the target.
fn locate<'a>(tables: &'a Tables, next: &Task, target: NodeId) -> Result<&'a Arc<Node>, String> {
    check_has_task(tables, next)?;
    let mut copies = records::needed_by(tables, next);
    if copies.is_empty() {
        copies = records::slot_data(tables, next);
    }
    let copy = copies.iter().min_by_key(|copy| (copy.node == target, tables.node(copy.node).is_none())).ok_or(
        "it has not written to a named local volume on any node; use a constraint or a drain to place it elsewhere",
    )?;
    tables.node(copy.node).ok_or_else(|| format!("its volume {} is on the removed node {}", copy.name, copy.hostname))
}

fn task_subject(next: &Task, volumes: Vec<String>) -> MoveSubject {
    MoveSubject::Task {
        service: next.service,
        service_name: next.service_name.clone(),
        slot: next.slot,
        volumes,
        members: Vec::new(),
    }
}

fn check_nodes(tables: &Tables, subject: &MoveSubject, source: &Node, target: &Node) -> Result<(), String> {
    for earlier in tables.moves().filter(|other| is_same_subject(&other.subject, subject)) {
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
    if tables.moves().filter(|other| !other.is_finished()).count() + new <= MOVES_MAX {
        return Ok(());
    }
    let text =
        format!("a swarm can have at most {MOVES_MAX} unfinished moves: see shoal move ls, and move fewer at once");
    Err(ControlError::new(ControlErrorKind::FailedPrecondition, text))
}

fn refusal(subject: impl std::fmt::Display, reason: &str) -> ControlError {
    ControlError::new(ControlErrorKind::FailedPrecondition, truncate_middle(format!("cannot move {subject}: {reason}")))
}
