//! Reads the volume records: where a slot's data is, and what data a node holds.
//!
//! A *copy* is a volume on one node. It has a record for each slot that uses it, and that slot is the record's *user*.
//! Slot 0 stands for a global service. Until the swarm stores records, `upgrade` derives them from the tasks.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::model::{Id, NodeId, ServiceMode, Task, TaskId, TaskState, Timestamp, VolumeRecord, VolumeUser};

use super::upgrade;
use crate::names::{display_name, node_name};
use crate::plan::tasks::new_task;
use crate::store::mounts::{has_local_volumes, is_mounted, local_mounts};
use crate::store::{Slot, SlotKey, Tables};

/// A list of volume records.
pub(crate) type Records = Vec<Arc<VolumeRecord>>;

/// Returns the records of the slot that the task fills. For a global service, those of all nodes.
pub(crate) fn of_slot(tables: &Tables, task: &Task) -> Records {
    if tables.has_volume_records() {
        tables
            .slot_volume_records(&task.service_name, task.slot)
            .cloned()
            .collect()
    } else {
        upgrade::records_from_tasks(tables, (task.service, Slot::of(task)))
    }
}

/// Returns the records of the copies on a node.
pub(crate) fn on_node(tables: &Tables, node: NodeId) -> Records {
    if tables.has_volume_records() {
        return tables.node_volume_records(node).cloned().collect();
    }
    let mut records = upgrade::records_from_slots_of(tables, tables.node_tasks(node));
    records.retain(|record| record.node == node);
    records
}

/// Returns all records.
pub(crate) fn all(tables: &Tables) -> Records {
    if tables.has_volume_records() {
        tables.volume_records().cloned().collect()
    } else {
        upgrade::records_from_slots_of(tables, tables.tasks())
    }
}

/// Returns the current copies that the task's slot has written, whether or not the task mounts them.
pub(crate) fn slot_data(tables: &Tables, task: &Task) -> Records {
    let mut records = of_slot(tables, task);
    records.retain(|record| has_data(record));
    records
}

/// Returns the current copies that the task's slot has written and that the task mounts.
pub(crate) fn needed_by(tables: &Tables, task: &Task) -> Records {
    if !has_local_volumes(&task.spec) {
        return Vec::new();
    }
    let mut records = slot_data(tables, task);
    records.retain(|record| is_mounted(tables, task, record));
    records
}

/// Returns the writers' records of the copies that the task's slot has only read, and that it still mounts.
pub(crate) fn read_by(tables: &Tables, task: &Task) -> Records {
    let mut found = Vec::new();
    for own in of_slot(tables, task) {
        if own.is_current && !own.is_written && is_mounted(tables, task, &own) {
            let mut users = tables.copy_records(own.node, &own.name);
            found.extend(users.find(|other| is_service_data(tables, other)).cloned());
        }
    }
    found
}

/// Returns the only node that has data in the volumes which the task mounts read-only.
///
/// Returns `None` for replicas that already read copies on other nodes, because the user may keep those filled.
pub(crate) fn node_of_read_data(tables: &Tables, task: &Task) -> Option<NodeId> {
    let mut with_data = BTreeSet::new();
    let mut read_on = BTreeSet::new();
    for mount in local_mounts(&task.spec).filter(|mount| !mount.is_writable) {
        let name = mount.name(task);
        let written = tables.named_volume_records(&name).filter(|record| has_data(record));
        with_data.extend(written.map(|record| record.node));
        read_on.extend(
            tables
                .named_volume_records_of(&name, &task.service_name)
                .map(|record| record.node),
        );
    }
    with_data.retain(|node| tables.node(*node).is_some());
    read_on.retain(|node| tables.node(*node).is_some());
    let mode = &tables.service(task.service)?.spec.mode;
    let has_replicas = matches!(mode, ServiceMode::Replicated { replicas: 2.. });
    let is_spread = has_replicas && !read_on.is_subset(&with_data);
    if is_spread || with_data.len() > 1 {
        return None;
    }
    with_data.pop_first()
}

/// Returns one record for each copy of a volume that no service uses, and that the task's service may take over. A
/// service that has the volume on some node takes over no other copy.
pub(crate) fn unused_copies(tables: &Tables, task: &Task, name: &str) -> Records {
    let mut service_records = tables.named_volume_records_of(name, &task.service_name);
    if service_records.any(|record| has_data(record) && tables.node(record.node).is_some()) {
        return Vec::new();
    }
    let mut seen_nodes = BTreeSet::new();
    let mut unused = Vec::new();
    for copy in tables.named_volume_records(name).filter(|record| has_data(record)) {
        let is_first_on_node = seen_nodes.insert(copy.node);
        if !is_first_on_node {
            continue;
        }
        let is_used = tables
            .copy_records(copy.node, name)
            .any(|record| has_data(record) && is_in_use(tables, record));
        if !is_used {
            unused.push(Arc::clone(copy));
        }
    }
    unused
}

