//! The managers' record of a slot's backups and standby copy. docs/internals/backups.md describes the protocol.
//!
//! A slot's *home* is the node that has its current data. Its *standby copy* is a copy on another node, which snapshots
//! keep up to date. A *switch* is a restore or a failover: it makes another copy the current data.

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

use super::{
    BackupRecordId, DataIdentities, DataJob, DataJobSuccess, Meta, MoveProgress, NodeId, Reference, RestoreProof,
    SecretOrConfigId, Sensitive, StagedCopy, Timestamp, Tree,
};

/// The backups, the standby copy and the data jobs of one slot, or the backups of the swarm's own state. Like a volume
/// record, it names its service and may outlive it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    pub id: BackupRecordId,
    pub meta: Meta,
    /// The service's name. It is empty for the swarm's own state.
    pub service: String,
    pub slot: u64,
    /// The node that has the current data. It may have been removed.
    pub home: Option<NodeId>,
    /// When the home became unreachable, if it is.
    pub lost_at: Option<Timestamp>,
    /// The standby copy, once it has a complete snapshot.
    pub standby: Option<Standby>,
    /// The copy that becomes the standby once it has its first snapshot.
    pub next_standby: Option<StagedCopy>,
    /// The location of the repository that the labels name, and the secret with its credentials.
    pub repository: Option<(String, SecretOrConfigId)>,
    /// The last backup that was created or restored.
    pub backup: Option<RecoveryPoint>,
    /// The wall-clock time up to which no scheduled backup is outstanding.
    pub scheduled_until: Timestamp,
    /// The restore or failover in progress.
    pub switch: Option<Switch>,
    /// The jobs that are queued or issued, oldest first.
    pub jobs: Vec<DataJob>,

    /// How each activity ended last.
    pub outcomes: BTreeMap<Activity, ActivityOutcome>,
    /// The last drill of this repository that passed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proof: Option<RestoreProof>,
    /// When a slot without a group lost its last task, if it has none. Of two copies with one name, a recovery prefers
    /// the one that was used last.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idle_since: Option<Timestamp>,
    /// The backups that the last restore of the slot or its group passed over. A recovery passes over them too.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rejected: Option<RejectedBackups>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub retention_hold: Option<RetentionHold>,
}

/// The time after a failed restore in which retention removes no backups of its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RetentionHold {
    /// The first failure. Each further one moves only the end.
    pub since: Timestamp,
    pub until: Timestamp,
    /// What the restore was to replace.
    pub trees: Vec<Tree>,
}

/// The backups after the one that a restore took, up to its commit. They may hold the damage that it has undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct RejectedBackups {
    pub after: Timestamp,
    pub until: Timestamp,
}

impl RejectedBackups {
    #[must_use]
    pub fn contains(&self, time: Timestamp) -> bool {
        self.after < time && time <= self.until
    }
}

impl BackupRecord {
    /// The subject of the backups of the swarm's own state. It cannot be mistaken for a slot, whose name has a dot.
    pub const SWARM: &str = "swarm";

    /// Begins the error with which a node refuses a backup that would not continue the earlier ones. Managers recognize
    /// the refusal by these words, also from nodes of earlier releases.
    pub const OTHER_DATA_ERROR: &str = "the repository's backups of ";

    /// Returns `SERVICE.SLOT` or [`Self::SWARM`].
    #[must_use]
    pub fn subject(&self) -> String {
        if self.service.is_empty() {
            Self::SWARM.to_owned()
        } else {
            format!("{}.{}", self.service, self.slot)
        }
    }

    /// Returns the standby copy and the copy that will replace it, as far as they exist.
    pub fn copies(&self) -> impl Iterator<Item = StagedCopy> {
        self.standby.iter().map(|standby| standby.copy).chain(self.next_standby)
    }

    /// Returns the oldest job of an activity, whether it is queued or issued.
    #[must_use]
    pub fn job(&self, activity: Activity) -> Option<&DataJob> {
        self.jobs.iter().find(|job| job.work.activity() == Some(activity))
    }
}

/// What a backup or a standby copy holds: every write to these trees that was made before this time.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecoveryPoint {
    pub at: Timestamp,
    pub trees: Vec<Tree>,
    /// The identities of the trees. There are none for a copy that an earlier release has made, or after a restore.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub identities: DataIdentities,
    /// The images in a backup of the swarm's state.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<super::ImageDigest>,
    /// The mounted host paths that lie in a tree by name, but whose files the copy lacks, as when a symbolic link leads
    /// out of the tree.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub linked_paths: Vec<String>,
}

