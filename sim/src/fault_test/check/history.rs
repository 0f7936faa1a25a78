//! Checks that all managers see the same history of the store.
//!
//! The first manager to apply an entry defines the history, and its changes are checked against the invariants. All
//! others must have the same objects at the same index, which is verified by a digest that each change updates. A
//! manager that restarts or installs a snapshot has its digest recomputed from all objects.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_manager_core::store::Tables;
use shoal_manager_core::{Change, ChangeSet, ObjectKey};
use shoal_proto::codec;
use shoal_proto::model::Task;

use super::Violation;
use super::allocations::CommittedState;
use super::request_log::{RequestLog, is_rolled_back};
use crate::fault_test::client::{AcknowledgedWrite, written_by};
use crate::network::HostId;
use crate::trace::Digest;

/// The history so far, and each manager's position in it.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// The digest after each entry that changed something.
    digests: BTreeMap<u64, u64>,
    committed: CommittedState,
    replicas: BTreeMap<HostId, Replica>,
    /// The last change of each object and the digest of its result. It is cached because every manager makes the same
    /// change.
    changes: BTreeMap<ObjectKey, (Change, Option<u64>)>,
}

/// The digests of one manager's store.
#[derive(Debug, Default)]
struct Replica {
    index: u64,
    /// The wrapping sum of the objects' digests.
    digest: u64,
    objects: BTreeMap<ObjectKey, u64>,
}

impl History {
    /// Returns the latest committed state.
    pub(crate) fn committed(&self) -> &CommittedState {
        &self.committed
    }

    /// Returns the tasks deleted since the last call.
    pub(crate) fn take_deleted(&mut self) -> Vec<Arc<Task>> {
        std::mem::take(&mut self.committed.deleted)
    }

    /// Returns the index of the last entry that changed something.
    pub(crate) fn index(&self) -> u64 {
        self.digests.keys().next_back().copied().unwrap_or(0)
    }

    /// Returns the index of the last entry that changed something on this manager.
    pub(crate) fn index_of(&self, host: HostId) -> Option<u64> {
        self.replicas.get(&host).map(|replica| replica.index)
    }

    /// Checks the store that a manager has started with.
    pub(crate) fn restarted(&mut self, host: HostId, tables: &Tables) -> Result<(), Violation> {
        let mut replica = Replica {
            index: tables.index(),
            ..Replica::default()
        };
        for change in tables.creations() {
            replica.put(change.key(), self.digest_of(&change));
        }
        let outcome = self.compare(host, &mut replica);
        self.replicas.insert(host, replica);
        outcome
    }

    /// Drops a manager that has stopped.
    pub(crate) fn stopped(&mut self, host: HostId) {
        self.replicas.remove(&host);
    }

    /// Checks an entry or snapshot that a manager has applied. The very first one is the swarm's bootstrap.
    pub(crate) fn changed(&mut self, host: HostId, set: &ChangeSet, request_log: &RequestLog) -> Result<(), Violation> {
        let newest = self.index();
        let mut replica = self.replicas.remove(&host).unwrap_or_default();
        let before = replica.index;
        if set.resynced {
            replica = Replica::default();
        }
        replica.index = set.index;
        for change in &set.changes {
            replica.put(change.key(), self.digest_of(change));
        }
        let is_repeated = set.index < before || (set.index == before && !set.resynced);
        // A snapshot never extends the history, except for the bootstrap.
        let is_in_history = (set.resynced && newest > 0) || set.index <= newest;
        let outcome = if is_repeated {
            let found = format!("{host:?} applied entry {} after {before}", set.index);
            Err(Violation {
                invariant: "entries are applied once, in order",
                found,
            })
        } else if is_in_history {
            self.compare(host, &mut replica)
        } else if before != newest {
            let found = format!("{host:?} applied entry {} after {before}, and not {newest}", set.index);
            Err(Violation {
                invariant: "entries are applied once, in order",
                found,
            })
        } else {
            // This manager is the first to apply the entry.
            self.digests.insert(set.index, replica.digest);
            set.changes
                .iter()
                .try_for_each(|change| self.committed.apply(change, request_log))
                .and_then(|()| self.committed.finish_entry())
        };
        self.replicas.insert(host, replica);
        outcome
    }

