//! The leader's view of the store: the committed state plus the changes that it has decided but not yet seen committed.
//!
//! Only the leader appends to the log, so it knows the index that a write will get and the state that will result.
//! Decisions build on each other in this state. Preparing a command turns them into the difference between the state
//! before and after. The pending state is dropped when leadership ends.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use shoal_proto::model::{
    Cluster, Meta, Move, Network, NetworkId, Node, NodeId, SecretOrConfig, Service, ServiceId, Task, TaskId, Timestamp,
    Version, Volume, VolumeId,
};

use super::Tables;
use super::change::rank;
use super::command::{Command, Stamp, TaskPatch, TaskRecord, Write};
use super::services::most_ports;
use crate::ObjectKey;
use crate::limits::{NODE_WEIGHT, PORTS_PER_WEIGHT, SECRET_OR_CONFIG_WEIGHT, SERVICE_WEIGHT};
use crate::output::{Change, Difference};
use crate::versions::required;

/// A copy of the store that runs ahead of the log.
#[derive(Debug)]
pub struct PendingState {
    tables: Tables,
    /// The log index that the open command will get.
    index: u64,
    now: Timestamp,
    /// The objects that the open command changes, with their values before it.
    touched: BTreeMap<ObjectKey, Stored>,
    /// The changes since the last `take_changes`.
    new_changes: Vec<Change>,
    weight: usize,
}

/// An optional object of any kind.
#[derive(Debug, Clone)]
enum Stored {
    Cluster(Option<Arc<Cluster>>),
    Node(Option<Arc<Node>>),
    Network(Option<Arc<Network>>),
    SecretOrConfig(Option<Arc<SecretOrConfig>>),
    Volume(Option<Arc<Volume>>),
    Move(Option<Arc<Move>>),
    Service(Option<Arc<Service>>),
    Task(Option<Arc<Task>>),
}

/// A finished command and the changes that it makes.
#[derive(Debug)]
pub struct PreparedCommand {
    /// The command to propose.
    pub command: Command,
    /// The changes to apply to the store once the command is committed.
    pub changes: Vec<Change>,
}

impl PendingState {
    /// Starts from `tables`, which must reflect all entries before index `next`.
    #[must_use]
    pub fn new(tables: Tables, next: u64, now: Timestamp) -> Self {
        Self { tables, index: next, now, touched: BTreeMap::new(), new_changes: Vec::new(), weight: 0 }
    }

    /// Returns the store including the pending changes.
    #[must_use]
    pub fn tables(&self) -> &Tables {
        &self.tables
    }

    /// Returns the leader's time.
    #[must_use]
    pub fn now(&self) -> Timestamp {
        self.now
    }

    pub fn set_now(&mut self, now: Timestamp) {
        self.now = now;
    }

    /// Returns the version that objects written now will have.
    #[must_use]
    pub fn version(&self) -> Version {
        Version(self.index)
    }

    /// Returns the log index that the open command will get.
    #[must_use]
    pub fn index(&self) -> u64 {
        self.index
    }

    /// Returns the size of the open command, where a task weighs 1.
    #[must_use]
    pub fn weight(&self) -> usize {
        self.weight
    }

    /// Returns whether the open command is empty.
    #[must_use]
    pub fn is_clean(&self) -> bool {
        self.touched.is_empty()
    }

    /// Returns the changes since the last call.
    pub fn take_changes(&mut self) -> Vec<Change> {
        std::mem::take(&mut self.new_changes)
    }

    /// Writes the cluster object.
    pub fn put_cluster(&mut self, cluster: Cluster) {
        let after = Some(self.stamp().apply(Arc::new(cluster), |object| &mut object.meta));
        let before = self.tables.set_cluster(after.clone());
        self.record_original(ObjectKey::Cluster, Stored::Cluster(before.clone()));
        self.new_changes.push(Change::Cluster(Difference { before, after }));
    }

    /// Writes a node.
    pub fn put_node(&mut self, mut node: Node) {
        let id = node.id;
        if self.tables.node(id).is_some_and(|old| is_same(old, &mut node, old.meta, |node| &mut node.meta)) {
            return;
        }
        self.rewrite_node(node);
    }

    /// Writes a node even if it is unchanged, which raises its version.
    pub(crate) fn rewrite_node(&mut self, node: Node) {
        let id = node.id;
        let after = Some(self.stamp().apply(Arc::new(node), |object| &mut object.meta));
        let before = self.tables.set_node(id, after.clone());
        self.record_original(ObjectKey::Node(id), Stored::Node(before.clone()));
        self.new_changes.push(Change::Node(Difference { before, after }));
    }