/// A complete copy of a slot's data on another node, and what its last snapshot holds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Standby {
    pub copy: StagedCopy,
    pub point: RecoveryPoint,
}

/// A restore or a failover in progress, which switches a slot to another copy of its data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switch {
    pub cause: SwitchCause,
    pub stage: SwitchStage,
    /// The home when the switch began.
    pub from: Option<NodeId>,
    /// The copy that becomes the current data. Its node becomes the home.
    pub to: StagedCopy,
    /// What the copy holds. For a restore, the time is zero until it is prepared.
    pub point: RecoveryPoint,
    /// Whether the copy got a snapshot after the slot's tasks had stopped.
    pub is_lossless: bool,
}

/// Why a slot switches to another copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum SwitchCause {
    Restore,
    /// A failover that a user has asked for. With `is_forced`, the user accepts the loss of writes, and confirms that an
    /// unreachable host runs nothing.
    Failover {
        is_forced: bool,
    },
    AutomaticFailover,
}

/// The stages of a switch, in order. A failure before `Committed` leaves the current data as it is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum SwitchStage {
    /// For a failover from a node that is up: its tasks stop, and it sends a last snapshot.
    LastSync,
    /// The copy is downloaded or checked.
    Preparing,
    /// The slot's tasks stop, or their lease expires.
    Stopping,
    /// The copy is current, and its node publishes it.
    Committed,
}

impl Switch {
    /// Returns the activity under which the switch's outcome is recorded.
    #[must_use]
    pub fn activity(&self) -> Activity {
        if self.cause == SwitchCause::Restore {
            Activity::Restore
        } else {
            Activity::Failover
        }
    }

    /// Returns whether no task of the slot may run.
    #[must_use]
    pub fn stops_slot(&self) -> bool {
        match self.stage {
            SwitchStage::LastSync | SwitchStage::Stopping => true,
            SwitchStage::Preparing => self.cause != SwitchCause::Restore,
            SwitchStage::Committed => false,
        }
    }
}

/// A kind of work on a slot's data, whose last outcome is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Activity {
    /// A test that the repository can be opened.
    Check,
    Backup,
    /// A read of all data in the repository.
    Verify,
    /// A snapshot for the standby copy.
    Standby,
    Restore,
    Failover,
    /// A restore into a scratch directory, and a test of the service on it.
    Drill,
}

/// The names are part of the API.
impl fmt::Display for Activity {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(match self {
            Self::Check => "check",
            Self::Backup => "backup",
            Self::Verify => "verify",
            Self::Standby => "standby",
            Self::Restore => "restore",
            Self::Failover => "failover",
            Self::Drill => "drill",
        })
    }
}

/// How an activity ended, and when.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityOutcome {
    pub at: Timestamp,
    /// The number of failures in a row, which is zero after a success.
    pub failures: u32,
    /// What was done, or why it failed.
    pub message: String,
    pub details: DataJobSuccess,
}

/// The work on a slot's data that a user can ask for.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupAction {
    Backup,
    Verify,
    Restore {
        at: Option<Timestamp>,
        node: Option<Reference>,
    },
    Failover {
        is_forced: bool,
    },
    /// Ends everything that has not been committed.
    Cancel,
    /// The command replaces that of the labels.
    Drill {
        command: Option<Sensitive>,
    },
}

/// A backup record, with the details that the leader derives from the rest of the swarm's state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupView {
    pub object: BackupRecord,
    /// The leader's current time, against which the ages of the backup and the standby copy are measured.
    pub now: Timestamp,
    pub home_name: String,
    pub standby_name: String,
    pub is_home_up: bool,
    /// Whether the home does not find the current data, so that a failover cannot send its last changes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_data_missing: bool,
    /// Why the user must confirm, before a failover, that the old host runs nothing. Empty if no confirmation is
    /// needed.
    pub fence_reason: String,
    /// The activities in progress.
    pub running: BTreeMap<Activity, ActivityView>,
    /// What is late or has failed. Each message is filed under `Backup`, `Standby` or `Drill`.
    pub problems: Vec<(Activity, String)>,
}

/// The state of an activity in progress, for the user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ActivityView {
    pub status: String,
    pub progress: MoveProgress,
}
