//! Creates, cancels and shows moves.
//!
//! A *move* transfers a standalone container, or the volumes of a slot or a group, from a source node to a target node.
//! Its *home* is the node whose copy of the data counts. The *commit* changes the home from the source to the target.

use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Availability, Confinement, ControlError, ControlErrorKind, ControlReply, Meta, Move, MoveId, MovePhase,
    MoveRequest, MoveView, Service, Task, TaskState,
};
use shoal_syntax::access::Allowance;

use super::admit::{AdmittedMove, admit_container_move, admit_drain_moves, admit_task_move, is_same_subject};
use super::slot::{is_awaited, moved_slots};
use crate::allowances::is_allowed;
use crate::lookup::{find_move, find_node, find_slot};
use crate::names::node_name;
use crate::objects::unused_id;
use crate::plan::Step;
use crate::predicates::{exited_on_its_own, is_live};
use crate::random::Random;
use crate::reconcile::execute;
use crate::reconcile::move_reports::ReportedMoves;
use crate::store::{PendingState, Tables};

/// Starts the move of a standalone container, or of a slot's volumes, to the node `target`.
pub(crate) fn create(
    pending_state: &mut PendingState,
    random: &mut Random,
    request: MoveRequest,
    target: &str,
) -> Result<ControlReply, ControlError> {
    let tables = pending_state.tables();
    let target = find_node(tables, target)?;
    let mut confinement = None;
    let admitted = match request {
        MoveRequest::Container { node, id, name } => {
            admit_container_move(tables, id, name, find_node(tables, &node.to_string())?, target)?
        }
        MoveRequest::Task { reference } => {
            let (service, slot) = find_slot(tables, &reference)?;
            let admitted = admit_task_move(tables, service, slot, target)?;
            if pending_state.author.as_ref().is_some_and(|author| !author.is_admin) {
                confinement = Some(confine(tables, service, &admitted)?);
            }
            admitted
        }
    };
    let record = insert(pending_state, random, admitted, confinement);
    let view = view(pending_state.tables(), &ReportedMoves::default(), &record);
    Ok(ControlReply::Move(Box::new(view)))
}

/// Returns the limits that the source node enforces on a move that a non-administrator has requested. They are needed
/// because the slot may have volumes that its service may not use or no longer mounts. The source and all managers must
/// support format version 12, which records who owns a volume.
fn confine(tables: &Tables, service: &Service, admitted: &AdmittedMove) -> Result<Confinement, ControlError> {
    let mut involved = tables.node(admitted.source).into_iter().chain(tables.managers());
    if let Some(old) = involved.find(|node| node.description.format_version < FormatVersion::V12) {
        let text = format!(
            "node {} is too old to check who owns the volumes: upgrade it, or ask an administrator for the move",
            node_name(tables, old.id)
        );
        return Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
    }
    let stack = service.spec.stack().unwrap_or_default();
    let mut allowed_volumes = admitted.subject.volumes().to_vec();
    allowed_volumes.retain(|name| is_allowed(tables, stack, Allowance::Volume, name));
    Ok(Confinement {
        stack: stack.to_owned(),
        allowed_volumes,
    })
}

/// Drains a node and starts its moves. The reply also lists the moves that were already leaving it.
pub(crate) fn drain(
    pending_state: &mut PendingState,
    random: &mut Random,
    reference: &str,
) -> Result<ControlReply, ControlError> {
    let node = find_node(pending_state.tables(), reference)?;
    let source = node.id;
    let admitted = admit_drain_moves(pending_state.tables(), node)?;
    pending_state.change(source, |node| node.spec.availability = Availability::Drain);
    for admitted in admitted {
        insert(pending_state, random, admitted, None);
    }
    let mut views = list(pending_state.tables(), &ReportedMoves::default());
    views.retain(|view| view.object.source == source && !view.object.phase.is_outcome());
    Ok(ControlReply::Moves(views))
}

/// Aborts a move before its commit. After the commit, only `force` returns to the copy on the source.
pub(crate) fn cancel(
    pending_state: &mut PendingState,
    random: &mut Random,
    reference: &str,
    force: bool,
) -> Result<ControlReply, ControlError> {
    let tables = pending_state.tables();
    let mut record = Move::clone(find_move(tables, reference)?);
    let id = record.id;
    let source = node_name(tables, record.source);
    let target = node_name(tables, record.target);
    let refuse = |reason: String| {
        Err(ControlError::new(
            ControlErrorKind::FailedPrecondition,
            format!("cannot cancel move {id}: {reason}"),
        ))
    };
    match record.phase {
        MovePhase::Checking | MovePhase::Copying | MovePhase::Stopping => {
            record.phase = MovePhase::Aborted;
            record.error = "cancelled".to_owned();
        }
        MovePhase::Committed if tables.node(record.source).is_none() => {
            return refuse(format!("its source has left the swarm, so {target} has the only copy"));
        }
        MovePhase::Committed if force => {
            record.phase = MovePhase::Abandoned;
            record.home = record.source;
            record.error = format!("cancelled after the commit; {source} is the home again, and {target} keeps a copy");
        }
        MovePhase::Committed => {
            return refuse(format!(
                "it is committed; --force returns to the copy on {source}, without anything written on {target}"
            ));
        }
        MovePhase::Started | MovePhase::Aborted | MovePhase::Abandoned => return refuse("it has ended".to_owned()),
    }
    let view = view(tables, &ReportedMoves::default(), &record);
    execute(
        pending_state,
        random,
        Step::SetMove {
            object: Box::new(record),
            with: Vec::new(),
        },
    );
    Ok(ControlReply::Move(Box::new(view)))
}

