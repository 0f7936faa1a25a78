//! Validation of new moves. The nodes check what only they know, such as free space, before anything is stopped.
//!
//! A move takes a standalone container, one slot of a service, or a whole *group*: the services that share data and
//! therefore run on one *home* node. A `SlotSet` is the slot or the group's slots, with the task that each would get
//! next.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    ControlError, ControlErrorKind, Id, Move, MovePhase, MoveSubject, Node, NodeId, NodeState, ONE_OFF_OF, Service,
    ServiceId, ServiceMode, Task, VolumeRecord,
};

use super::error::MoveError;
use super::slot::{check_target, subject, waits_for_data};
use crate::admission::Problems;
use crate::limits::{MOVED_NAME_LENGTH, MOVES_MAX};
use crate::names::{display_name, name_list, node_name, truncate_middle};
use crate::plan::tasks::next_task;
use crate::predicates::is_live;
use crate::reconcile::scheduler::MoveTargets;
use crate::store::{Slot, Tables};
use crate::volumes::groups::{Group, host_name};
use crate::volumes::records;
use crate::volumes::slot_set::SlotSet;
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
    id: String,
    name: String,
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
    Ok(AdmittedMove {
        subject,
        source: source.id,
        target: target.id,
    })
}

/// Validates the move of a slot with its volumes, or of its group.
pub(crate) fn admit_task_move(
    tables: &Tables,
    service: &Service,
    slot: u64,
    target: &Node,
) -> Result<AdmittedMove, ControlError> {
    // Moving a one-off job moves the group of its service.
    let parent = service
        .spec
        .labels
        .get(ONE_OFF_OF)
        .and_then(|name| tables.service_named(name));
    let service = parent
        .filter(|parent| parent.spec.has_home())
        .map_or(service, AsRef::as_ref);
    let name = &service.spec.name;
    let slots = SlotSet::around(tables, next_task(tables, service.id, name, slot));
    if !slots.is_group() && !matches!(service.spec.mode, ServiceMode::Replicated { .. }) {
        return Err(refusal(format_args!("service {name}"), &MoveError::NotReplicated));
    }
    let refuse = |reason: MoveError| refusal(describe(&slots), &reason);
    let source = if slots.is_group() {
        home(tables, name)
    } else {
        locate(tables, &slots.next[0], target.id)
    };
    let source = source.map_err(refuse)?;
    let subject = subject(tables, &slots, source).map_err(refuse)?;
    check_nodes(tables, &subject, source, target).map_err(refuse)?;
    check_target(tables, &slots, subject.volumes(), target).map_err(refuse)?;
    check_count(tables, 1)?;
    Ok(AdmittedMove {
        subject,
        source: source.id,
        target: target.id,
    })
}

/// Plans the moves for draining a node: one for each group and each replicated slot whose data is on the node and is
/// not already leaving it, whether or not it has a task. If any of them cannot move, the whole request fails, unless
/// that group or slot may start without its data.
pub(crate) fn admit_drain_moves(tables: &Tables, source: &Node) -> Result<Vec<AdmittedMove>, ControlError> {
    let mut targets = MoveTargets::new(tables);
    let mut admitted = admit_drained_groups(tables, source, &mut targets)?;
    let mut admitted_volumes: BTreeSet<String> = admitted
        .iter()
        .flat_map(|group| group.subject.volumes())
        .cloned()
        .collect();
    let mut written_records = records::on_node(tables, source.id);
    written_records.retain(|record| record.is_current && record.is_written);
    // Records in use come first, so that a volume that a service shares with a removed service moves with the one that
    // still exists.
    written_records.sort_by_cached_key(|record| !records::is_in_use(tables, record));
    for record in written_records {
        // Slot 0 belongs to a global service, whose tasks cannot move.
        let Some(user) = record.user.as_ref().filter(|user| user.slot > 0) else {
            continue;
        };
        let service = tables.service_named(&user.service_name);
        let service_id = service.map_or(user.service, |service| service.id);
        let next = next_task(tables, service_id, &user.service_name, user.slot);
        let is_replicated = service.is_none_or(|service| matches!(service.spec.mode, ServiceMode::Replicated { .. }));
        let is_admitted = admitted
            .iter()
            .any(|other| other.subject.slot() == Some((next.service, next.slot)));
        if !is_replicated || is_admitted || admitted_volumes.contains(&record.name) || is_leaving(tables, &record) {
            continue;
        }
        let slots = SlotSet::around(tables, next.clone());
        if slots.is_group() {
            // `admit_drained_groups` has handled it.
            continue;
        }
        let chosen = check_has_task(tables, &next).and_then(|()| choose_target(tables, &slots, source, &mut targets));
        let is_optional = may_stay_behind(tables, &record, service.map(AsRef::as_ref), &next);
        match chosen {
            Ok(chosen) => {
                admitted_volumes.extend(chosen.subject.volumes().iter().cloned());
                admitted.push(chosen);
            }
            Err(_) if is_optional => {}
            Err(reason) => return Err(refusal(describe(&slots), &reason)),
        }
    }
    check_count(tables, admitted.len())?;
    Ok(admitted)
}