    /// Writes a network.
    pub fn put_network(&mut self, mut network: Network) {
        let id = network.id;
        if self.tables.network(id).is_some_and(|old| is_same(old, &mut network, old.meta, |it| &mut it.meta)) {
            return;
        }
        let after = Some(self.stamp().apply(Arc::new(network), |object| &mut object.meta));
        let before = self.tables.set_network(id, after.clone());
        self.record_original(ObjectKey::Network(id), Stored::Network(before.clone()));
        self.new_changes.push(Change::Network(Difference { before, after }));
    }

    /// Writes a secret or a config.
    pub fn put_secret_or_config(&mut self, secret_or_config: SecretOrConfig) {
        let id = secret_or_config.id;
        let same = |old: &Arc<SecretOrConfig>| old.kind == secret_or_config.kind && old.spec == secret_or_config.spec;
        if self.tables.secret_or_config(id).is_some_and(same) {
            return;
        }
        let after = Some(self.stamp().apply(Arc::new(secret_or_config), |object| &mut object.meta));
        let before = self.tables.set_secret_or_config(id, after.clone());
        self.record_original(ObjectKey::SecretOrConfig(id), Stored::SecretOrConfig(before.clone()));
        self.new_changes.push(Change::SecretOrConfig(Difference { before, after }));
    }

    /// Writes a cluster volume.
    pub fn put_volume(&mut self, mut volume: Volume) {
        let id = volume.id;
        if self.tables.volume(id).is_some_and(|old| is_same(old, &mut volume, old.meta, |it| &mut it.meta)) {
            return;
        }
        let after = Some(self.stamp().apply(Arc::new(volume), |object| &mut object.meta));
        let before = self.tables.set_volume(id, after.clone());
        self.record_original(ObjectKey::Volume(id), Stored::Volume(before.clone()));
        self.new_changes.push(Change::Volume(Difference { before, after }));
    }

    /// Writes a move.
    pub fn put_move(&mut self, object: Move) {
        let id = object.id;
        let after = Some(self.stamp().apply(Arc::new(object), |object| &mut object.meta));
        let before = self.tables.set_move(id, after.clone());
        self.record_original(ObjectKey::Move(id), Stored::Move(before.clone()));
        self.new_changes.push(Change::Move(Difference { before, after }));
    }

    /// Writes a service.
    pub fn put_service(&mut self, mut service: Service) {
        let id = service.id;
        if self.tables.service(id).is_some_and(|old| is_same(old, &mut service, old.meta, |it| &mut it.meta)) {
            return;
        }
        self.rewrite_service(service);
    }

    /// Writes a service even if it is unchanged, which raises its version.
    pub(crate) fn rewrite_service(&mut self, service: Service) {
        let id = service.id;
        self.weight += most_ports(&service) / PORTS_PER_WEIGHT;
        let after = Some(self.stamp().apply(Arc::new(service), |object| &mut object.meta));
        let before = self.tables.set_service(id, after.clone());
        self.record_original(ObjectKey::Service(id), Stored::Service(before.clone()));
        self.new_changes.push(Change::Service(Difference { before, after }));
    }

    /// Writes a task. Writing an unchanged object is a no-op.
    pub fn put_task(&mut self, mut task: Task) {
        let id = task.id;
        if self.tables.task(id).is_some_and(|old| is_same(old, &mut task, old.meta, |task| &mut task.meta)) {
            return;
        }
        let after = Some(self.stamp().apply(Arc::new(task), |object| &mut object.meta));
        let before = self.tables.set_task(id, after.clone());
        self.record_original(ObjectKey::Task(id), Stored::Task(before.clone()));
        self.new_changes.push(Change::Task(Difference { before, after }));
    }

    /// Removes an object if it exists.
    pub fn remove(&mut self, key: ObjectKey) {
        if self.tables.version(key).is_none() {
            return;
        }
        let change = self.tables.remove(key);
        let before = match &change {
            Change::Cluster(it) => Stored::Cluster(it.before.clone()),
            Change::Node(it) => Stored::Node(it.before.clone()),
            Change::Network(it) => Stored::Network(it.before.clone()),
            Change::SecretOrConfig(it) => Stored::SecretOrConfig(it.before.clone()),
            Change::Volume(it) => Stored::Volume(it.before.clone()),
            Change::Move(it) => Stored::Move(it.before.clone()),
            Change::Service(it) => Stored::Service(it.before.clone()),
            Change::Task(it) => Stored::Task(it.before.clone()),
        };
        self.record_original(key, before);
        self.new_changes.push(change);
    }

