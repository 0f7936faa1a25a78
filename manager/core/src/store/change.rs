//! What the store needs to know about a change of any kind: its key, its earlier version and its order in a command.

use shoal_proto::model::Version;

use crate::ObjectKey;
use crate::output::{Change, Difference};

/// Orders changes: removals first, to free names, and then objects before those that depend on them.
pub(super) fn rank(change: &Change) -> u8 {
    match change {
        Change::Task(it) if it.after.is_none() => 0,
        Change::Service(it) if it.after.is_none() => 1,
        Change::Node(it) if it.after.is_none() => 2,
        Change::Network(it) if it.after.is_none() => 3,
        Change::SecretOrConfig(it) if it.after.is_none() => 4,
        Change::Volume(it) if it.after.is_none() => 4,
        Change::Cluster(_) => 5,
        Change::Network(_) => 6,
        Change::Node(_) => 7,
        Change::SecretOrConfig(_) | Change::Volume(_) => 8,
        Change::Service(_) => 9,
        Change::Task(_) => 10,
        Change::Move(_) => 11,
    }
}

impl<T> Difference<T> {
    fn has_object(&self) -> bool {
        self.before.is_some() || self.after.is_some()
    }
}

impl Change {
    /// Returns the key of the changed object.
    #[must_use]
    pub fn key(&self) -> ObjectKey {
        fn id<T, I>(it: &Difference<T>, id: impl Fn(&T) -> I, key: impl Fn(I) -> ObjectKey) -> ObjectKey {
            // A `Difference` always has an object, so the fallback is never used.
            it.id(id).map_or(ObjectKey::Cluster, key)
        }
        match self {
            Change::Cluster(_) => ObjectKey::Cluster,
            Change::Node(it) => id(it, |node| node.id, ObjectKey::Node),
            Change::Network(it) => id(it, |network| network.id, ObjectKey::Network),
            Change::SecretOrConfig(it) => id(it, |secret_or_config| secret_or_config.id, ObjectKey::SecretOrConfig),
            Change::Volume(it) => id(it, |volume| volume.id, ObjectKey::Volume),
            Change::Move(it) => id(it, |object| object.id, ObjectKey::Move),
            Change::Service(it) => id(it, |service| service.id, ObjectKey::Service),
            Change::Task(it) => id(it, |task| task.id, ObjectKey::Task),
        }
    }

    pub(super) fn version_before(&self) -> Option<Version> {
        match self {
            Change::Cluster(it) => it.before.as_ref().map(|object| object.meta.version),
            Change::Node(it) => it.before.as_ref().map(|object| object.meta.version),
            Change::Network(it) => it.before.as_ref().map(|object| object.meta.version),
            Change::SecretOrConfig(it) => it.before.as_ref().map(|object| object.meta.version),
            Change::Volume(it) => it.before.as_ref().map(|object| object.meta.version),
            Change::Move(it) => it.before.as_ref().map(|object| object.meta.version),
            Change::Service(it) => it.before.as_ref().map(|object| object.meta.version),
            Change::Task(it) => it.before.as_ref().map(|object| object.meta.version),
        }
    }

    pub(super) fn has_object(&self) -> bool {
        match self {
            Change::Cluster(it) => it.has_object(),
            Change::Node(it) => it.has_object(),
            Change::Network(it) => it.has_object(),
            Change::SecretOrConfig(it) => it.has_object(),
            Change::Volume(it) => it.has_object(),
            Change::Move(it) => it.has_object(),
            Change::Service(it) => it.has_object(),
            Change::Task(it) => it.has_object(),
        }
    }
}