/// Returns whether the slot's next task can do without the volume: no service mounts it, the service may start without
/// its data, or it is a host directory and the task uses the same directory on its new node.
fn may_stay_behind(tables: &Tables, record: &VolumeRecord, service: Option<&Service>, next: &Task) -> bool {
    if !records::is_in_use(tables, record) || service.is_some_and(may_leave_data) {
        return true;
    }
    record.device.is_some() && !waits_for_data(tables, next)
}

/// Chooses a move for each group whose home is the node.
fn admit_drained_groups(
    tables: &Tables,
    source: &Node,
    targets: &mut MoveTargets<'_>,
) -> Result<Vec<AdmittedMove>, ControlError> {
    let mut admitted: Vec<AdmittedMove> = Vec::new();
    let mut names: Vec<&String> = tables.node_homes(source.id).map(|home| &home.service).collect();
    // Existing services come first, so that a volume that a service shares with a removed service moves with the one
    // that still exists.
    names.sort_by_cached_key(|name| (tables.service_named(name).is_none(), *name));
    let mut seen = BTreeSet::new();
    for name in names {
        let mut moves = uncommitted_moves_from(tables, source.id);
        if seen.contains(name) || moves.any(|other| other.subject.has_member(name)) {
            continue;
        }
        // A removed service has no ID any more, so it gets a placeholder that matches no service.
        let service = tables
            .service_named(name)
            .map_or(ServiceId::from_random(0), |service| service.id);
        let first_slot = 1;
        let slots = SlotSet::around(tables, next_task(tables, service, name, first_slot));
        seen.extend(slots.members.iter().cloned());
        if !slots.is_group() {
            continue;
        }
        let chosen = choose_target(tables, &slots, source, targets).and_then(|chosen| {
            for other in &admitted {
                check_separate(&chosen.subject, &other.subject)?;
            }
            Ok(chosen)
        });
        match chosen {
            // A removed service without volumes has nothing to move.
            Ok(chosen) if chosen.subject.volumes().is_empty() && tables.service(service).is_none() => {}
            Ok(chosen) => admitted.push(chosen),
            // A group that may start without its data does not fail the drain.
            Err(_) if Group::of(tables, name).is_none_or(|group| group.may_leave()) => {}
            Err(reason) => return Err(refusal(describe(&slots), &reason)),
        }
    }
    Ok(admitted)
}

/// Chooses a node that can take the slots and their volumes.
fn choose_target(
    tables: &Tables,
    slots: &SlotSet,
    source: &Node,
    targets: &mut MoveTargets<'_>,
) -> Result<AdmittedMove, MoveError> {
    let subject = subject(tables, slots, source)?;
    let check = |target: &Node| {
        check_nodes(tables, &subject, source, target)?;
        check_target(tables, slots, subject.volumes(), target)
    };
    let target = targets
        .choose(&slots.next, source.id, |target| check(target).map_err(String::from))
        .map_err(MoveError::Unschedulable)?;
    Ok(AdmittedMove {
        subject,
        source: source.id,
        target,
    })
}

/// Returns whether a move that has not been committed yet takes the volume off its node.
fn is_leaving(tables: &Tables, record: &VolumeRecord) -> bool {
    uncommitted_moves_from(tables, record.node).any(|other| other.subject.volumes().contains(&record.name))
}

fn uncommitted_moves_from(tables: &Tables, source: NodeId) -> impl Iterator<Item = &Arc<Move>> {
    tables
        .moves()
        .filter(move |other| other.source == source && other.phase < MovePhase::Committed)
}

/// Refuses to move a slot without a live task while the swarm keeps no volume records. Without them, only a task on the
/// target would show that the data is there.
fn check_has_task(tables: &Tables, next: &Task) -> Result<(), MoveError> {
    let has_task = tables
        .slot_tasks((next.service, Slot::of(next)))
        .iter()
        .any(|task| is_live(task));
    if has_task || tables.has_volume_records() {
        return Ok(());
    }
    Err(MoveError::NoTask)
}

/// Returns the node that has the slot's data. If several nodes have a part of it, prefers one that is not the target,
/// and then one that is still in the swarm.
fn locate<'a>(tables: &'a Tables, next: &Task, target: NodeId) -> Result<&'a Arc<Node>, MoveError> {
    check_has_task(tables, next)?;
    let mut copies = records::needed_by(tables, next);
    if copies.is_empty() {
        copies = records::slot_data(tables, next);
    }
    let copy = copies
        .iter()
        .min_by_key(|copy| (copy.node == target, tables.node(copy.node).is_none()))
        .ok_or(MoveError::NoData)?;
    tables.node(copy.node).ok_or_else(|| MoveError::VolumeOnRemovedNode {
        volume: copy.name.clone(),
        node: copy.hostname.clone(),
    })
}