/// Returns the task that the slot would get now, or `None` if no service has the user's name. The task is never stored,
/// so its ID and its time are placeholders.
pub(crate) fn next_task(tables: &Tables, user: &VolumeUser, node: NodeId) -> Option<Task> {
    let service = tables.service_named(&user.service_name)?;
    let slot = if user.slot == 0 {
        Slot::Node(node)
    } else {
        Slot::Number(user.slot)
    };

    new_task(
        tables,
        Timestamp::default(),
        TaskId::from_random(0),
        service.id,
        slot,
        service.job_iteration,
        TaskState::Running,
    )
}

/// Returns whether the record's service exists and mounts the volume, even if it is scaled to zero.
pub(crate) fn is_in_use(tables: &Tables, record: &VolumeRecord) -> bool {
    let next = record
        .user
        .as_ref()
        .and_then(|user| next_task(tables, user, record.node));
    next.is_some_and(|task| is_mounted(tables, &task, record))
}

/// Returns the tasks that may be writing to the record's copy or are about to, of any slot.
pub(crate) fn tasks_on_copy<'a>(tables: &'a Tables, record: &'a VolumeRecord) -> impl Iterator<Item = &'a Arc<Task>> {
    let is_open = |task: &Task| (TaskState::Assigned..=TaskState::Running).contains(&task.status.state);
    tables
        .node_tasks(record.node)
        .filter(move |task| is_open(task) && is_mounted(tables, task, record))
}

/// Returns the slot's last task that has started or is starting.
pub(crate) fn last_started(tables: &Tables, slot: SlotKey) -> Option<&Arc<Task>> {
    tables.slot_tasks(slot).into_iter().rfind(|task| {
        let status = &task.status;
        status.running_since().is_some() || status.exit.is_some() || status.state == TaskState::Starting
    })
}

pub(crate) fn is_on_one_node(copies: &[Arc<VolumeRecord>]) -> bool {
    copies.windows(2).all(|pair| pair[0].node == pair[1].node)
}

/// Returns whether the copy is current, and a task may have written to it.
pub(crate) fn has_data(record: &VolumeRecord) -> bool {
    record.is_current && record.is_written
}

/// Returns whether the record's user is a slot of a replicated service or job.
pub(crate) fn has_numbered_slot(record: &VolumeRecord) -> bool {
    record.user.as_ref().is_some_and(|user| user.slot > 0)
}

/// Returns whether the record belongs to the task's slot.
pub(crate) fn is_user(record: &VolumeRecord, task: &Task) -> bool {
    let user = record.user.as_ref();
    user.is_some_and(|user| user.slot == task.slot && user.service_name.eq_ignore_ascii_case(&task.service_name))
}

/// Returns the data that replicated services and jobs have only on these nodes. A global service's volumes are not
/// included, because each of its tasks has its own by design.
pub(crate) fn service_data_on(tables: &Tables, nodes: &BTreeSet<NodeId>) -> Records {
    let records = nodes.iter().flat_map(|node| on_node(tables, *node));
    records.filter(|record| is_service_data(tables, record)).collect()
}

/// Returns whether the copy has the current data of a replicated service or job that still mounts it.
pub(crate) fn is_service_data(tables: &Tables, record: &VolumeRecord) -> bool {
    has_data(record) && has_numbered_slot(record) && is_in_use(tables, record)
}

/// Returns the display name of the record's node, also if that has been removed.
pub(crate) fn host_name(tables: &Tables, record: &VolumeRecord) -> String {
    tables
        .node(record.node)
        .map_or_else(|| record.hostname.clone(), |node| display_name(node))
}

/// Names a node that has data, also if it has been removed.
pub(crate) fn home_name(tables: &Tables, node: NodeId) -> String {
    let volume = tables.node_volume_records(node).next();
    volume.map_or_else(|| node_name(tables, node), |volume| host_name(tables, volume))
}

/// Returns the record's user as task lists name it, or the name of a global service.
pub(crate) fn user_name(tables: &Tables, record: &VolumeRecord) -> String {
    let Some(VolumeUser { service_name, slot, .. }) = &record.user else {
        return String::new();
    };
    if *slot == 0 {
        return service_name.clone();
    }
    let is_job = tables
        .service_named(service_name)
        .is_some_and(|service| service.spec.mode.is_job());
    // Task lists number the slots of a job from 0.
    let shown_slot = slot - u64::from(is_job);
    format!("{service_name}.{shown_slot}")
}
