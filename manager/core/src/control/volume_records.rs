//! Lists and forgets volume records. A *copy* is a named local volume on one node, and it has a record for each slot
//! that uses it. That slot is the record's *user*, and the record is *current* if the copy has the slot's latest data.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{
    Availability, ControlError, ControlErrorKind, ControlReply, NodeId, NodeState, VolumeFault, VolumeRecord,
    VolumeRecordView, WaitForVolumes,
};

use crate::backups::risk;
use crate::lookup::find_node_strictly;
use crate::names::truncate_middle;
use crate::plan::Step;
use crate::predicates::is_live;
use crate::random::Random;
use crate::reconcile::execute_all;
use crate::store::{PendingState, Tables};
use crate::volumes::backed_up::wants_standby;
use crate::volumes::reports::is_being_moved;
use crate::volumes::waiting::wait_policy;
use crate::volumes::{advice, changes, records};

/// Returns all records, sorted by volume, node and user.
pub(super) fn list(tables: &Tables) -> Vec<VolumeRecordView> {
    let mut views: Vec<VolumeRecordView> = records::all(tables).iter().map(|record| view(tables, record)).collect();
    views.sort_by_cached_key(|view| {
        (
            view.record.name.clone(),
            view.record.hostname.clone(),
            view.user_name.clone(),
        )
    });
    views
}

fn view(tables: &Tables, record: &VolumeRecord) -> VolumeRecordView {
    let is_only_copy = || {
        tables
            .named_volume_records(&record.name)
            .all(|other| other.node == record.node)
    };
    // A copy without a user is shown as current only if no other node has a volume of that name.
    let is_current = record.is_current && (record.user.is_some() || is_only_copy());
    // What the loss of the copy's node would cost.
    let (safe_until, at_risk) = if record.is_current && record.is_written {
        let lost_nodes = BTreeSet::from([record.node]);
        match risk::recovery(tables, record, &lost_nodes) {
            Some((at, text)) => (Some(at), text),
            None => (None, "everything".to_owned()),
        }
    } else {
        (None, String::new())
    };
    VolumeRecordView {
        at_risk,
        safe_until,
        record: VolumeRecord {
            hostname: records::host_name(tables, record),
            is_current,
            ..record.clone()
        },
        user_name: records::user_name(tables, record),
        is_in_use: records::is_in_use(tables, record),
        is_node_removed: tables.node(record.node).is_none(),
        problem: advice::problem(tables, record).unwrap_or_default(),
        recovery: advice::record_remedy(tables, record).unwrap_or_default(),
        always_waits: always_waits(tables, record),
    }
}

/// Returns whether the slot's tasks wait for this copy even after its node has been removed.
fn always_waits(tables: &Tables, record: &VolumeRecord) -> bool {
    let service = record
        .user
        .as_ref()
        .and_then(|user| tables.service_named(&user.service_name));
    service.is_some_and(|service| wait_policy(tables, service, &service.spec.task) == WaitForVolumes::Always)
}

/// Drops the records of one copy, and replaces the tasks that use it. If the node has reported other data under the
/// volume's name, the records stay and accept that data instead. The volume itself is not touched.
pub(super) fn forget(
    pending_state: &mut PendingState,
    random: &mut Random,
    name: &str,
    node: &str,
) -> Result<ControlReply, ControlError> {
    let tables = pending_state.tables();
    let node = find_copy(tables, name, node)?;
    let mut steps = Vec::new();
    let mut dropped = Vec::new();
    let mut refusal = None;
    for record in tables.copy_records(node, name) {
        match plan_forget(tables, record) {
            Ok(planned) => {
                steps.extend(planned);
                dropped.push(record.clone());
            }
            Err(reason) => refusal = Some(reason),
        }
    }
    // The request fails only if every record must stay. Otherwise a refusal becomes a note in the reply.
    if dropped.is_empty()
        && let Some(reason) = &refusal
    {
        let text = truncate_middle(format!("cannot forget volume {name}: {reason}"));
        return Err(ControlError::new(ControlErrorKind::FailedPrecondition, text));
    }
    execute_all(pending_state, random, steps);
    let kept = refusal.map(|reason| format!("one record of volume {name} is kept: {reason}"));
    let notes = dropped
        .iter()
        .filter_map(|record| next_copy_note(pending_state.tables(), record));
    Ok(ControlReply::VolumeForgotten {
        notes: notes.chain(kept).collect(),
    })
}