/// Returns all moves, oldest first.
pub(crate) fn list(tables: &Tables, reports: &ReportedMoves) -> Vec<MoveView> {
    let mut views: Vec<MoveView> = tables.moves().map(|record| view(tables, reports, record)).collect();
    views.sort_by_key(|view| view.object.meta.created_at);
    views
}

/// Describes one move.
pub(crate) fn get(tables: &Tables, reports: &ReportedMoves, reference: &str) -> Result<ControlReply, ControlError> {
    let record = find_move(tables, reference)?;
    Ok(ControlReply::Move(Box::new(view(tables, reports, record))))
}

fn view(tables: &Tables, reports: &ReportedMoves, record: &Move) -> MoveView {
    let reported_error = |node| {
        if record.awaits(node) {
            reports.get(record.id, node)?.error.clone()
        } else {
            None
        }
    };
    let obstacle = match record.phase {
        MovePhase::Checking | MovePhase::Copying | MovePhase::Stopping => None,
        MovePhase::Committed => reported_error(record.target).or_else(|| start_obstacle(tables, record)),
        _ => reported_error(record.source).or_else(|| reported_error(record.target)),
    };
    MoveView {
        object: record.clone(),
        source_name: node_name(tables, record.source),
        target_name: node_name(tables, record.target),
        progress: reports
            .get(record.id, record.target)
            .map(|report| report.progress)
            .unwrap_or_default(),
        obstacle: obstacle.unwrap_or_default(),
    }
}

/// Explains why no task of a committed move is running on the target, if that is more than a matter of time.
fn start_obstacle(tables: &Tables, record: &Move) -> Option<String> {
    // A standalone container has no slot, and so no task to examine.
    record.subject.slot()?;
    let slots = moved_slots(tables, record);
    if record.subject.members().is_empty() {
        return slot_obstacle(tables, record, slots.first().map_or(&[], Vec::as_slice));
    }
    for tasks in slots.iter().filter(|tasks| is_awaited(record, tasks)) {
        if let Some(obstacle) = slot_obstacle(tables, record, tasks) {
            return Some(format!("{}: {obstacle}", tasks[0].service_name));
        }
    }
    None
}

/// Explains why one slot does not run on the target: a task has failed since the move's last change, no task can be
/// placed, or there is no task. `tasks` are the slot's tasks, oldest first.
fn slot_obstacle(tables: &Tables, record: &Move, tasks: &[&Arc<Task>]) -> Option<String> {
    let mut attempts = tasks.iter().rev().take_while(|task| task.node != Some(record.source));
    let failed = attempts.find(|task| exited_on_its_own(task) && task.meta.updated_at >= record.meta.updated_at);
    if let Some(task) = failed {
        let reason = if task.status.error.is_empty() {
            "it exited"
        } else {
            &task.status.error
        };
        return Some(format!("task {} failed: {reason}", task.id));
    }
    match tasks.iter().rfind(|task| is_live(task)) {
        None if tables.has_volume_records() => None,
        None => Some("the slot has no task: scale the service up again".to_owned()),
        Some(task) if task.status.state == TaskState::Pending => Some(task.status.error.clone()),
        Some(_) => None,
    }
}

/// Stores a new move, which takes its slots over from any earlier one.
fn insert(
    pending_state: &mut PendingState,
    random: &mut Random,
    admitted: AdmittedMove,
    confinement: Option<Confinement>,
) -> Move {
    let AdmittedMove {
        subject,
        source,
        target,
    } = admitted;
    let id = unused_id(random, |id: &MoveId| pending_state.tables().move_by_id(*id).is_none());
    let holders = pending_state
        .tables()
        .moves()
        .filter(|other| other.holds_slot && is_same_subject(&other.subject, &subject));
    for earlier in holders.map(|earlier| Move::clone(earlier)).collect::<Vec<_>>() {
        pending_state.put(Move {
            holds_slot: false,
            ..earlier
        });
    }
    let now = pending_state.now();
    let record = Move {
        id,
        meta: Meta {
            version: pending_state.version(),
            created_at: now,
            updated_at: now,
        },
        holds_slot: subject.slot().is_some(),
        subject,
        source,
        target,
        home: source,
        phase: MovePhase::Checking,
        error: String::new(),
        source_done: false,
        target_done: false,
        stopped: Vec::new(),
        confinement,
    };
    pending_state.put(record.clone());
    record
}