    /// Finishes the open command and opens the next. Returns `None` if nothing has changed.
    ///
    /// If a write requires a newer format version than the cluster uses, the command also raises the cluster's version.
    pub fn prepare(&mut self) -> Option<PreparedCommand> {
        let touched = std::mem::take(&mut self.touched);
        self.weight = 0;
        let mut changes: Vec<Change> =
            touched.iter().filter_map(|(key, before)| self.change(*key, before.clone())).collect();
        if changes.is_empty() {
            return None;
        }
        changes.sort_by_key(rank);
        let writes: Vec<Write> = changes.iter().map(|change| self.write_of(change)).collect();
        let required = writes.iter().map(required::for_write).max().unwrap_or_default();
        if self.tables.cluster().is_some_and(|cluster| cluster.format_version < required) {
            self.touched = touched;
            self.change_cluster(|cluster| cluster.format_version = required);
            return self.prepare();
        }
        self.tables.index = self.index;
        self.index += 1;
        Some(PreparedCommand { command: Command { at: self.now, writes }, changes })
    }

    /// Discards the open command and restores the state from before it.
    pub fn revert(&mut self) {
        for (key, before) in std::mem::take(&mut self.touched) {
            match (key, before) {
                (ObjectKey::Node(id), Stored::Node(before)) => drop(self.tables.set_node(id, before)),
                (ObjectKey::Network(id), Stored::Network(before)) => drop(self.tables.set_network(id, before)),
                (ObjectKey::SecretOrConfig(id), Stored::SecretOrConfig(before)) => {
                    drop(self.tables.set_secret_or_config(id, before))
                }
                (ObjectKey::Volume(id), Stored::Volume(before)) => drop(self.tables.set_volume(id, before)),
                (ObjectKey::Move(id), Stored::Move(before)) => drop(self.tables.set_move(id, before)),
                (ObjectKey::Service(id), Stored::Service(before)) => drop(self.tables.set_service(id, before)),
                (ObjectKey::Task(id), Stored::Task(before)) => drop(self.tables.set_task(id, before)),
                (_, Stored::Cluster(before)) => drop(self.tables.set_cluster(before)),
                (_, _) => debug_assert!(false, "an object is recorded under a key of its own kind"),
            }
        }
        self.new_changes.clear();
        self.weight = 0;
    }

    /// Skips log indexes that are taken by entries without a command. The open command must be empty.
    pub fn skip_to(&mut self, next: u64) {
        assert!(self.is_clean(), "the open command's objects are already stamped with its index");
        self.index = next;
    }

    fn stamp(&self) -> Stamp {
        Stamp { version: Version(self.index), at: self.now }
    }

    fn record_original(&mut self, key: ObjectKey, before: Stored) {
        // A command contains each object once, however often it changes.
        let Entry::Vacant(untouched) = self.touched.entry(key) else { return };
        untouched.insert(before);
        self.weight += match key {
            ObjectKey::Service(_) | ObjectKey::Network(_) | ObjectKey::Volume(_) | ObjectKey::Cluster => SERVICE_WEIGHT,
            ObjectKey::SecretOrConfig(_) => SECRET_OR_CONFIG_WEIGHT,
            ObjectKey::Node(_) | ObjectKey::Move(_) => NODE_WEIGHT,
            ObjectKey::Task(_) => 1,
        };
    }

    /// Returns the net change of an object, or `None` if it was created and then removed.
    fn change(&self, key: ObjectKey, before: Stored) -> Option<Change> {
        let tables = &self.tables;
        let change = match (key, before) {
            (ObjectKey::Cluster, Stored::Cluster(before)) => {
                Change::Cluster(Difference { before, after: tables.cluster().cloned() })
            }
            (ObjectKey::Node(id), Stored::Node(before)) => {
                Change::Node(Difference { before, after: tables.node(id).cloned() })
            }
            (ObjectKey::Network(id), Stored::Network(before)) => {
                Change::Network(Difference { before, after: tables.network(id).cloned() })
            }
            (ObjectKey::SecretOrConfig(id), Stored::SecretOrConfig(before)) => {
                Change::SecretOrConfig(Difference { before, after: tables.secret_or_config(id).cloned() })
            }
            (ObjectKey::Volume(id), Stored::Volume(before)) => {
                Change::Volume(Difference { before, after: tables.volume(id).cloned() })
            }
            (ObjectKey::Move(id), Stored::Move(before)) => {
                Change::Move(Difference { before, after: tables.move_by_id(id).cloned() })
            }
            (ObjectKey::Service(id), Stored::Service(before)) => {
                Change::Service(Difference { before, after: tables.service(id).cloned() })
            }
            (ObjectKey::Task(id), Stored::Task(before)) => {
                Change::Task(Difference { before, after: tables.task(id).cloned() })
            }
            _ => return None,
        };
        change.has_object().then_some(change)
    }

