//! The list of the kinds of replicated objects, from which the store's per-kind code is generated.
//!
//! To add a kind, define its model type with an `id` and a `meta` field, give [`Tables`] a table with the three
//! functions that its row names, and add the row. The compiler then points to each place that must decide what the
//! kind means: its format version, the reconcilers that it wakes, its events.
//!
//! The cluster and tasks are not in the list. The cluster has no key, and tasks have their own compact encodings.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_proto::model::{self, Cluster, Meta, Task, TaskId, Version};

use super::Tables;
use super::change::{Change, Difference};
use super::command::{TaskPatch, TaskRecord, Write};
use crate::limits;

/// Calls a macro with one row per kind.
///
/// - The kind's name, or the name in its attribute, is serialized in the log. `list` is its field in a snapshot.
///   Neither may ever change.
/// - `get`, `all` and `set` are methods of [`Tables`].
/// - `weight` names the constant in `limits` that says how much an object counts toward the size of a log entry.
/// - `order` sorts the writes in an entry. An object comes after those that it refers to, and before tasks.
macro_rules! with_kinds {
    ($generate:ident) => {
        $generate! {
            Node(NodeId) {
                list: "nodes", get: node, all: nodes, set: set_node, weight: NODE_WEIGHT, order: 2
            }
            Network(NetworkId) {
                list: "networks", get: network, all: networks, set: set_network, weight: SERVICE_WEIGHT, order: 1
            }
            Service(ServiceId) {
                list: "services", get: service, all: services, set: set_service, weight: SERVICE_WEIGHT, order: 4
            }
            #[serde(rename = "Payload")]
            SecretOrConfig(SecretOrConfigId) {
                list: "payloads", get: secret_or_config, all: secrets_and_configs, set: set_secret_or_config,
                weight: SECRET_OR_CONFIG_WEIGHT, order: 3
            }
            Volume(VolumeId) {
                list: "volumes", get: volume, all: volumes, set: set_volume, weight: SERVICE_WEIGHT, order: 3
            }
            Move(MoveId) {
                list: "moves", get: move_by_id, all: moves, set: set_move, weight: NODE_WEIGHT, order: 5
            }
            VolumeRecord(VolumeRecordId) {
                list: "volume_records", get: volume_record, all: volume_records, set: set_volume_record,
                weight: VOLUME_RECORD_WEIGHT, order: 5
            }
            StackRevision(RevisionId) {
                list: "revisions", get: revision, all: revisions, set: set_revision, weight: NODE_WEIGHT, order: 5
            }
            RevisionEntry(RevisionEntryId) {
                list: "revision_entries", get: revision_entry, all: revision_entries, set: set_revision_entry,
                weight: SERVICE_WEIGHT, order: 6
            }
            Certificate(CertificateId) {
                list: "certificates", get: certificate, all: certificates, set: set_certificate,
                weight: NODE_WEIGHT, order: 5
            }
            #[serde(rename = "Protection")]
            BackupRecord(BackupRecordId) {
                list: "protections", get: backup_record, all: backup_records, set: set_backup_record,
                weight: SERVICE_WEIGHT, order: 5
            }
            Home(HomeId) {
                list: "homes", get: home, all: homes, set: set_home, weight: VOLUME_RECORD_WEIGHT, order: 5
            }
            User(UserId) {
                list: "users", get: user, all: users, set: set_user,
                weight: SERVICE_WEIGHT, order: 5
            }
            StackPolicy(StackPolicyId) {
                list: "stack_policies", get: stack_policy, all: stack_policies, set: set_stack_policy,
                weight: SERVICE_WEIGHT, order: 5
            }
            ProblemRecord(ProblemId) {
                list: "problem_records", get: problem_record, all: problem_records, set: set_problem_record,
                weight: NODE_WEIGHT, order: 6
            }
            AlertChannel(AlertChannelId) {
                list: "alert_channels", get: alert_channel, all: alert_channels, set: set_alert_channel,
                weight: SERVICE_WEIGHT, order: 5
            }
            Silence(SilenceId) {
                list: "silences", get: silence, all: silences, set: set_silence, weight: NODE_WEIGHT, order: 5
            }
            FloatingAddress(FloatingAddressId) {
                list: "floating_addresses", get: floating_address, all: floating_addresses, set: set_floating_address,
                weight: VOLUME_RECORD_WEIGHT, order: 5
            }
            ProjectRecord(ProjectRecordId) {
                list: "project_records", get: project_record, all: project_records, set: set_project_record,
                weight: SERVICE_WEIGHT, order: 5
            }
            MaintenanceRun(MaintenanceRunId) {
                list: "maintenance_runs", get: maintenance_run, all: maintenance_runs, set: set_maintenance_run,
                weight: VOLUME_RECORD_WEIGHT, order: 5
            }
        }
    };
}
pub(super) use with_kinds;

/// A kind of replicated object.
pub trait Object: Clone + PartialEq {
    type Id: ObjectId<Object = Self>;
    /// How much one object counts toward the size of a log entry, where a task weighs 1.
    const WEIGHT: usize;
    /// The position of this kind among the writes of a log entry.
    const ORDER: u8;

    fn id(&self) -> Self::Id;
    fn key(&self) -> ObjectKey;
    fn meta(&self) -> Meta;
    fn meta_mut(&mut self) -> &mut Meta;
    fn get(tables: &Tables, id: Self::Id) -> Option<&Arc<Self>>;
    /// Sets or removes an object, and returns the previous one.
    fn set(tables: &mut Tables, id: Self::Id, object: Option<Arc<Self>>) -> Option<Arc<Self>>;
    fn change(difference: Difference<Self>) -> Change;
    /// Returns the log's record of replacing `before` with `after`.
    fn write(tables: &Tables, before: Option<&Self>, after: &Arc<Self>) -> Write;
}

