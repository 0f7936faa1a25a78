//! The commands in the Raft log. Each is a list of writes that the leader decided, applied atomically.
//!
//! A write names the version that it replaces. If any write expects a different version than the stored one, the whole
//! command does nothing, on every manager alike. A task's spec is omitted if its service has the same spec.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_proto::model::{
    self, Cluster, GenericResources, Labels, Meta, NetworkAttachment, NodeId, PortConfig, Service, ServiceId, Task,
    TaskId, TaskSpec, TaskState, TaskStatus, Timestamp, Version,
};

use super::kinds::with_kinds;
use super::{Change, ObjectKey, Slot, Tables};

/// A list of writes that is applied atomically.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The leader's time.
    pub at: Timestamp,
    /// In application order: removals first, then objects before those that depend on them.
    pub writes: Vec<Write>,
    /// Who asked for the changes. An older manager ignores it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub authors: Vec<(ObjectKey, String)>,
}

/// Defines [`Write`], with one variant for each kind of stored object that `with_kinds!` lists.
macro_rules! define_write {
    ($($(#[$serde:meta])* $kind:ident($id:ident) $row:tt)+) => {
        /// One write. `expected` is the version that it replaces; `None` means that the object must not exist.
        #[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
        pub enum Write {
            Remove { key: ObjectKey, expected: Option<Version> },
            Cluster { expected: Option<Version>, object: Arc<Cluster> },
            $($(#[$serde])* $kind { expected: Option<Version>, object: Arc<model::$kind> },)+
            Task { expected: Option<Version>, record: Box<TaskRecord> },
            TaskPatch(Box<TaskPatch>),
        }

        impl Write {
            /// Returns whether the stored object has another version than the write expects.
            fn is_stale(&self, tables: &Tables) -> bool {
                let (key, expected) = match self {
                    Self::Remove { key, expected } => (*key, expected),
                    Self::Cluster { expected, .. } => (ObjectKey::Cluster, expected),
                    $(Self::$kind { expected, object } => (ObjectKey::$kind(object.id), expected),)+
                    Self::Task { expected, record } => (ObjectKey::Task(record.id), expected),
                    Self::TaskPatch(patch) => (ObjectKey::Task(patch.id), &patch.expected),
                };
                tables.version(key) != *expected
            }

            fn apply(self, tables: &mut Tables, stamp: Stamp) -> Option<Change> {
                match self {
                    Self::Remove { key, .. } => tables.remove(key),
                    Self::Cluster { object, .. } => Some(tables.put(object, stamp)),
                    $(Self::$kind { object, .. } => Some(tables.put(object, stamp)),)+
                    Self::Task { record, .. } => {
                        let task = record.into_task(tables)?;
                        Some(tables.put(Arc::new(task), stamp))
                    }
                    Self::TaskPatch(patch) => {
                        let mut task = Task::clone(tables.task(patch.id)?);
                        patch.apply_to(&mut task);
                        Some(tables.put(Arc::new(task), stamp))
                    }
                }
            }
        }
    };
}
with_kinds!(define_write);

/// A task as stored in the log, without its spec if that is shared.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TaskRecord {
    pub id: TaskId,
    pub meta: Meta,
    /// `None` if the spec is that of the service at `spec_version`.
    pub spec: Option<Arc<TaskSpec>>,
    pub spec_version: Version,
    pub service: ServiceId,
    pub service_name: String,
    pub service_labels: Labels,
    pub slot: u64,
    pub node: Option<NodeId>,
    pub status: TaskStatus,
    pub desired: TaskState,
    pub host_ports: Vec<PortConfig>,
    pub attachments: Vec<NetworkAttachment>,
    pub job_iteration: Option<Version>,
    #[serde(default)]
    pub failures: u32,
    #[serde(default)]
    pub generic: GenericResources,
}

/// A change to the mutable fields of a task. `None` leaves a field unchanged.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct TaskPatch {
    pub id: TaskId,
    pub expected: Option<Version>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeId>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<TaskStatus>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub desired: Option<TaskState>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attachments: Option<Vec<NetworkAttachment>>,
}

impl TaskRecord {
    /// Creates a record, omitting the spec if the service in `tables` has it.
    #[must_use]
    pub fn new(task: &Task, tables: &Tables) -> Self {
        let shared = tables
            .service(task.service)
            .is_some_and(|service| is_spec_of(service, task));
        Self {
            spec: (!shared).then(|| task.spec.clone()),
            ..Self::without_spec(task)
        }
    }

    /// Creates a record without the spec, which is stored elsewhere.
    pub(super) fn without_spec(task: &Task) -> Self {
        Self {
            id: task.id,
            meta: task.meta,
            spec: None,
            spec_version: task.spec_version,
            service: task.service,
            service_name: task.service_name.clone(),
            service_labels: task.service_labels.clone(),
            slot: task.slot,
            node: task.node,
            status: task.status.clone(),
            desired: task.desired,
            host_ports: task.host_ports.clone(),
            attachments: task.attachments.clone(),
            job_iteration: task.job_iteration,
            failures: task.failures,
            generic: task.generic.clone(),
        }
    }

    /// Rebuilds the task. Returns `None` if the spec was omitted and `tables` does not have it.
    #[must_use]
    pub fn into_task(self, tables: &Tables) -> Option<Task> {
        let spec = match self.spec {
            Some(spec) => spec,
            None => tables.shared_spec(self.service, self.spec_version)?,
        };
        Some(Task {
            id: self.id,
            meta: self.meta,
            spec,
            spec_version: self.spec_version,
            service: self.service,
            service_name: self.service_name,
            service_labels: self.service_labels,
            slot: self.slot,
            node: self.node,
            status: self.status,
            desired: self.desired,
            host_ports: self.host_ports,
            attachments: self.attachments,
            job_iteration: self.job_iteration,
            failures: self.failures,
            generic: self.generic,
        })
    }
}

/// Returns whether the service's current or previous spec is the one that the task was created from.
fn is_spec_of(service: &Service, task: &Task) -> bool {
    let current = service.spec_version == task.spec_version && service.spec.task == *task.spec;
    let previous = || {
        service.previous_spec_version == Some(task.spec_version)
            && service
                .previous_spec
                .as_ref()
                .is_some_and(|spec| spec.task == *task.spec)
    };
    current || previous()
}

impl TaskPatch {
    /// Returns the patch from one version of a task to the next, or `None` if a patch cannot express the change.
    #[must_use]
    pub fn between(before: &Task, after: &Task) -> Option<Self> {
        // Destructure fully so that a new field causes a compile error here.
        let Task {
            id,
            meta: _,
            spec,
            spec_version,
            service,
            service_name,
            service_labels,
            slot,
            node,
            status: _,
            desired: _,
            host_ports,
            attachments: _,
            job_iteration,
            failures,
            generic,
        } = before;
        let has_same_fixed_fields = *id == after.id
            && *spec_version == after.spec_version
            && *service == after.service
            && *slot == after.slot
            && *job_iteration == after.job_iteration
            && *failures == after.failures
            && *spec == after.spec
            && *service_name == after.service_name
            && *service_labels == after.service_labels
            && *host_ports == after.host_ports
            && *generic == after.generic;
        // In a patch, `None` leaves the node unchanged, so it cannot express this.
        let loses_node = node.is_some() && after.node.is_none();
        if !has_same_fixed_fields || loses_node {
            return None;
        }
        Some(Self {
            id: after.id,
            expected: Some(before.meta.version),
            node: if before.node == after.node { None } else { after.node },
            status: (before.status != after.status).then(|| after.status.clone()),
            desired: (before.desired != after.desired).then_some(after.desired),
            attachments: (before.attachments != after.attachments).then(|| after.attachments.clone()),
        })
    }

    fn apply_to(&self, task: &mut Task) {
        if let Some(node) = self.node {
            task.node = Some(node);
        }
        if let Some(status) = &self.status {
            task.status = status.clone();
        }
        if let Some(desired) = self.desired {
            task.desired = desired;
        }
        if let Some(attachments) = &self.attachments {
            task.attachments = attachments.clone();
        }
    }
}

impl Tables {
    /// Applies the command at `index` atomically and returns what changed.
    pub fn apply(&mut self, index: u64, command: Command) -> Vec<Change> {
        self.index = index;
        if command.writes.iter().any(|write| write.is_stale(self)) {
            return Vec::new();
        }
        let stamp = Stamp {
            version: Version(index),
            at: command.at,
        };
        command
            .writes
            .into_iter()
            .filter_map(|write| write.apply(self, stamp))
            .collect()
    }

    /// Applies the changes that the leader precomputed for the command at `index`. The result equals that of `apply`.
    pub fn install(&mut self, index: u64, changes: &[Change]) {
        self.index = index;
        for change in changes {
            change.difference().redo(self);
        }
    }
}

/// The version and time that a write records on its object.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stamp {
    pub(super) version: Version,
    pub(super) at: Timestamp,
}

impl TaskRecord {
    /// Returns the slot that the task fills.
    #[must_use]
    pub fn slot(&self) -> Slot {
        match (self.slot, self.node) {
            // A task of a global service has the slot number 0.
            (0, Some(node)) => Slot::Node(node),
            (number, _) => Slot::Number(number),
        }
    }
}