    fn write_of(&self, change: &Change) -> Write {
        fn version<T>(object: Option<&Arc<T>>, of: impl Fn(&T) -> Version) -> Option<Version> {
            object.map(|object| of(object))
        }
        match change {
            Change::Cluster(Difference { before, after: Some(object) }) => {
                Write::Cluster { expected: version(before.as_ref(), |it| it.meta.version), object: object.clone() }
            }
            Change::Node(Difference { before, after: Some(object) }) => {
                Write::Node { expected: version(before.as_ref(), |it| it.meta.version), object: object.clone() }
            }
            Change::Network(Difference { before, after: Some(object) }) => {
                Write::Network { expected: version(before.as_ref(), |it| it.meta.version), object: object.clone() }
            }
            Change::SecretOrConfig(Difference { before, after: Some(object) }) => Write::SecretOrConfig {
                expected: version(before.as_ref(), |it| it.meta.version),
                object: object.clone(),
            },
            Change::Volume(Difference { before, after: Some(object) }) => {
                Write::Volume { expected: version(before.as_ref(), |it| it.meta.version), object: object.clone() }
            }
            Change::Move(Difference { before, after: Some(object) }) => {
                Write::Move { expected: version(before.as_ref(), |it| it.meta.version), object: object.clone() }
            }
            Change::Service(Difference { before, after: Some(object) }) => {
                Write::Service { expected: version(before.as_ref(), |it| it.meta.version), object: object.clone() }
            }
            Change::Task(Difference { before, after: Some(task) }) => {
                let patch = before.as_ref().and_then(|before| TaskPatch::between(before, task));
                let whole = || Write::Task {
                    expected: version(before.as_ref(), |it| it.meta.version),
                    record: Box::new(TaskRecord::new(task, &self.tables)),
                };
                patch.map_or_else(whole, |patch| Write::TaskPatch(Box::new(patch)))
            }
            removed => Write::Remove { key: removed.key(), expected: removed.version_before() },
        }
    }
}

/// Returns whether two versions of an object are equal apart from their metadata.
fn is_same<T: PartialEq>(old: &Arc<T>, new: &mut T, old_meta: Meta, meta: impl Fn(&mut T) -> &mut Meta) -> bool {
    let own = std::mem::replace(meta(new), old_meta);
    let is_same = **old == *new;
    *meta(new) = own;
    is_same
}

/// Helpers that modify an object in place. Each does nothing if the object does not exist.
impl PendingState {
    pub fn change_task(&mut self, id: TaskId, change: impl FnOnce(&mut Task)) {
        if let Some(task) = self.tables.task(id) {
            let mut task = (**task).clone();
            change(&mut task);
            self.put_task(task);
        }
    }

    pub fn change_cluster(&mut self, change: impl FnOnce(&mut Cluster)) {
        if let Some(cluster) = self.tables.cluster() {
            let mut cluster = (**cluster).clone();
            change(&mut cluster);
            self.put_cluster(cluster);
        }
    }

    pub fn change_node(&mut self, id: NodeId, change: impl FnOnce(&mut Node)) {
        if let Some(node) = self.tables.node(id) {
            let mut node = (**node).clone();
            change(&mut node);
            self.put_node(node);
        }
    }

    pub fn change_service(&mut self, id: ServiceId, change: impl FnOnce(&mut Service)) {
        if let Some(service) = self.tables.service(id) {
            let mut service = (**service).clone();
            change(&mut service);
            self.put_service(service);
        }
    }

    pub fn change_volume(&mut self, id: VolumeId, change: impl FnOnce(&mut Volume)) {
        if let Some(volume) = self.tables.volume(id) {
            let mut volume = (**volume).clone();
            change(&mut volume);
            self.put_volume(volume);
        }
    }

    pub fn change_network(&mut self, id: NetworkId, change: impl FnOnce(&mut Network)) {
        if let Some(network) = self.tables.network(id) {
            let mut network = (**network).clone();
            change(&mut network);
            self.put_network(network);
        }
    }
}
