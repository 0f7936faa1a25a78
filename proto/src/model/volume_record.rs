//! The managers' records of where local volumes are, and the nodes' reports of the volumes that they have.
//!
//! A *copy* is the volume of one name on one node. Its *user* is the slot (a service's replica) that mounts it.
//! docs/internals/volume-records.md describes when records are created, changed and dropped.

use std::collections::{BTreeMap, VecDeque};
use std::fmt;

use serde::{Deserialize, Serialize};
use shoal_syntax::label::{self, LabelError};

use super::{Labels, Meta, NodeId, ServiceId, Timestamp, VolumeRecordId};

/// When a task may start on a node that does not have its local volumes. Later variants are stricter. Each variant
/// names the label's value, and the condition under which the task may start elsewhere.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum WaitForVolumes {
    /// `false`: if their node is down or drained, or the task no longer fits there.
    No,
    /// `true`: if their node has been removed from the swarm.
    UntilNodeRemoved,
    /// `always`: only if their records have been dropped.
    Always,
}

impl WaitForVolumes {
    /// Returns the setting among the labels, if there is one.
    pub fn from_labels(labels: &Labels) -> Result<Option<Self>, LabelError> {
        label::exact(labels, label::WAIT_FOR_VOLUMES, |text| match text {
            "false" => Some(Self::No),
            "true" => Some(Self::UntilNodeRemoved),
            "always" => Some(Self::Always),
            _ => None,
        })
    }
}

/// Identifies the data in a volume or a directory, so that a replacement is detected. It survives moves, restores and
/// failovers of a volume.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DataIdentity(pub i64);

/// Identities by the name of their volume or tree.
pub type DataIdentities = BTreeMap<String, DataIdentity>;

/// One copy of a named local volume, and one slot that has used it. A copy that several slots share has several records.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    pub id: VolumeRecordId,
    pub meta: Meta,
    /// The volume's name, with templates expanded.
    pub name: String,
    /// The node may have been removed from the swarm.
    pub node: NodeId,
    /// The node's host name when the record was written.
    pub hostname: String,
    /// `None` for a volume that the node already had when it first reported its volumes.
    pub user: Option<VolumeUser>,
    /// A task of the slot has mounted the volume writable, or the volume's history is unknown.
    pub is_written: bool,
    /// False once the slot has been assigned to another node without this copy.
    pub is_current: bool,
    /// The host's directory or block device that holds the data, if that is not in the data root.
    pub device: Option<String>,
    /// `None` until the node has reported it, and for a volume that the slot only reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub identity: Option<DataIdentity>,
    /// Set while the node does not find the data with that identity.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub fault: Option<VolumeFault>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeFault {
    Missing,
    /// Other data is in its place, such as the empty mount point of a disk that is not mounted.
    Replaced,
}

/// Completes a sentence about the volume.
impl fmt::Display for VolumeFault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Missing => "is missing",
            Self::Replaced => "has been replaced, or its disk is not mounted",
        })
    }
}

impl VolumeRecord {
    /// Returns whether this copy holds data that its slot has written and no longer sees.
    #[must_use]
    pub fn is_left_behind(&self) -> bool {
        self.is_written && !self.is_current
    }
}

/// The slot that uses a volume. It is identified by the service's name, which outlives the service.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUser {
    /// The service that had this name when the record was written.
    pub service: ServiceId,
    pub service_name: String,
    /// That service's stack, or empty if it had none. `None` in a record from before format version 12.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stack: Option<String>,
    /// As in `Task::slot`: zero for a global service.
    pub slot: u64,
}

/// A volume record, with the details that the leader derives from the rest of the swarm's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecordView {
    /// The record, with the node's present host name. A record without a user is shown as current only if the volume
    /// has no other copy.
    pub record: VolumeRecord,
    /// The user as task lists name it, such as `db.1`, or the name of a global service. Empty if there is none.
    pub user_name: String,
    /// The user's service exists, and its spec mounts the volume.
    pub is_in_use: bool,
    pub is_node_removed: bool,
    /// If the copy was left behind or has a fault, says so and gives the commands that resolve it. Otherwise empty.
    pub problem: String,
    /// What the loss of the node would cost, if this is a current copy that has been written. Otherwise empty.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub at_risk: String,
    /// A backup or a standby copy has the writes before this time.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub safe_until: Option<Timestamp>,
    /// The commands that start the user from its standby copy or a backup. Empty if it has neither.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub recovery: String,
    /// The user waits for the copy even if its node is removed.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub always_waits: bool,
}

/// What the managers tell a node about one of its volumes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedVolume {
    /// If set, no task may start on other data.
    pub identity: Option<DataIdentity>,
    /// A service mounts it, although it may have no task.
    pub is_in_use: bool,
}

impl RecordedVolume {
    /// Returns the fault if the node has not found the recorded data. `found` is `None` if the volume is missing. A
    /// volume without a recorded identity never has a fault.
    #[must_use]
    pub fn fault(&self, found: Option<DataIdentity>) -> Option<VolumeFault> {
        match (self.identity?, found) {
            (_, None) => Some(VolumeFault::Missing),
            (expected, Some(found)) if expected != found => Some(VolumeFault::Replaced),
            (_, Some(_)) => None,
        }
    }
}

