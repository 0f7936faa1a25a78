//! Data jobs: the backups, restores and other work on a service slot's data that the leader assigns to nodes.
//!
//! A job works on *trees*: the volumes and host directories that hold the slot's data. A restore or a failover first
//! builds a *copy* of them that no container can see, and then *publishes* it in place of the trees. Backups are kept
//! in a restic *repository*. A *standby copy* is a copy on another node that is kept up to date for a failover.
//!
//! Every job can be repeated. A node performs it while it is assigned, and stores nothing about it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_syntax::label::{SNAPSHOT_BINDS, SNAPSHOT_SKIP};

use super::{
    Activity, Confinement, DataIdentities, DataJobId, DrillPlan, MoveProgress, NodeId, RejectedBackups, Sensitive,
    TaskId, Timestamp,
};

/// A directory tree that a snapshot holds.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Tree {
    /// A volume in the data root.
    Volume(String),
    /// A directory of the host.
    Directory {
        /// The name of the volume that binds it, or `bind:` and its escaped path in the container.
        name: String,
        path: String,
    },
}

impl Tree {
    /// Returns the name of the tree's directory in a snapshot.
    #[must_use]
    pub fn name(&self) -> &str {
        match self {
            Self::Volume(name) | Self::Directory { name, .. } => name,
        }
    }
}

/// A copy of a slot's trees that no container can see.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct StagedCopy {
    pub id: DataJobId,
    pub node: NodeId,
}

/// A job in the state store.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataJob {
    pub id: DataJobId,
    pub node: NodeId,
    pub work: DataWork,
    pub trees: Vec<Tree>,
    /// When the leader released the job to its node. A snapshot that the job takes therefore has every write before
    /// this time. `None` while the job is queued.
    pub issued_at: Option<Timestamp>,
}

/// What a job does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum DataWork {
    /// Open the repository, and create it if it is new.
    Check,
    Backup {
        /// Back up even if the slot's earlier backups are of other volumes. Otherwise an empty database in a new swarm
        /// would become the latest backup.
        may_begin_series: bool,
        /// Retention removes only scheduled backups, and runs only after them.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_scheduled: bool,
    },
    /// Read all data in the repository.
    Verify,
    /// Send a snapshot. The copy's node gets the job too, and accepts the snapshot only while it has the job.
    Sync { to: StagedCopy },
    /// Check that the node still has the original data. If it does not, the standby copy is the only one left.
    Confirm { of: StagedCopy },
    /// Write the last backup up to `at` into a new copy, and prepare that.
    Restore { copy: DataJobId, at: Option<Timestamp> },
    /// Check that the copy is complete and can be published.
    Prepare { copy: DataJobId },
    /// Replace the trees with the copy. Existing trees are kept, with `suffix` appended to their names.
    Publish { copy: DataJobId, suffix: String },
    /// Rename volumes that are no longer current, by appending `suffix` to their names.
    SetAside { suffix: String },
    /// Delete a copy.
    Discard { copy: DataJobId },
    /// Turn a copy into volumes that no task uses.
    Release { copy: DataJobId },
    /// Restore the latest backup into a scratch directory, and test `service` on it. In a group, that may be any member.
    Drill {
        service: String,
        command: Option<Sensitive>,
    },
}

impl DataWork {
    /// Returns the activity that the work is part of. `None` means that the work only carries out a decision that has
    /// already been made, so it is retried until it succeeds.
    #[must_use]
    pub fn activity(&self) -> Option<Activity> {
        match self {
            Self::Check => Some(Activity::Check),
            Self::Backup { .. } => Some(Activity::Backup),
            Self::Verify => Some(Activity::Verify),
            Self::Drill { .. } => Some(Activity::Drill),
            Self::Sync { .. } | Self::Confirm { .. } => Some(Activity::Standby),
            Self::Restore { .. } => Some(Activity::Restore),
            Self::Prepare { .. } => Some(Activity::Failover),
            Self::Publish { .. } | Self::SetAside { .. } | Self::Discard { .. } | Self::Release { .. } => None,
        }
    }

    #[must_use]
    pub fn locks_repository(&self) -> bool {
        matches!(self, Self::Check | Self::Backup { .. } | Self::Verify)
    }

    #[must_use]
    pub fn downloads_backup(&self) -> bool {
        matches!(self, Self::Restore { .. } | Self::Drill { .. })
    }

    /// Returns whether the two jobs cannot use one repository at once. A restore takes no lock, but conflicts with a
    /// backup, because the retention after the backup could prune what the restore reads.
    #[must_use]
    pub fn conflicts_with(&self, other: &Self) -> bool {
        let prunes_during = |one: &Self, other: &Self| matches!(one, Self::Backup { .. }) && other.downloads_backup();
        (self.locks_repository() && other.locks_repository())
            || prunes_during(self, other)
            || prunes_during(other, self)
    }

    #[must_use]
    pub fn renames_trees(&self) -> bool {
        matches!(self, Self::Publish { .. } | Self::SetAside { .. })
    }
}