fn home<'a>(tables: &'a Tables, service: &str) -> Result<&'a Arc<Node>, MoveError> {
    let home = tables.home_of(service).ok_or(MoveError::NoHome)?;
    tables.node(home.node).ok_or_else(|| MoveError::HomeRemoved {
        node: host_name(tables, home.node),
    })
}

fn describe(slots: &SlotSet) -> String {
    let Task { service_name, slot, .. } = &slots.next[0];
    if slots.is_group() {
        name_list(slots.members.clone())
    } else {
        format!("task {service_name}.{slot}")
    }
}

/// Checks that no other move is in the way, and that both nodes are ready and recent enough for this move.
fn check_nodes(tables: &Tables, subject: &MoveSubject, source: &Node, target: &Node) -> Result<(), MoveError> {
    for earlier in tables.moves().filter(|other| is_same_subject(&other.subject, subject)) {
        check_earlier_move(tables, earlier, [source.id, target.id])?;
    }
    for other in uncommitted_moves_from(tables, source.id) {
        check_separate(subject, &other.subject)?;
    }
    if source.id == target.id {
        return Err(MoveError::AlreadyOnTarget {
            node: display_name(target),
        });
    }
    for node in [source, target] {
        let name = display_name(node);
        if node.status.state != NodeState::Ready {
            return Err(MoveError::NodeNotReady { node: name });
        }
        if node.description.format_version < FormatVersion::V5 {
            return Err(MoveError::NodeTooOld { node: name });
        }
        if !subject.members().is_empty() && node.description.format_version < FormatVersion::V13 {
            return Err(MoveError::NodeTooOldForGroups { node: name });
        }
    }
    match source.description.peer_address {
        Some(_) => Ok(()),
        None => Err(MoveError::NoPeerAddress {
            node: display_name(source),
        }),
    }
}

/// Refuses a move that would take a volume that another move from the same node takes too. That can happen with a
/// group, which also takes the volumes that it has written and no longer mounts.
fn check_separate(subject: &MoveSubject, other: &MoveSubject) -> Result<(), MoveError> {
    let has_group = !subject.members().is_empty() || !other.members().is_empty();
    match subject.volumes().iter().find(|name| other.volumes().contains(name)) {
        Some(name) if has_group => Err(MoveError::VolumeInOtherMove {
            volume: name.clone(),
            other: other.to_string(),
        }),
        Some(_) | None => Ok(()),
    }
}

/// Refuses a move while an earlier move of the same subject is in progress, or has ended but one of `nodes` has not
/// cleaned up after it.
fn check_earlier_move(tables: &Tables, earlier: &Move, nodes: [NodeId; 2]) -> Result<(), MoveError> {
    let id = earlier.id;
    if !earlier.phase.is_outcome() {
        let target = node_name(tables, earlier.target);
        return Err(MoveError::AlreadyMoving { target, id });
    }
    match nodes.into_iter().find(|node| earlier.awaits(*node)) {
        Some(node) => Err(MoveError::CleanupPending {
            node: node_name(tables, node),
            id,
        }),
        None => Ok(()),
    }
}

/// Returns whether two moves have a container or a slot in common.
pub(super) fn is_same_subject(one: &MoveSubject, other: &MoveSubject) -> bool {
    match (one, other) {
        (MoveSubject::Container { id, .. }, MoveSubject::Container { id: other, .. }) => id == other,
        (
            MoveSubject::Task {
                service_name, members, ..
            },
            MoveSubject::Task {
                service_name: other_name,
                ..
            },
        ) => {
            let is_same_slot = one.slot() == other.slot() && service_name == other_name;
            let share_group_member =
                one.has_member(other_name) || members.iter().chain([service_name]).any(|name| other.has_member(name));
            is_same_slot || share_group_member
        }
        (MoveSubject::Container { .. } | MoveSubject::Task { .. }, _) => false,
    }
}

/// Checks that `new` more moves stay within the limit of unfinished moves.
fn check_count(tables: &Tables, new: usize) -> Result<(), ControlError> {
    if tables.moves().filter(|other| !other.is_finished()).count() + new <= MOVES_MAX {
        return Ok(());
    }
    let text =
        format!("a swarm can have at most {MOVES_MAX} unfinished moves: see shoal move ls, and move fewer at once");
    Err(ControlError::new(ControlErrorKind::FailedPrecondition, text))
}

fn refusal(subject: impl std::fmt::Display, reason: &MoveError) -> ControlError {
    ControlError::new(
        ControlErrorKind::FailedPrecondition,
        truncate_middle(format!("cannot move {subject}: {reason}")),
    )
}
