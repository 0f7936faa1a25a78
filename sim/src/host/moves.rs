//! The local volumes and the state of moves on a simulated host. The data of a standalone container is one volume, named
//! after the subject of its moves.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::model::{
    DataIdentities, DataIdentity, DataJobId, MountKind, MoveId, MoveSubject, Task, TaskId, Timestamp,
};
use shoal_worker_core::MoveRecord;

use crate::network::HostId;

/// The content of a volume: for each slot, the number of its last write. The key [`IDENTITY`] holds its identity.
pub(crate) type Content = BTreeMap<u64, u64>;

pub(crate) const IDENTITY: u64 = u64::MAX;

pub(crate) fn identities(copies: &Copies) -> DataIdentities {
    let identity =
        |(name, content): (&String, &Content)| Some((name.clone(), DataIdentity(*content.get(&IDENTITY)? as i64)));
    copies.iter().filter_map(identity).collect()
}

/// Volumes by name.
pub(crate) type Copies = BTreeMap<String, Content>;

/// What is on the host's disk. All of it survives a power loss.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostData {
    /// The visible volumes.
    pub(crate) copies: Copies,
    /// What the daemon still reports of volumes that have changed since it examined them.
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

    /// Returns a volume's identity, or `None` if it is missing.
    pub(crate) fn examine(&mut self, name: &str) -> Option<DataIdentity> {
        self.unnoticed.remove(name);
        let identity = DataIdentity(*self.copies.get(name)?.get(&IDENTITY)? as i64);
        self.removed.retain(|removed| *removed != identity);
        Some(identity)
    }

    /// Removes a volume on purpose.
    pub(crate) fn remove(&mut self, name: &str) -> Option<Content> {
        let identity = self.examine(name);
        self.removed.extend(identity);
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

pub(crate) fn volume_names(subject: &MoveSubject) -> Vec<String> {
    if subject.slot().is_some() {
        subject.volumes().to_vec()
    } else {
        vec![subject.to_string()]
    }
}

/// A move's durable record.
#[derive(Debug, Clone)]
pub(crate) struct StoredMove {
    pub(crate) record: MoveRecord,
    /// What is in the target's staging.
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
    /// On the source: what the final pass has read.
    pub(crate) final_pass: Option<Copies>,
}
