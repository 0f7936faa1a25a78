//! The local volumes and the state of moves on a simulated host. The data of a standalone container is one volume, named
//! after the subject of its moves.
//!
//! A volume's *identity* is a number that stays with its data when that is copied, and tells it from other data under
//! the same name. A *staged* copy is on a host's disk, but is not yet a volume that tasks can use.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{
    DataIdentities, DataIdentity, DataJobId, MountKind, MoveId, MoveSubject, Task, TaskId, Timestamp,
};
use shoal_worker_core::MoveRecord;

use crate::network::HostId;

/// The content of a volume: for each slot, the number of its last write. The key [`IDENTITY`] holds its identity.
pub(crate) type Content = BTreeMap<u64, u64>;

/// The key of a volume's identity in its [`Content`], so that copying the content copies the identity. No slot has it.
pub(crate) const IDENTITY: u64 = u64::MAX;

/// Returns the identity of each volume that has one.
pub(crate) fn identities(copies: &Copies) -> DataIdentities {
    copies
        .iter()
        .filter_map(|(name, content)| Some((name.clone(), identity_of(content)?)))
        .collect()
}

fn identity_of(content: &Content) -> Option<DataIdentity> {
    content.get(&IDENTITY).map(|identity| DataIdentity(*identity as i64))
}

/// Volumes by name.
pub(crate) type Copies = BTreeMap<String, Content>;

/// What is on the host's disk. All of it survives a power loss.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostData {
    /// The visible volumes.
    pub(crate) copies: Copies,
    /// The former identities of volumes that were changed behind the daemon's back. It keeps reporting them until it
    /// examines those volumes again.
    pub(crate) unnoticed: DataIdentities,
    /// The volumes that were removed on purpose.
    pub(crate) removed: Vec<DataIdentity>,
    /// The volumes of each task's container.
    pub(crate) mounts: BTreeMap<TaskId, Vec<VolumeMount>>,
    /// The standalone containers that run. They restart with their host.
    pub(crate) standalone: BTreeSet<String>,
    pub(crate) records: BTreeMap<MoveId, StoredMove>,
    /// The standby copies and the restored ones.
    pub(crate) staged: BTreeMap<DataJobId, Copies>,
    /// The volumes that a restore or a failover has replaced, and the standby copies that have become volumes.
    pub(crate) set_aside: Vec<(String, Content)>,
    /// The backups that this host has made, each with its subject and time. Every host can read them at any time.
    pub(crate) backups: Vec<(String, Timestamp, Copies)>,
    /// Whether this host's backups fail.
    pub(crate) is_storage_full: bool,
}

/// A container's use of a volume.
#[derive(Debug, Clone)]
#[cfg_attr(not(test), expect(dead_code, reason = "only tests write to volumes"))]
pub(crate) struct VolumeMount {
    pub(crate) slot: u64,
    pub(crate) name: String,
    pub(crate) is_writable: bool,
}

impl HostData {
    /// Creates the volumes of a task whose templates are expanded, unless they exist.
    pub(crate) fn create_volumes(&mut self, task: &Task) {
        let mut mounts = Vec::new();
        for mount in &task.spec.container.mounts {
            if let MountKind::Volume { source, .. } = &mount.kind
                && !source.is_empty()
            {
                // A new volume's identity only has to be unique, so derive it from the task and the mount's position.
                let identity = task.id.bits() as u64 ^ mounts.len() as u64;
                self.copies
                    .entry(source.clone())
                    .or_default()
                    .entry(IDENTITY)
                    .or_insert(identity);
                self.examine(source);
                mounts.push(VolumeMount {
                    slot: task.slot,
                    name: source.clone(),
                    is_writable: !mount.read_only,
                });
            }
        }
        if !mounts.is_empty() {
            self.mounts.insert(task.id, mounts);
        }
    }

    /// Makes the daemon look at a volume, which corrects what it reports about it. Returns the volume's identity, or
    /// `None` if it is missing.
    pub(crate) fn examine(&mut self, name: &str) -> Option<DataIdentity> {
        self.unnoticed.remove(name);
        let identity = identity_of(self.copies.get(name)?)?;
        self.removed.retain(|removed| *removed != identity);
        Some(identity)
    }

    /// Removes a volume on purpose.
    pub(crate) fn remove(&mut self, name: &str) -> Option<Content> {
        if let Some(identity) = self.examine(name) {
            self.removed.push(identity);
        }
        self.copies.remove(name)
    }

    /// Returns the volumes that a move transfers, or `None` if one is missing.
    pub(crate) fn copies_of(&self, subject: &MoveSubject) -> Option<Copies> {
        volume_names(subject)
            .into_iter()
            .map(|name| Some((name.clone(), self.copies.get(&name)?.clone())))
            .collect()
    }
}

/// Returns the names of the volumes that a move transfers.
pub(crate) fn volume_names(subject: &MoveSubject) -> Vec<String> {
    let is_standalone = subject.slot().is_none();
    if is_standalone {
        vec![subject.to_string()]
    } else {
        subject.volumes().to_vec()
    }
}

/// A move's durable record.
#[derive(Debug, Clone)]
pub(crate) struct StoredMove {
    pub(crate) record: MoveRecord,
    /// On the target: the volumes that it has received, and that publishing makes visible.
    pub(crate) staged: Copies,
}

/// The transfers that a worker process takes part in.
pub(crate) type Transfers = BTreeMap<MoveId, Transfer>;

/// One end of a transfer.
#[derive(Debug, Clone)]
pub(crate) struct Transfer {
    pub(crate) subject: MoveSubject,
    /// On the target: the source, until the transfer is cancelled.
    pub(crate) source: Option<HostId>,
    /// On the source: the volumes as they were read in the final pass, after the subject had stopped.
    pub(crate) final_pass: Option<Copies>,
}
