//! The commands in the Raft log. Each is a list of writes that the leader decided, applied atomically.
//!
//! A write names the version that it replaces. If any write expects a different version than the stored one, the whole
//! command does nothing, on every manager alike. A task's spec is omitted if its service has the same spec.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_proto::model::{
    Cluster, GenericResources, Labels, Meta, Move, Network, NetworkAttachment, Node, NodeId, PortConfig,
    SecretOrConfig, Service, ServiceId, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp, Version, Volume,
};

use super::{Slot, Tables};
use crate::ObjectKey;
use crate::output::{Change, Difference};

/// A list of writes that is applied atomically.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Command {
    /// The leader's time.
    pub at: Timestamp,
    /// In application order: removals first, then objects before those that depend on them.
    pub writes: Vec<Write>,
}

/// One write. `expected` is the version that it replaces; `None` means that the object must not exist.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Write {
    Remove {
        key: ObjectKey,
        expected: Option<Version>,
    },
    Cluster {
        expected: Option<Version>,
        object: Arc<Cluster>,
    },
    Network {
        expected: Option<Version>,
        object: Arc<Network>,
    },
    Node {
        expected: Option<Version>,
        object: Arc<Node>,
    },
    #[serde(rename = "Payload")]
    SecretOrConfig {
        expected: Option<Version>,
        object: Arc<SecretOrConfig>,
    },
    Volume {
        expected: Option<Version>,
        object: Arc<Volume>,
    },
    Service {
        expected: Option<Version>,
        object: Arc<Service>,
    },
    Task {
        expected: Option<Version>,
        record: Box<TaskRecord>,
    },
    TaskPatch(Box<TaskPatch>),
    Move {
        expected: Option<Version>,
        object: Arc<Move>,
    },
}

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
        let shared = tables.service(task.service).is_some_and(|service| is_spec_of(service, task));
        Self { spec: (!shared).then(|| task.spec.clone()), ..Self::without_spec(task) }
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
            && service.previous_spec.as_ref().is_some_and(|spec| spec.task == *task.spec)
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
        let same = (id, spec_version, service, slot, job_iteration, failures)
            == (&after.id, &after.spec_version, &after.service, &after.slot, &after.job_iteration, &after.failures)
            && (spec, service_name, service_labels, host_ports, generic)
                == (&after.spec, &after.service_name, &after.service_labels, &after.host_ports, &after.generic);
        if !same || (node.is_some() && after.node.is_none()) {
            return None;
        }
        Some(Self {
            id: after.id,
            expected: Some(before.meta.version),
            node: after.node.filter(|_| before.node != after.node),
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

impl Write {
    fn key(&self) -> ObjectKey {
        match self {
            Write::Remove { key, .. } => *key,
            Write::Cluster { .. } => ObjectKey::Cluster,
            Write::Network { object, .. } => ObjectKey::Network(object.id),
            Write::Node { object, .. } => ObjectKey::Node(object.id),
            Write::SecretOrConfig { object, .. } => ObjectKey::SecretOrConfig(object.id),
            Write::Volume { object, .. } => ObjectKey::Volume(object.id),
            Write::Move { object, .. } => ObjectKey::Move(object.id),
            Write::Service { object, .. } => ObjectKey::Service(object.id),
            Write::Task { record, .. } => ObjectKey::Task(record.id),
            Write::TaskPatch(patch) => ObjectKey::Task(patch.id),
        }
    }

    fn expected(&self) -> Option<Version> {
        match self {
            Write::Remove { expected, .. }
            | Write::Cluster { expected, .. }
            | Write::Network { expected, .. }
            | Write::Node { expected, .. }
            | Write::SecretOrConfig { expected, .. }
            | Write::Volume { expected, .. }
            | Write::Move { expected, .. }
            | Write::Service { expected, .. }
            | Write::Task { expected, .. } => *expected,
            Write::TaskPatch(patch) => patch.expected,
        }
    }
}

impl Tables {
    /// Applies the command at `index` atomically and returns what changed.
    pub fn apply(&mut self, index: u64, command: Command) -> Vec<Change> {
        self.index = index;
        let stale = command.writes.iter().any(|write| self.version(write.key()) != write.expected());
        if stale {
            return Vec::new();
        }
        let stamp = Stamp { version: Version(index), at: command.at };
        command.writes.into_iter().filter_map(|write| self.write(write, stamp)).collect()
    }

    /// Applies the changes that the leader precomputed for the command at `index`. The result equals that of `apply`.
    pub fn install(&mut self, index: u64, changes: &[Change]) {
        self.index = index;
        for change in changes {
            match change {
                Change::Cluster(it) => drop(self.set_cluster(it.after.clone())),
                Change::Network(it) => drop(it.id(|n| n.id).map(|id| self.set_network(id, it.after.clone()))),
                Change::Node(it) => drop(it.id(|n| n.id).map(|id| self.set_node(id, it.after.clone()))),
                Change::SecretOrConfig(it) => {
                    drop(it.id(|object| object.id).map(|id| self.set_secret_or_config(id, it.after.clone())))
                }
                Change::Volume(it) => drop(it.id(|v| v.id).map(|id| self.set_volume(id, it.after.clone()))),
                Change::Move(it) => drop(it.id(|m| m.id).map(|id| self.set_move(id, it.after.clone()))),
                Change::Service(it) => drop(it.id(|s| s.id).map(|id| self.set_service(id, it.after.clone()))),
                Change::Task(it) => drop(it.id(|t| t.id).map(|id| self.set_task(id, it.after.clone()))),
            }
        }
    }

    fn write(&mut self, write: Write, stamp: Stamp) -> Option<Change> {
        Some(match write {
            Write::Remove { key, .. } => self.remove(key),
            Write::Cluster { object, .. } => {
                let after = Some(stamp.apply(object, |object| &mut object.meta));
                Change::Cluster(Difference { before: self.set_cluster(after.clone()), after })
            }
            Write::Network { object, .. } => {
                let (id, after) = (object.id, Some(stamp.apply(object, |object| &mut object.meta)));
                Change::Network(Difference { before: self.set_network(id, after.clone()), after })
            }
            Write::Node { object, .. } => {
                let (id, after) = (object.id, Some(stamp.apply(object, |object| &mut object.meta)));
                Change::Node(Difference { before: self.set_node(id, after.clone()), after })
            }
            Write::SecretOrConfig { object, .. } => {
                let (id, after) = (object.id, Some(stamp.apply(object, |object| &mut object.meta)));
                Change::SecretOrConfig(Difference { before: self.set_secret_or_config(id, after.clone()), after })
            }
            Write::Volume { object, .. } => {
                let (id, after) = (object.id, Some(stamp.apply(object, |object| &mut object.meta)));
                Change::Volume(Difference { before: self.set_volume(id, after.clone()), after })
            }
            Write::Move { object, .. } => {
                let (id, after) = (object.id, Some(stamp.apply(object, |object| &mut object.meta)));
                Change::Move(Difference { before: self.set_move(id, after.clone()), after })
            }
            Write::Service { object, .. } => {
                let (id, after) = (object.id, Some(stamp.apply(object, |object| &mut object.meta)));
                Change::Service(Difference { before: self.set_service(id, after.clone()), after })
            }
            Write::Task { record, .. } => {
                let task = record.into_task(self)?;
                let (id, after) = (task.id, Some(stamp.apply(Arc::new(task), |task| &mut task.meta)));
                Change::Task(Difference { before: self.set_task(id, after.clone()), after })
            }
            Write::TaskPatch(patch) => {
                let mut task = (**self.task(patch.id)?).clone();
                patch.apply_to(&mut task);
                let after = Some(stamp.apply(Arc::new(task), |task| &mut task.meta));
                Change::Task(Difference { before: self.set_task(patch.id, after.clone()), after })
            }
        })
    }

    pub(super) fn remove(&mut self, key: ObjectKey) -> Change {
        match key {
            ObjectKey::Cluster => Change::Cluster(Difference { before: self.set_cluster(None), after: None }),
            ObjectKey::Node(id) => Change::Node(Difference { before: self.set_node(id, None), after: None }),
            ObjectKey::Network(id) => Change::Network(Difference { before: self.set_network(id, None), after: None }),
            ObjectKey::SecretOrConfig(id) => {
                Change::SecretOrConfig(Difference { before: self.set_secret_or_config(id, None), after: None })
            }
            ObjectKey::Volume(id) => Change::Volume(Difference { before: self.set_volume(id, None), after: None }),
            ObjectKey::Move(id) => Change::Move(Difference { before: self.set_move(id, None), after: None }),
            ObjectKey::Service(id) => Change::Service(Difference { before: self.set_service(id, None), after: None }),
            ObjectKey::Task(id) => Change::Task(Difference { before: self.set_task(id, None), after: None }),
        }
    }
}

impl<T> Difference<T> {
    /// Returns the ID of the changed object.
    pub(crate) fn id<I>(&self, id: impl Fn(&T) -> I) -> Option<I> {
        self.after.as_ref().or(self.before.as_ref()).map(|object| id(object))
    }
}

/// The version and time that a write records on its object.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stamp {
    pub(super) version: Version,
    pub(super) at: Timestamp,
}

impl Stamp {
    /// Returns the object with this version and update time.
    pub(super) fn apply<T: Clone>(self, mut object: Arc<T>, meta: impl Fn(&mut T) -> &mut Meta) -> Arc<T> {
        let meta = meta(Arc::make_mut(&mut object));
        meta.version = self.version;
        meta.updated_at = self.at;
        object
    }
}

impl TaskRecord {
    /// Returns the slot that the task fills.
    #[must_use]
    pub fn slot(&self) -> Slot {
        match (self.slot, self.node) {
            (0, Some(node)) => Slot::Node(node),
            (number, _) => Slot::Number(number),
        }
    }
}
