//! The leader's view of the store: the committed state plus the changes that it has decided but not yet seen committed.
//!
//! Only the leader appends to the log, so it knows the index that a write will get and the state that will result.
//! Decisions build on each other in this state. Preparing a command turns them into the difference between the state
//! before and after. The pending state is dropped when leadership ends.

use std::sync::Arc;

use shoal_collections::{Entry, SortedMap};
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
    /// The first change of each object in the open command, which holds its value before the command.
    touched: SortedMap<ObjectKey, Change>,
    /// The changes since the last `take_changes`.
    new_changes: Vec<Change>,
    weight: usize,
    /// Set while a client's request is applied.
    pub(crate) author: Option<Author>,
    authors: SortedMap<ObjectKey, String>,
}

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
            touched: SortedMap::new(),
            new_changes: Vec::new(),
            weight: 0,
            author: None,
            authors: SortedMap::new(),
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
            let own = std::mem::replace(object.meta_mut(), stored.meta());
            if **stored == object {
                return;
            }
            *object.meta_mut() = own;
        }
        self.rewrite(object);
    }

    /// Writes an object even if it is unchanged, which raises its version.
    pub(crate) fn rewrite<T: Object>(&mut self, object: T) {
        let stamp = Stamp { version: self.version(), at: self.now };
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
        let touched = std::mem::take(&mut self.touched);
        self.weight = 0;
        let mut changes: Vec<Change> =
            touched.values().filter_map(|first| first.difference().until(&self.tables)).collect();
        if changes.is_empty() {
            self.authors.clear();
            return None;
        }
        changes.sort_by_key(Change::rank);
        let writes: Vec<Write> = changes.iter().map(|change| change.difference().write(&self.tables)).collect();
        let required = writes.iter().map(required::for_write).max().unwrap_or_default();
        if self.tables.cluster().is_some_and(|cluster| cluster.format_version < required) {
            self.touched = touched;
            self.change_cluster(|cluster| cluster.format_version = required);
            return self.prepare();
        }
        self.tables.index = self.index;
        self.index += 1;
        let authors = std::mem::take(&mut self.authors).into_iter().collect();
        Some(PreparedCommand { command: Command { at: self.now, writes, authors }, changes })
    }

    /// Discards the open command and restores the state from before it.
    pub fn revert(&mut self) {
        for first in std::mem::take(&mut self.touched).into_values() {
            first.difference().undo(&mut self.tables);
        }
        self.new_changes.clear();
        self.authors.clear();
        self.weight = 0;
    }

    /// Skips log indexes that are taken by entries without a command. The open command must be empty.
    pub fn skip_to(&mut self, next: u64) {
        assert!(self.is_clean(), "the open command's objects are already stamped with its index");
        self.index = next;
    }

    fn record(&mut self, change: Change) {
        // A command contains each object once, however often it changes.
        if let Entry::Vacant(untouched) = self.touched.entry(change.key()) {
            self.weight += change.difference().weight();
            untouched.insert(change.clone());
        }
        if let Some(author) = &self.author {
            self.authors.insert(change.key(), author.name.clone());
        }
        self.new_changes.push(change);
    }
}
