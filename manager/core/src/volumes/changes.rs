//! Decides how the volume records change when a task is assigned, a move commits or is abandoned, or a copy is gone.
//!
//! A *copy* is a volume on one node, and has a record for each slot that uses it. Of the copies of one volume, at most
//! one is *current* for a slot. Any other that the slot has written is *left behind*. The tasks of a global service
//! have slot 0. Each of them keeps its own copy, so they leave none behind.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::model::{Move, MovePhase, NodeId, RestartCondition, Task, TaskState, VolumeRecord};

use super::groups::move_homes;
use super::records::{is_user, unused_copies};
use super::upgrade::new_record;
use crate::names::node_name;
use crate::plan::Step;
use crate::predicates::{initial_desired_state, is_live};
use crate::store::mounts::{LocalMount, has_local_volumes, is_mounted, local_mounts};
use crate::store::{Slot, SlotKey, Tables};

/// Makes the copies on the task's new node current, and marks those that it leaves behind.
pub(crate) fn for_assignment(tables: &Tables, task: &Task, node: NodeId) -> Vec<Step> {
    if !tables.has_volume_records() {
        return Vec::new();
    }
    // A task can mount one volume several times.
    let mut volumes: BTreeMap<String, LocalMount<'_>> = BTreeMap::new();
    for mount in local_mounts(&task.spec) {
        let merged = volumes.entry(mount.name_on(tables, task, node)).or_insert(mount);
        merged.is_writable |= mount.is_writable;
    }
    let mut steps = Vec::new();
    for mount in volumes.into_values() {
        let record = new_record(tables, task, mount, node);
        if has_slot_number(task) {
            steps.extend(leave_other_copies(tables, task, mount, &record));
        }
        steps.push(use_copy(tables, task, record));
    }
    steps
}

/// Makes the copies of a slot's only running task current again. They stop being current when a replacement is assigned
/// to another node, and that replacement may end or be lost before it takes over.
pub(crate) fn for_slot(tables: &Tables, slot: SlotKey) -> Vec<Step> {
    let tasks = tables.slot_tasks(slot);
    let mut live = tasks.iter().filter(|task| is_live(task));
    let (Some(task), None) = (live.next(), live.next()) else {
        return Vec::new();
    };
    let Some(node) = task.node else { return Vec::new() };
    if task.status.state != TaskState::Running || !has_local_volumes(&task.spec) {
        return Vec::new();
    }
    let mut records = tables.slot_volume_records(&task.service_name, task.slot);
    let is_outdated = has_slot_number(task)
        && tables.move_holding(task).is_none()
        && records.any(|record| record.node == node && !record.is_current && is_mounted(tables, task, record));
    if is_outdated {
        for_assignment(tables, task, node)
    } else {
        Vec::new()
    }
}

/// Updates the slot's record of the copy, takes over the record that has no user, or creates one.
fn use_copy(tables: &Tables, task: &Task, record: VolumeRecord) -> Step {
    let existing = || tables.copy_records(record.node, &record.name);
    let slot_record = existing().find(|stored| is_user(stored, task));
    let without_user = || existing().find(|stored| stored.user.is_none() && record.is_written);
    match slot_record.or_else(without_user) {
        Some(stored) => {
            // The stored record keeps what is known about the data. Everything else comes from the new record.
            set(VolumeRecord {
                id: stored.id,
                meta: stored.meta,
                is_written: stored.is_written || record.is_written,
                identity: stored.identity,
                fault: stored.fault,
                ..record.clone()
            })
        }
        None => Step::CreateVolumeRecord(Box::new(record.clone())),
    }
}

/// Marks the copies on other nodes as left behind, because the task starts without them. These are the slot's own
/// copies. If it has none and is about to write to an empty volume, they are the copies that no service uses.
fn leave_other_copies(tables: &Tables, task: &Task, mount: LocalMount<'_>, assigned: &VolumeRecord) -> Vec<Step> {
    let slot_records = tables.slot_volume_records(&task.service_name, task.slot);
    let slot_records: Vec<_> = slot_records
        .filter(|record| mount.is_for(tables, task, record))
        .collect();
    if !slot_records.is_empty() {
        let left_behind = slot_records
            .into_iter()
            .filter(|record| record.is_current && record.node != assigned.node);
        return left_behind
            .map(|record| {
                set(VolumeRecord {
                    is_current: false,
                    ..VolumeRecord::clone(record)
                })
            })
            .collect();
    }
    if !mount.is_writable {
        return Vec::new();
    }
    leave_unused_copies(tables, task, assigned)
}

