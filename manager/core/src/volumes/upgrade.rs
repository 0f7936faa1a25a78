//! Builds the first volume records of a swarm from its tasks. A record says which node has a slot's local volume.
//!
//! Records need format version 6 on every manager. Until then they cannot be stored, and readers get the records that
//! this module would build.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Id, Meta, NodeId, STACK_LABEL, Task, TaskState, VolumeRecord, VolumeRecordId, VolumeUser};

use crate::names::node_name;
use crate::plan::{Plan, Step};
use crate::store::mounts::{LocalMount, has_local_volumes, local_mounts};
use crate::store::{Slot, SlotKey, Tables};
use crate::versions::can_store;

/// Returns whether every manager can read volume records.
pub(crate) fn can_store_records(tables: &Tables) -> bool {
    can_store(tables, FormatVersion::V6)
}

/// Stores the first records. They take effect only with the last step. If this leader is interrupted before that, the
/// next one deletes the incomplete records and starts over.
pub(crate) fn decide(tables: &Tables) -> Plan {
    let incomplete = tables
        .volume_records()
        .map(|record| Step::DeleteVolumeRecord { id: record.id });
    let records = records_from_slots_of(tables, tables.tasks()).into_iter();
    let created = records.map(|record| Step::CreateVolumeRecord(Box::new(Arc::unwrap_or_clone(record))));
    Plan {
        steps: incomplete.chain(created).chain([Step::EnableVolumeRecords]).collect(),
        wake: None,
    }
}

/// Returns the records of the slots that these tasks fill.
pub(super) fn records_from_slots_of<'a>(
    tables: &Tables,
    tasks: impl Iterator<Item = &'a Arc<Task>>,
) -> Vec<Arc<VolumeRecord>> {
    let with_volumes = tasks.filter(|task| has_local_volumes(&task.spec));
    let slots: BTreeSet<SlotKey> = with_volumes.map(|task| (task.service, Slot::of(task))).collect();
    slots
        .into_iter()
        .flat_map(|slot| records_from_tasks(tables, slot))
        .collect()
}

/// Returns a record for each volume of a slot, on the node of the last task that had it.
pub(super) fn records_from_tasks(tables: &Tables, slot: SlotKey) -> Vec<Arc<VolumeRecord>> {
    let mut records: BTreeMap<String, VolumeRecord> = BTreeMap::new();
    for task in tables.slot_tasks(slot) {
        if !may_have_written(task) {
            continue;
        }
        let Some(node) = task.node else { continue };
        for mount in local_mounts(&task.spec) {
            let node = moved_to(tables, task, &mount.name_on(tables, task, node)).unwrap_or(node);
            let mut record = new_record(tables, task, mount, node);
            // The copy stays written if an earlier task wrote to it on the same node.
            record.is_written |= records
                .get(&record.name)
                .is_some_and(|earlier| earlier.node == node && earlier.is_written);
            records.insert(record.name.clone(), record);
        }
    }
    records.into_values().map(Arc::new).collect()
}

/// Returns the node to which a move has taken the volume, if the slot's tasks do not show that yet.
fn moved_to(tables: &Tables, task: &Task, name: &str) -> Option<NodeId> {
    let holder = tables.move_holding(task)?;
    let is_moved = holder.subject.volumes().iter().any(|volume| volume == name);
    if is_moved { Some(holder.home) } else { None }
}

/// Returns whether the task has local volumes, and has started or may still start.
pub(crate) fn may_have_written(task: &Task) -> bool {
    let status = &task.status;
    let has_started = status.running_since().is_some() || status.exit.is_some() || status.state == TaskState::Failed;
    let may_start = (TaskState::Assigned..=TaskState::Complete).contains(&status.state);
    (has_started || may_start) && has_local_volumes(&task.spec)
}

/// Returns the record for a mount of a task on a node. It gets its ID when it is stored.
pub(crate) fn new_record(tables: &Tables, task: &Task, mount: LocalMount<'_>, node: NodeId) -> VolumeRecord {
    let stack = task.service_labels.get(STACK_LABEL).cloned().unwrap_or_default();
    VolumeRecord {
        id: VolumeRecordId::from_random(0),
        meta: Meta::default(),
        name: mount.name_on(tables, task, node),
        node,
        hostname: node_name(tables, node),
        user: Some(VolumeUser {
            service: task.service,
            service_name: task.service_name.clone(),
            // A manager before format version 12 does not know this field.
            stack: can_store(tables, FormatVersion::V12).then_some(stack),
            slot: task.slot,
        }),
        is_written: mount.is_writable,
        is_current: true,
        device: mount.device.cloned(),
        identity: None,
        fault: None,
    }
}
