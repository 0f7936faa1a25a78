//! The leader's view of the store: the committed state plus the changes that it has decided but not yet seen committed.
//!
//! The *open command* collects the changes that will become the next log entry.
//!
//! Only the leader appends to the log, so it knows the index that a write will get and the state that will result.
//! Decisions build on each other in this state. Preparing a command turns them into the difference between the state
//! before and after. The pending state is dropped when leadership ends.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use shoal_proto::model::{Cluster, Timestamp, Version};

use super::command::{Command, Stamp, Write};
use super::services::most_ports;
use super::{Change, Object, ObjectId, ObjectKey, Tables, required};
use crate::limits::PORTS_PER_WEIGHT;

/// A copy of the store that runs ahead of the log.
#[derive(Debug)]
pub struct PendingState {
    tables: Tables,
    /// The log index that the open command will get.
    index: u64,
    now: Timestamp,
    /// The net change of each object in the open command, in the order of their first writes. It is `None` if the
    /// object was created and then removed.
    changes: Vec<Option<Change>>,
    /// Each object's position in `changes`.
    touched: BTreeMap<ObjectKey, usize>,
    /// The changes since the last `take_changes`.
    new_changes: Vec<Change>,
    weight: usize,
    /// Set while a client's request is applied.
    pub(crate) author: Option<Author>,
    authors: BTreeMap<ObjectKey, String>,
}

/// The user on whose behalf changes are made.
#[derive(Debug, Clone)]
pub(crate) struct Author {
    pub(crate) name: String,
    pub(crate) is_admin: bool,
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
        Self {
            tables,
            index: next,
            now,
            changes: Vec::new(),
            touched: BTreeMap::new(),
            new_changes: Vec::new(),
            weight: 0,
            author: None,
            authors: BTreeMap::new(),
        }
    }

    /// Returns a copy on which changes can be tried.
    pub(crate) fn fork(&self) -> Self {
        Self::new(self.tables.clone(), self.index, self.now)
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

    /// Writes an object, unless only its metadata differs from the stored one.
    pub fn put<T: Object>(&mut self, mut object: T) {
        if let Some(stored) = T::get(&self.tables, object.id()) {
            let given_meta = std::mem::replace(object.meta_mut(), stored.meta());
            if **stored == object {
                return;
            }
            *object.meta_mut() = given_meta;
        }
        self.rewrite(object);
    }

    /// Writes an object even if it is unchanged, which raises its version.
    pub(crate) fn rewrite<T: Object>(&mut self, object: T) {
        let stamp = Stamp {
            version: self.version(),
            at: self.now,
        };
        let change = self.tables.put(Arc::new(object), stamp);
        if let Change::Service(service) = &change {
            self.weight += service.after.as_deref().map_or(0, most_ports) / PORTS_PER_WEIGHT;
        }
        self.record(change);
    }

    /// Modifies an object if it exists.
    pub fn change<I: ObjectId>(&mut self, id: I, change: impl FnOnce(&mut I::Object)) {
        if let Some(stored) = I::Object::get(&self.tables, id) {
            let mut object = I::Object::clone(stored);
            change(&mut object);
            self.put(object);
        }
    }

    /// Modifies the cluster object if it exists.
    pub fn change_cluster(&mut self, change: impl FnOnce(&mut Cluster)) {
        self.change((), change);
    }

    /// Removes an object if it exists.
    pub fn remove(&mut self, key: ObjectKey) {
        if let Some(change) = self.tables.remove(key) {
            self.record(change);
        }
    }

    /// Finishes the open command and opens the next. Returns `None` if nothing has changed.
    ///
    /// If a write requires a newer format version than the cluster uses, the command also raises the cluster's version.
    pub fn prepare(&mut self) -> Option<PreparedCommand> {
        let mut changes: Vec<Change> = self.changes.iter().flatten().cloned().collect();
        if changes.is_empty() {
            self.clear_command();
            return None;
        }
        // Tasks stay in the order in which they were written, which makes them neighbours in most indexes.
        changes.sort_by_key(|change| {
            let key = if matches!(change, Change::Task(_)) {
                None
            } else {
                Some(change.key())
            };
            (change.rank(), key)
        });
        let writes: Vec<Write> = changes
            .iter()
            .map(|change| change.difference().write(&self.tables))
            .collect();
        let required = writes.iter().map(required::for_write).max().unwrap_or_default();
        if self
            .tables
            .cluster()
            .is_some_and(|cluster| cluster.format_version < required)
        {
            // Raising the version adds a change to the open command, so prepare it again.
            self.change_cluster(|cluster| cluster.format_version = required);
            return self.prepare();
        }
        self.tables.index = self.index;
        self.index += 1;
        let authors = std::mem::take(&mut self.authors).into_iter().collect();
        self.clear_command();
        Some(PreparedCommand {
            command: Command {
                at: self.now,
                writes,
                authors,
            },
            changes,
        })
    }

    /// Discards the open command and restores the state from before it.
    pub fn revert(&mut self) {
        for position in self.touched.values() {
            if let Some(change) = &self.changes[*position] {
                change.difference().undo(&mut self.tables);
            }
        }
        self.new_changes.clear();
        self.clear_command();
    }

    fn clear_command(&mut self) {
        self.changes = Vec::new();
        self.touched.clear();
        self.authors.clear();
        self.weight = 0;
    }

    /// Skips log indexes that are taken by entries without a command. The open command must be empty.
    pub fn skip_to(&mut self, next: u64) {
        assert!(
            self.is_clean(),
            "the open command's objects are already stamped with its index"
        );
        self.index = next;
    }

    fn record(&mut self, change: Change) {
        // A command contains each object once, however often it changes.
        match self.touched.entry(change.key()) {
            Entry::Vacant(untouched) => {
                self.weight += change.difference().weight();
                untouched.insert(self.changes.len());
                self.changes.push(Some(change.clone()));
            }
            Entry::Occupied(position) => {
                let net = &mut self.changes[*position.into_mut()];
                // The net change leads from the state before the earliest change to the current state.
                let earliest = net.as_ref().unwrap_or(&change);
                *net = earliest.difference().until(&self.tables);
            }
        }
        if let Some(author) = &self.author {
            self.authors.insert(change.key(), author.name.clone());
        }
        self.new_changes.push(change);
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::TaskState;

    use super::super::task_snapshot::sample_task;
    use super::*;

    #[test]
    fn command_has_each_tasks_net_change_in_the_order_of_writing() {
        let [changed, restored, dropped, recreated] = [4, 3, 2, 1].map(sample_task);
        let mut pending = PendingState::new(Tables::default(), 1, Timestamp(0));
        pending.put(restored.clone());
        let mut follower = Tables::default();
        follower.apply(1, pending.prepare().unwrap().command);

        pending.put(changed.clone());
        pending.put(dropped.clone());
        pending.put(recreated.clone());
        for task in [&restored, &dropped, &recreated] {
            pending.remove(task.key());
        }
        pending.put(restored.clone());
        pending.put(recreated.clone());
        pending.change(changed.id, |task| task.desired = TaskState::Remove);

        let prepared = pending.prepare().unwrap();
        let keys: Vec<ObjectKey> = prepared.changes.iter().map(Change::key).collect();
        assert_eq!(keys, [changed.key(), recreated.key(), restored.key()]);
        assert_eq!(follower.apply(2, prepared.command), prepared.changes);
        assert!(follower.tasks().eq(pending.tables().tasks()));
    }
}