/// Records the copies that no service uses as left behind by the task's slot, unless its own node has the data.
fn leave_unused_copies(tables: &Tables, task: &Task, assigned: &VolumeRecord) -> Vec<Step> {
    let node_has_data = tables
        .copy_records(assigned.node, &assigned.name)
        .any(|record| record.is_written);
    if node_has_data {
        return Vec::new();
    }
    let mut steps = Vec::new();
    for copy in unused_copies(tables, task, &assigned.name) {
        let left_behind = VolumeRecord {
            user: assigned.user.clone(),
            is_current: false,
            ..VolumeRecord::clone(&copy)
        };
        if copy.user.is_none() {
            steps.push(set(left_behind));
        } else {
            // The record of another service stays, because that service may be created again.
            steps.push(Step::CreateVolumeRecord(Box::new(left_behind)));
        }
    }
    steps
}

/// Makes the records and the homes follow a move's change from `before` to `after`.
pub(crate) fn for_move(tables: &Tables, before: &Move, after: &Move) -> Vec<Step> {
    let volumes = after.subject.volumes();
    let records_on = |node| volumes.iter().flat_map(move |name| tables.copy_records(node, name));
    let relocated = |record: &VolumeRecord, node| VolumeRecord {
        node,
        hostname: node_name(tables, node),
        ..record.clone()
    };
    let was_committed = before.phase == MovePhase::Committed;
    let mut steps = Vec::new();
    if !was_committed && after.phase == MovePhase::Committed {
        steps.extend(records_on(after.source).map(|record| set(relocated(record, after.target))));
    } else if was_committed && after.phase == MovePhase::Abandoned {
        // Both nodes keep what they have, which may be nothing. Each gets a record that expects no particular data.
        // The current one is on `after.home`, the node where the service continues.
        for record in records_on(after.target).filter(|record| record.is_current) {
            let returns_to_source = after.home == after.source;
            let record = VolumeRecord {
                identity: None,
                fault: None,
                ..VolumeRecord::clone(record)
            };
            let on_source = VolumeRecord {
                is_current: returns_to_source,
                ..relocated(&record, after.source)
            };
            steps.push(Step::CreateVolumeRecord(Box::new(on_source)));
            steps.push(set(VolumeRecord {
                is_current: !returns_to_source,
                ..record
            }));
        }
    }
    if before.home != after.home {
        let mut members = after.subject.members().to_vec();
        members.retain(|name| tables.home_of(name).is_some_and(|home| home.node == before.home));
        steps.extend(move_homes(tables, &members, after.home));
    }
    steps
}

/// Drops a record. If it was current, the copy that its slot left last becomes current again.
pub(crate) fn for_removal(tables: &Tables, record: &VolumeRecord) -> Vec<Step> {
    let mut steps = vec![Step::DeleteVolumeRecord { id: record.id }];
    if let Some(earlier) = earlier_copy(tables, record) {
        steps.push(set(VolumeRecord {
            is_current: true,
            ..VolumeRecord::clone(earlier)
        }));
    }
    steps
}

/// Returns the copy that the slot left last, if the record is its current one.
pub(crate) fn earlier_copy<'a>(tables: &'a Tables, record: &VolumeRecord) -> Option<&'a Arc<VolumeRecord>> {
    if !record.is_current {
        return None;
    }
    let user = record.user.as_ref()?;
    let of_slot = tables.slot_volume_records(&user.service_name, user.slot);
    of_slot
        .filter(|other| other.name == record.name && other.is_left_behind())
        .max_by_key(|other| other.meta.version)
}

/// Stops a task, and creates the next one unless its slot has that already.
pub(crate) fn replace(tables: &Tables, task: &Task) -> Vec<Step> {
    let slot = Slot::of(task);
    let mut steps = vec![Step::SetDesired {
        task: task.id,
        state: TaskState::Shutdown,
    }];
    let has_successor = tables
        .slot_tasks((task.service, slot))
        .iter()
        .any(|other| other.id != task.id && is_live(other));
    if has_slot_number(task) && !has_successor {
        steps.push(Step::Create {
            service: task.service,
            slot,
            run: task.job_iteration,
            desired: TaskState::Ready,
        });
    }
    steps
}

/// Returns the step that creates the successor of a task that is stopped for a move, a restore or a failover. Returns
/// `None` for a job's task that has started and must not be restarted.
pub(crate) fn successor(tables: &Tables, task: &Task) -> Option<Step> {
    let service = tables.service(task.service)?;
    let run = task.job_iteration;
    let is_job = run.is_some();
    let must_not_restart = task.spec.restart.condition == RestartCondition::None;
    if is_job && must_not_restart && task.status.state >= TaskState::Starting {
        return None;
    }
    let goal = if is_job {
        TaskState::Complete
    } else {
        TaskState::Running
    };
    let desired = initial_desired_state(service, goal);
    Some(Step::Create {
        service: service.id,
        slot: Slot::of(task),
        run,
        desired,
    })
}

/// Returns whether the task fills a numbered slot, which that of a global service does not.
fn has_slot_number(task: &Task) -> bool {
    task.slot > 0
}

fn set(record: VolumeRecord) -> Step {
    Step::SetVolumeRecord(Box::new(record))
}