impl DataJob {
    /// Returns the nodes to which the job is assigned.
    pub fn nodes(&self) -> impl Iterator<Item = NodeId> + use<> {
        let receiver = if let DataWork::Sync { to } = self.work {
            Some(to.node)
        } else {
            None
        };
        std::iter::once(self.node).chain(receiver)
    }
}

/// A job as it is sent to a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataJobAssignment {
    pub job: DataJob,
    /// `SERVICE.SLOT`, or `swarm` for the swarm's own state.
    pub subject: String,
    pub snapshot: SnapshotOptions,
    /// The backup repository. `None` if the work does not use it.
    pub repository: Option<Repository>,
    /// For `Sync`: host:port of the copy's node.
    pub address: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub confinement: Option<Confinement>,
    /// The job fails unless these trees and volumes have these identities.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub identities: DataIdentities,
    /// For `Restore`: the backup may lack some of the trees, because it may be older than the slot's group.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allows_missing: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drill: Option<Box<DrillPlan>>,
    /// For `Restore` and `Drill` in a swarm that was recovered on new hosts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryLimits>,
}

/// How a recovery restricts the backup that a job downloads.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryLimits {
    /// The time of the recovery. The old swarm's later backups may be damaged, so they are not the default.
    pub until: Timestamp,
    /// A directory must come from its own path, and not from an earlier source of its mount.
    pub needs_same_paths: bool,
    /// The host paths inside the trees for which services wait. The node reports those that the backup lacks.
    pub inner_paths: Vec<String>,
    /// The backups that an earlier restore has passed over. The job takes none of them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<RejectedBackups>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotOptions {
    /// Shell commands that run in the task first.
    pub commands: Vec<String>,
    /// If a deployer has set the commands, the only tasks in which they may run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub allowed_tasks: Option<Vec<TaskId>>,
    pub max_freeze: Duration,
    /// The time between two snapshots for the standby copy. Zero without one.
    pub interval: Duration,
    /// The targets of the writable mounts that the user has chosen to leave out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
}

impl SnapshotOptions {
    /// The first words of [`Self::left_out_warning`].
    pub const LEFT_OUT: &str = "snapshots leave out";

    /// Returns a warning about the writable mounts that no snapshot holds, given their `targets`. The user has chosen
    /// to leave out those in `skipped`, so they cause no warning.
    #[must_use]
    pub fn left_out_warning(skipped: &[String], mut targets: Vec<&str>) -> Option<String> {
        targets.retain(|target| !skipped.iter().any(|path| Path::new(path) == Path::new(target)));
        (!targets.is_empty()).then(|| {
            format!(
                "{} {}: mount a named local volume there, list a bind mount in the label \
                 {SNAPSHOT_BINDS}, or list what needs no copy in {SNAPSHOT_SKIP}",
                Self::LEFT_OUT,
                targets.join(", ")
            )
        })
    }
}

/// A restic repository. The managers have validated all of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Repository {
    pub location: String,
    pub environment: BTreeMap<String, Sensitive>,
    /// Options of `restic forget`, each without `--keep-`, such as `daily=7`. If empty, every backup is kept.
    pub keep: Vec<String>,
    /// Tells this swarm's backups from those of another that uses the repository, such as in a restore drill.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub swarm: String,
    /// The managers know of a backup in the repository, so the repository must already exist.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_backups: bool,
}

/// A node's reports on all of its jobs.
pub type DataJobReports = BTreeMap<DataJobId, DataJobReport>;

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataJobReport {
    /// `None` until the first attempt has ended. An error is a message for the user.
    pub result: Option<Result<DataJobSuccess, String>>,
    pub progress: MoveProgress,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DataJobSuccess {
    /// The short ID and the time of the backup that was created or restored.
    pub backup: Option<(String, Timestamp)>,
    /// How long the containers were frozen.
    pub frozen: Duration,
    /// The bytes that were sent to the standby, or added to the repository.
    pub sent: u64,
    /// Something failed that did not affect the result, such as the removal of old backups.
    pub warning: String,
    /// The identities of the trees in the snapshot. The leader moves them to the recovery point.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub identities: DataIdentities,
    /// The names of the job's trees that the restored backup lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub missing: Vec<String>,
    /// The images in a backup of the swarm's state. The leader moves them to the recovery point.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<super::ImageDigest>,
    /// The mounted host paths inside the trees that the snapshot or the restored backup lacks. The leader moves them to the recovery point.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub linked_paths: Vec<String>,
    /// The time of a recent backup that is at least twice as large as this one. Added in format version 17.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub shrunk_since: Option<Timestamp>,
}

impl DataJobSuccess {
    /// Appends `text` to the warning, separated from any earlier text by a semicolon.
    pub fn warn(&mut self, text: &str) {
        if !self.warning.is_empty() && !text.is_empty() {
            self.warning.push_str("; ");
        }
        self.warning.push_str(text);
    }
}