    /// Returns the digest of the object after a change, or `None` if it was removed.
    fn digest_of(&mut self, change: &Change) -> Option<u64> {
        let key = change.key();
        if let Some((known, digest)) = self.changes.get(&key)
            && known == change
        {
            return *digest;
        }
        let digest = match change {
            Change::Cluster(difference) => difference.after.as_deref().map(digest),
            Change::Node(difference) => difference.after.as_deref().map(digest),
            Change::Network(difference) => difference.after.as_deref().map(digest),
            Change::SecretOrConfig(difference) => difference.after.as_deref().map(digest),
            Change::Volume(difference) => difference.after.as_deref().map(digest),
            Change::Move(difference) => difference.after.as_deref().map(digest),
            Change::StackRevision(difference) => difference.after.as_deref().map(digest),
            Change::RevisionEntry(difference) => difference.after.as_deref().map(digest),
            Change::Home(difference) => difference.after.as_deref().map(digest),
            Change::ProblemRecord(difference) => difference.after.as_deref().map(digest),
            Change::AlertChannel(difference) => difference.after.as_deref().map(digest),
            Change::Silence(difference) => difference.after.as_deref().map(digest),
            Change::FloatingAddress(difference) => difference.after.as_deref().map(digest),
            Change::User(difference) => difference.after.as_deref().map(digest),
            Change::ProjectRecord(difference) => difference.after.as_deref().map(digest),
            Change::MaintenanceRun(difference) => difference.after.as_deref().map(digest),
            Change::StackPolicy(difference) => difference.after.as_deref().map(digest),
            Change::BackupRecord(difference) => difference.after.as_deref().map(digest),
            Change::Certificate(difference) => difference.after.as_deref().map(digest),
            Change::VolumeRecord(difference) => difference.after.as_deref().map(digest),
            Change::Service(difference) => difference.after.as_deref().map(digest),
            Change::Task(difference) => difference.after.as_deref().map(digest),
        };
        self.changes.insert(key, (change.clone(), digest));
        digest
    }

    /// Checks that a manager's store equals the others' at the same index. Also moves the replica's index back to the
    /// last entry that changed something.
    fn compare(&self, host: HostId, replica: &mut Replica) -> Result<(), Violation> {
        let (index, digest) = self
            .digests
            .range(..=replica.index)
            .next_back()
            .map_or((0, 0), |(at, value)| (*at, *value));
        let at = replica.index;
        replica.index = index;
        if replica.digest == digest {
            return Ok(());
        }
        let found = format!("{host:?} has a different state than the others had at entry {at}");
        Err(Violation {
            invariant: "same state at the same index",
            found,
        })
    }

    /// Checks that the latest state still reflects a write that was acknowledged at `index`.
    pub(crate) fn check_acknowledged(&self, write: &AcknowledgedWrite, index: u64) -> Result<(), Violation> {
        let kept = match write {
            AcknowledgedWrite::Service { name, operation } => self
                .committed
                .service_named(name)
                .is_some_and(|service| written_by(&service.spec.labels) >= *operation || is_rolled_back(service)),
            AcknowledgedWrite::ServiceRemoved { name } => self.committed.was_removed(name),
            AcknowledgedWrite::Node { node, operation } => self
                .committed
                .nodes
                .get(node)
                .is_some_and(|node| written_by(&node.spec.labels) >= *operation),
        };
        if kept {
            return Ok(());
        }
        let found = format!(
            "{write:?} was acknowledged at entry {index}, but does not hold at entry {}",
            self.index()
        );
        Err(Violation {
            invariant: "every acknowledged write is committed",
            found,
        })
    }
}

impl Replica {
    /// Sets the digest of an object. `None` means that it was removed.
    fn put(&mut self, key: ObjectKey, digest: Option<u64>) {
        let before = match digest {
            Some(digest) => self.objects.insert(key, digest),
            None => self.objects.remove(&key),
        };
        self.digest = self
            .digest
            .wrapping_sub(before.unwrap_or(0))
            .wrapping_add(digest.unwrap_or(0));
    }
}

fn digest<T: serde::Serialize>(object: &T) -> u64 {
    let mut digest = Digest::new();
    // An object that cannot be encoded could not have come through the log.
    digest.bytes(&codec::encode(object).unwrap_or_default());
    digest.value()
}