/// Plans to drop one record, or says why it must stay. A task must not go on writing to a copy that has no record.
fn plan_forget(tables: &Tables, record: &VolumeRecord) -> Result<Vec<Step>, String> {
    if is_being_moved(tables, record) && tables.node(record.node).is_some() {
        return Err("a move of it has not finished: see shoal move ls".to_owned());
    }
    let mut steps = if is_replaced(tables, record) {
        // Keep the record, but clear the identity of the old data, so that it accepts what is in the volume now.
        vec![Step::SetVolumeRecord(Box::new(VolumeRecord {
            identity: None,
            fault: None,
            ..record.clone()
        }))]
    } else {
        changes::for_removal(tables, record)
    };
    let could_reuse_copy = next_task_could_reuse_copy(tables, record);
    let tasks = records::tasks_on_copy(tables, record).filter(|task| is_live(task) && records::is_user(record, task));
    for task in tasks {
        // Refuse if the replacement could be assigned to the same node, which would record the copy again.
        if could_reuse_copy {
            return Err(format!(
                "task {} uses it: scale the service down, or drain the node",
                task.name()
            ));
        }
        steps.extend(changes::replace(tables, task));
    }
    Ok(steps)
}

/// Returns whether the slot's next task could get this copy even after its record is dropped.
fn next_task_could_reuse_copy(tables: &Tables, record: &VolumeRecord) -> bool {
    let has_fault = tables
        .copy_records(record.node, &record.name)
        .any(|other| other.fault.is_some());
    let node = tables.node(record.node);
    let is_serving =
        node.is_some_and(|node| node.status.state == NodeState::Ready && node.spec.availability != Availability::Drain);
    // A copy that the slot has left behind becomes current in place of this one.
    let has_earlier_copy = changes::earlier_copy(tables, record).is_some();
    is_serving && !has_fault && !has_earlier_copy
}

/// Returns whether the record is current, and its node is ready and has reported other data under the volume's name.
fn is_replaced(tables: &Tables, record: &VolumeRecord) -> bool {
    let is_up = tables
        .node(record.node)
        .is_some_and(|node| node.status.state == NodeState::Ready);
    is_up && record.is_current && record.fault == Some(VolumeFault::Replaced)
}

/// Says which copy the slot gets instead of a current one that was forgotten.
fn next_copy_note(tables: &Tables, dropped: &VolumeRecord) -> Option<String> {
    if !records::is_service_data(tables, dropped) {
        return None;
    }
    let task = records::next_task(tables, dropped.user.as_ref()?, dropped.node)?;
    let mut copies = records::slot_data(tables, &task);
    copies.retain(|record| record.name == dropped.name);
    copies.extend(records::unused_copies(tables, &task, &dropped.name));
    let hosts: BTreeSet<String> = copies.iter().map(|record| advice::location(tables, record)).collect();
    let user = records::user_name(tables, dropped);
    let name = &dropped.name;
    let hosts = Vec::from_iter(hosts).join(" or ");
    if is_replaced(tables, dropped) {
        return Some(format!("{user} goes on with what is in volume {name} on {hosts} now"));
    }
    if !hosts.is_empty() {
        return Some(format!("{user} gets the copy of volume {name} on {hosts}"));
    }
    let waits = advice::standby_remedy(tables, &task).is_some() && wants_standby(tables, &task);
    let remedy = advice::remedy(tables, &task)
        .map(|remedy| format!("; {remedy}"))
        .unwrap_or_default();
    if waits {
        Some(format!(
            "{user} waits, because its standby copy has volume {name}{remedy}"
        ))
    } else {
        Some(format!("{user} starts with an empty volume {name}{remedy}"))
    }
}

/// Resolves the node of a copy. It may have been removed, so the host names and IDs in the records match too.
fn find_copy(tables: &Tables, name: &str, reference: &str) -> Result<NodeId, ControlError> {
    let current_node = find_node_strictly(tables, reference).ok().map(|node| node.id);
    let is_referenced = |record: &&Arc<VolumeRecord>| {
        Some(record.node) == current_node
            || record.node.to_string() == reference
            || records::host_name(tables, record) == reference
    };
    let nodes: BTreeSet<NodeId> = tables
        .named_volume_records(name)
        .filter(is_referenced)
        .map(|other| other.node)
        .collect();
    let error = |kind, text: String| Err(ControlError::new(kind, truncate_middle(text)));
    match Vec::from_iter(nodes).as_slice() {
        [node] => Ok(*node),
        [] => error(
            ControlErrorKind::NotFound,
            format!("there is no record of volume {name} on node {reference}: see shoal volume ls --swarm"),
        ),
        several => {
            let describe = |node: &NodeId| {
                if tables.node(*node).is_some() {
                    node.to_string()
                } else {
                    format!("{node} (removed)")
                }
            };
            let ids = several.iter().map(describe).collect::<Vec<_>>().join(" or ");
            error(
                ControlErrorKind::Ambiguous,
                format!("several nodes named {reference} have volume {name}: use {ids}"),
            )
        }
    }
}
