//! Builds the task that a slot would get now.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::model::{
    GenericResources, Id, Meta, ONE_OFF_OF, PublishMode, ServiceId, ServiceSpec, Task, TaskId, TaskState, TaskStatus,
    Timestamp, Version,
};

use super::backoff;
use crate::store::{Slot, Tables};

/// Builds a task from the spec that its slot should run. `run` is the iteration of a job. Returns `None` if the service
/// has been removed.
pub(crate) fn new_task(
    tables: &Tables,
    now: Timestamp,
    id: TaskId,
    service: ServiceId,
    slot: Slot,
    run: Option<Version>,
    desired: TaskState,
) -> Option<Task> {
    let service = tables.service(service)?;
    // Creation times order the tasks of a slot, so they must differ even if one iteration creates two.
    let created_at = match tables.slot_tasks((service.id, slot)).last() {
        Some(last) => now.max(last.meta.created_at + Duration::from_nanos(1)),
        None => now,
    };
    let (spec, spec_version) = service.slot_spec(slot.number());
    let host_ports = spec.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Host);
    Some(Task {
        id,
        meta: Meta {
            created_at,
            ..Meta::default()
        },
        spec: tables.shared_spec(service.id, spec_version)?,
        spec_version,
        service: service.id,
        // Volumes and logs go by this name, so a one-off task shares those of its service.
        service_name: spec.labels.get(ONE_OFF_OF).unwrap_or(&spec.name).clone(),
        service_labels: spec.labels.clone(),
        slot: slot.number(),
        node: match slot {
            Slot::Node(node) => Some(node),
            Slot::Number(_) => None,
        },
        status: TaskStatus::new(TaskState::New, "created", now),
        desired,
        host_ports: host_ports.cloned().collect(),
        attachments: Vec::new(),
        job_iteration: run,
        failures: backoff::failures(tables, service, slot, run),
        generic: GenericResources::default(),
    })
}

/// Returns the task that the slot would get now, with a placeholder ID. It is meant for checks and is never stored. For
/// a removed service, it has no mounts and fits on any active node.
pub(crate) fn next_task(tables: &Tables, service: ServiceId, service_name: &str, slot: u64) -> Task {
    let id = TaskId::from_random(0);
    let task = new_task(
        tables,
        Timestamp::default(),
        id,
        service,
        Slot::Number(slot),
        None,
        TaskState::Running,
    );
    task.unwrap_or_else(|| Task {
        id,
        meta: Meta::default(),
        spec: Arc::default(),
        spec_version: Version::default(),
        service,
        service_name: service_name.to_owned(),
        service_labels: Default::default(),
        slot,
        node: None,
        status: TaskStatus::new(TaskState::New, "", Timestamp::default()),
        desired: TaskState::Running,
        host_ports: Vec::new(),
        attachments: Vec::new(),
        job_iteration: None,
        failures: 0,
        generic: Default::default(),
    })
}

/// Like `next_task` for slot 1, but with this spec, which need not be stored yet.
pub(crate) fn sample_task(tables: &Tables, spec: &ServiceSpec) -> Task {
    let host_ports = spec.endpoint.ports.iter().filter(|port| port.mode == PublishMode::Host);
    Task {
        spec: Arc::new(spec.task.clone()),
        service_labels: spec.labels.clone(),
        host_ports: host_ports.cloned().collect(),
        ..next_task(tables, ServiceId::from_random(0), &spec.name, 1)
    }
}