/// The ID of a replicated object. It lets the compiler infer an object's kind from its ID.
pub trait ObjectId: Copy {
    type Object: Object<Id = Self>;
}

impl ObjectId for () {
    type Object = Cluster;
}

impl ObjectId for TaskId {
    type Object = Task;
}

/// Implements the methods of [`Object`] that are the same for every kind.
macro_rules! common_methods {
    ($kind:ident) => {
        fn meta(&self) -> Meta {
            self.meta
        }

        fn meta_mut(&mut self) -> &mut Meta {
            &mut self.meta
        }

        fn change(difference: Difference<Self>) -> Change {
            Change::$kind(difference)
        }
    };
}

macro_rules! define_kinds {
    ($($(#[$serde:meta])* $kind:ident($id:ident) {
        list: $list:literal, get: $get:ident, all: $all:ident, set: $set:ident, weight: $weight:ident, order: $order:literal
    })+) => {
        /// Identifies an object of any kind.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
        pub enum ObjectKey {
            Cluster,
            $($(#[$serde])* $kind(model::$id),)+
            Task(TaskId),
        }

        $(impl ObjectId for model::$id {
            type Object = model::$kind;
        })+

        $(impl Object for model::$kind {
            type Id = model::$id;
            const WEIGHT: usize = limits::$weight;
            const ORDER: u8 = $order;

            common_methods!($kind);

            fn id(&self) -> Self::Id {
                self.id
            }

            fn key(&self) -> ObjectKey {
                ObjectKey::$kind(self.id)
            }

            fn get(tables: &Tables, id: Self::Id) -> Option<&Arc<Self>> {
                tables.$get(id)
            }

            fn set(tables: &mut Tables, id: Self::Id, object: Option<Arc<Self>>) -> Option<Arc<Self>> {
                tables.$set(id, object)
            }

            fn write(_: &Tables, before: Option<&Self>, after: &Arc<Self>) -> Write {
                Write::$kind { expected: before.map(|object| object.meta.version), object: after.clone() }
            }
        })+

        impl Tables {
            /// Returns the version of an object, or `None` if it does not exist.
            #[must_use]
            pub fn version(&self, key: ObjectKey) -> Option<Version> {
                match key {
                    ObjectKey::Cluster => self.cluster().map(|object| object.meta.version),
                    $(ObjectKey::$kind(id) => self.$get(id).map(|object| object.meta.version),)+
                    ObjectKey::Task(id) => self.task(id).map(|object| object.meta.version),
                }
            }

            /// Removes an object. Returns `None` if it does not exist.
            pub(super) fn remove(&mut self, key: ObjectKey) -> Option<Change> {
                match key {
                    ObjectKey::Cluster => self.take::<Cluster>(()),
                    $(ObjectKey::$kind(id) => self.take::<model::$kind>(id),)+
                    ObjectKey::Task(id) => self.take::<Task>(id),
                }
            }

            /// Returns the changes that create every object, each after those that it refers to.
            #[must_use]
            pub fn creations(&self) -> Vec<Change> {
                let mut changes: Vec<Change> = self.cluster().into_iter().map(Change::creation).collect();
                $(changes.extend(self.$all().map(Change::creation));)+
                changes.sort_by_key(Change::rank);
                changes.extend(self.tasks().map(Change::creation));
                changes
            }
        }
    };
}
with_kinds!(define_kinds);

impl Object for Cluster {
    type Id = ();
    const WEIGHT: usize = limits::SERVICE_WEIGHT;
    const ORDER: u8 = 0;

    common_methods!(Cluster);

    fn id(&self) {}

    fn key(&self) -> ObjectKey {
        ObjectKey::Cluster
    }

    fn get(tables: &Tables, (): ()) -> Option<&Arc<Self>> {
        tables.cluster()
    }

    fn set(tables: &mut Tables, (): (), object: Option<Arc<Self>>) -> Option<Arc<Self>> {
        tables.set_cluster(object)
    }

    fn write(_: &Tables, before: Option<&Self>, after: &Arc<Self>) -> Write {
        Write::Cluster {
            expected: before.map(|object| object.meta.version),
            object: after.clone(),
        }
    }
}

impl Object for Task {
    type Id = TaskId;
    const WEIGHT: usize = 1;
    const ORDER: u8 = u8::MAX;

    common_methods!(Task);

    fn id(&self) -> TaskId {
        self.id
    }

    fn key(&self) -> ObjectKey {
        ObjectKey::Task(self.id)
    }

    fn get(tables: &Tables, id: TaskId) -> Option<&Arc<Self>> {
        tables.task(id)
    }

    fn set(tables: &mut Tables, id: TaskId, object: Option<Arc<Self>>) -> Option<Arc<Self>> {
        tables.set_task(id, object)
    }

    fn write(tables: &Tables, before: Option<&Self>, after: &Arc<Self>) -> Write {
        if let Some(patch) = before.and_then(|before| TaskPatch::between(before, after)) {
            return Write::TaskPatch(Box::new(patch));
        }
        let expected = before.map(|task| task.meta.version);
        Write::Task {
            expected,
            record: Box::new(TaskRecord::new(after, tables)),
        }
    }
}