/// Where a volume keeps its data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum VolumeStorage {
    /// In the node's data root.
    DataRoot,
    /// In a directory, a block device or a plugin, which other nodes may or may not reach.
    Host,
    /// On a network share or in memory, so that no node is better than another.
    Anywhere,
}

impl VolumeStorage {
    /// Classifies a volume of the `local` driver by its options.
    #[must_use]
    pub fn from_options(options: &Labels) -> Self {
        let option = |key: &str| options.get(key).map_or("", String::as_str);
        let is_bind = option("o").split(',').any(|flag| matches!(flag, "bind" | "rbind"));
        if is_bind || option("device").starts_with("/dev/") {
            Self::Host
        } else if options.contains_key("type") {
            Self::Anywhere
        } else {
            Self::DataRoot
        }
    }
}

/// The most volumes in one report. A volume with an identity counts twice. Even with the longest names, a report of
/// this size stays below the size limit of a message from a worker.
pub const REPORTED_VOLUMES_MAX: usize = 50_000;

/// The most removals that a node remembers. If the managers have missed an older removal, they treat it as a loss of
/// data, and ask the user.
const REPORTED_REMOVALS_MAX: usize = 4096;

/// The named volumes that a node has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeReport {
    pub volumes: BTreeMap<String, VolumeStorage>,
    /// The node has more than [`REPORTED_VOLUMES_MAX`] volumes, or could not read them all.
    pub is_partial: bool,
    /// What the node found when it last examined each volume: after its start, and for each task and snapshot.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub identities: DataIdentities,
    /// The identities of the volumes that were removed or set aside on purpose since the daemon started, oldest first.
    #[serde(default, skip_serializing_if = "VecDeque::is_empty")]
    pub removed: VecDeque<DataIdentity>,
}

impl VolumeReport {
    /// Returns whether reports include a volume of this name. They omit the generated names of anonymous volumes, which
    /// come and go with containers.
    #[must_use]
    pub fn covers(name: &str) -> bool {
        name.len() != 64 || !name.bytes().all(|byte| byte.is_ascii_hexdigit())
    }

    /// Adds a volume, or marks the report as partial if it is full.
    pub fn insert(&mut self, name: &str, storage: VolumeStorage) {
        if self.has_room() {
            self.volumes.insert(name.to_owned(), storage);
        } else {
            self.is_partial = true;
        }
    }

    /// Sets the identity of a listed volume. Returns whether the report has changed.
    pub fn identify(&mut self, name: &str, identity: DataIdentity) -> bool {
        let known = self.identities.get(name);
        let is_unchanged = known == Some(&identity);
        let would_overflow = known.is_none() && !self.has_room();
        if is_unchanged || would_overflow || !self.volumes.contains_key(name) {
            return false;
        }
        // A move or a restore can bring a removed volume back.
        self.removed.retain(|removed| *removed != identity);
        self.identities.insert(name.to_owned(), identity);
        true
    }

    /// Drops a volume that was removed on purpose. Returns whether it was listed.
    pub fn remove(&mut self, name: &str) -> bool {
        if let Some(identity) = self.identities.remove(name) {
            self.removed.push_back(identity);
        }
        if self.removed.len() > REPORTED_REMOVALS_MAX {
            self.removed.pop_front();
        }
        self.volumes.remove(name).is_some()
    }

    fn has_room(&self) -> bool {
        self.volumes.len() + self.identities.len() < REPORTED_VOLUMES_MAX
    }

    /// Returns whether the report proves that the node has no such volume.
    #[must_use]
    pub fn lacks(&self, name: &str) -> bool {
        !self.is_partial && Self::covers(name) && !self.volumes.contains_key(name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_shares_and_memory_are_available_anywhere() {
        let storage = |options: &[(&str, &str)]| {
            VolumeStorage::from_options(
                &options
                    .iter()
                    .map(|(key, value)| (key.to_string(), value.to_string()))
                    .collect(),
            )
        };
        assert_eq!(storage(&[]), VolumeStorage::DataRoot);
        assert_eq!(
            storage(&[("type", "none"), ("o", "rw,bind"), ("device", "/srv")]),
            VolumeStorage::Host
        );
        assert_eq!(
            storage(&[("type", "ext4"), ("device", "/dev/sdb")]),
            VolumeStorage::Host
        );
        assert_eq!(
            storage(&[("type", "nfs"), ("o", "addr=nas"), ("device", ":/export")]),
            VolumeStorage::Anywhere
        );
        assert_eq!(
            storage(&[("type", "tmpfs"), ("device", "tmpfs")]),
            VolumeStorage::Anywhere
        );
    }

    #[test]
    fn a_full_report_proves_no_absence() {
        let mut report = VolumeReport::default();
        assert!(report.lacks("db") && !report.lacks(&"a".repeat(64)));
        for number in 0..=REPORTED_VOLUMES_MAX {
            report.insert(&number.to_string(), VolumeStorage::DataRoot);
        }
        assert_eq!(report.volumes.len(), REPORTED_VOLUMES_MAX);
        assert!(!report.lacks("db"));
    }
}
