//! Describes how one object changes, and implements what the store does with a change of any kind of object: ordering
//! it, applying it, undoing it and writing it to the log.

use std::sync::Arc;

use shoal_proto::model::{self, Cluster, Task};

use super::Tables;
use super::command::{Stamp, Write};
use super::kinds::{Object, ObjectKey, with_kinds};

/// An object before and after a change. At least one of the two is set.
#[derive(Debug, Clone, PartialEq)]
pub struct Difference<T> {
    /// `None` if the object was created.
    pub before: Option<Arc<T>>,
    /// `None` if the object was removed.
    pub after: Option<Arc<T>>,
}

impl<T> Difference<T> {
    /// Returns the ID, or another fixed property, of the changed object.
    pub(crate) fn id<I>(&self, id: impl Fn(&T) -> I) -> Option<I> {
        self.after.as_ref().or(self.before.as_ref()).map(|object| id(object))
    }
}

macro_rules! define_change {
    ($($(#[$serde:meta])* $kind:ident($id:ident) $row:tt)+) => {
        /// One object's change.
        #[derive(Debug, Clone, PartialEq)]
        pub enum Change {
            Cluster(Difference<Cluster>),
            $($kind(Difference<model::$kind>),)+
            Task(Difference<Task>),
        }

        impl Change {
            pub(super) fn difference(&self) -> &dyn AnyDifference {
                match self {
                    Self::Cluster(difference) => difference,
                    $(Self::$kind(difference) => difference,)+
                    Self::Task(difference) => difference,
                }
            }
        }
    };
}
with_kinds!(define_change);

impl Change {
    /// Returns the key of the changed object.
    #[must_use]
    pub fn key(&self) -> ObjectKey {
        self.difference().key()
    }

    pub(super) fn creation<T: Object>(object: &Arc<T>) -> Self {
        T::change(Difference {
            before: None,
            after: Some(object.clone()),
        })
    }

    /// Orders the changes of a log entry: removals first, to free names, and then each object after those that it
    /// refers to.
    pub(super) fn rank(&self) -> i16 {
        self.difference().rank()
    }
}

/// A [`Difference`] of any kind.
pub(super) trait AnyDifference {
    fn key(&self) -> ObjectKey;
    fn rank(&self) -> i16;
    fn weight(&self) -> usize;
    /// Stores the object as it is after the change.
    fn redo(&self, tables: &mut Tables);
    /// Stores the object as it was before the change.
    fn undo(&self, tables: &mut Tables);
    /// Combines this change with all later ones in `tables`. Returns `None` if the object was created and then removed.
    fn until(&self, tables: &Tables) -> Option<Change>;
    /// Returns the log's record of the change. `tables` must include it.
    fn write(&self, tables: &Tables) -> Write;
}

impl<T: Object> AnyDifference for Difference<T> {
    fn key(&self) -> ObjectKey {
        // A difference always has an object, so the fallback is never used.
        self.id(T::key).unwrap_or(ObjectKey::Cluster)
    }

    fn rank(&self) -> i16 {
        let order = i16::from(T::ORDER);
        // Removals get negative ranks in reverse order, so an object is removed before those that it refers to.
        if self.after.is_some() { order } else { -1 - order }
    }

    fn weight(&self) -> usize {
        T::WEIGHT
    }

    fn redo(&self, tables: &mut Tables) {
        if let Some(id) = self.id(T::id) {
            T::set(tables, id, self.after.clone());
        }
    }

    fn undo(&self, tables: &mut Tables) {
        if let Some(id) = self.id(T::id) {
            T::set(tables, id, self.before.clone());
        }
    }

    fn until(&self, tables: &Tables) -> Option<Change> {
        let after = T::get(tables, self.id(T::id)?).cloned();
        let has_object = self.before.is_some() || after.is_some();
        has_object.then(|| {
            T::change(Difference {
                before: self.before.clone(),
                after,
            })
        })
    }

    fn write(&self, tables: &Tables) -> Write {
        let before = self.before.as_deref();
        match &self.after {
            Some(after) => T::write(tables, before, after),
            None => Write::Remove {
                key: self.key(),
                expected: before.map(|object| object.meta().version),
            },
        }
    }
}

impl Tables {
    /// Creates or replaces an object, with the version and time of the stamp.
    pub(super) fn put<T: Object>(&mut self, mut object: Arc<T>, stamp: Stamp) -> Change {
        let meta = Arc::make_mut(&mut object).meta_mut();
        meta.version = stamp.version;
        meta.updated_at = stamp.at;
        let before = T::set(self, object.id(), Some(object.clone()));
        T::change(Difference {
            before,
            after: Some(object),
        })
    }

    /// Removes an object. Returns `None` if it does not exist.
    pub(super) fn take<T: Object>(&mut self, id: T::Id) -> Option<Change> {
        let before = T::set(self, id, None)?;
        Some(T::change(Difference {
            before: Some(before),
            after: None,
        }))
    }
}

/// The changes made by one log entry.
#[derive(Debug, Clone, PartialEq)]
pub struct ChangeSet {
    /// The entry's index.
    pub index: u64,
    /// A snapshot replaced the log. The changes then create every existing object, and any object not among them has
    /// been removed.
    pub resynced: bool,
    pub changes: Vec<Change>,
    /// Who asked for the changes, sorted by object.
    pub authors: Vec<(ObjectKey, String)>,
}
