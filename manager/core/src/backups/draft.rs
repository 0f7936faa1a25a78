//! Plans the changes to one [`BackupRecord`], which tracks the backups and the standby copy of a slot.
//!
//! A decision about backups consists of several changes to the record, and often to tasks and volume records too. A
//! [`Draft`] collects them, so that they are stored in one log entry. This file uses these terms:
//!
//! - The *home* is the node that has the slot's current data, and a *tree* is a volume or host directory in that data.
//! - An *activity* is one kind of work, such as a backup. The record lists its jobs and its last outcome.
//! - A *switch* is a restore or a failover: it makes another copy the current data. Its stage `Committed` is the point
//!   after which it cannot be undone, and has nothing to do with a Raft commit.

use shoal_backoff::Backoff;
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Activity, ActivityOutcome, BackupRecord, BackupRecordId, DataJob, DataJobSuccess, DataWork, MovePhase, NodeId,
    RecoveryPoint, StagedCopy, Standby, SwitchCause, Timestamp, Tree,
};

use super::retention_hold;
use super::risk::{RETENTION_WARNING, retention_refusal};
use super::slot::lost_at;

use crate::names::{truncate_middle, utc};
use crate::plan::Step;
use crate::random::Random;
use crate::store::{PendingState, Tables};
use crate::versions::can_store;
use crate::volumes::backed_up::{BackedUpSlot, check_node, has_tree};
use crate::volumes::lost;

/// A copy of one record that the decisions of this module change in turn. Nothing is stored before [`Self::finish`].
pub(super) struct Draft<'a> {
    pub(super) tables: &'a Tables,
    pub(super) slot: BackedUpSlot<'a>,
    pub(super) now: Timestamp,
    pub(super) record: BackupRecord,
    /// The changes to tasks and volume records that go with it.
    pub(super) steps: Vec<Step>,
    /// The warning of a job that has just published a copy. The switch ends in the same pass, and reports it.
    pub(super) publication_warning: Option<String>,
    random: &'a mut Random,
}

impl<'a> Draft<'a> {
    /// Starts from the stored record, with its home brought up to date. Returns `None` if there is no such record.
    pub(super) fn new(pending: &'a PendingState, random: &'a mut Random, id: BackupRecordId) -> Option<Self> {
        let tables = pending.tables();
        Some(Self::of(tables, pending.now(), random, tables.backup_record(id)?))
    }

    /// Begins the change of another record, which goes into the same log entry.
    pub(super) fn other(&mut self, record: &BackupRecord) -> Draft<'_> {
        Draft::of(self.tables, self.now, self.random, record)
    }

    fn of(tables: &'a Tables, now: Timestamp, random: &'a mut Random, record: &BackupRecord) -> Self {
        let record = record.clone();
        let slot = BackedUpSlot::new(tables, &record);
        let home = slot.home(&record);
        let mut draft = Self {
            tables,
            slot,
            now,
            record,
            steps: Vec::new(),
            publication_warning: None,
            random,
        };
        if draft.record.home != home {
            draft.set_home(home);
        }
        draft.record.lost_at = lost_at(tables, &draft.record, draft.now);
        draft
    }

    /// Returns the steps that store the record and what goes with it. They must be in one log entry.
    pub(super) fn finish(mut self) -> Vec<Step> {
        self.steps.insert(0, Step::SetBackupRecord(Box::new(self.record)));
        self.steps
    }

    /// Records a new home, and drops the jobs and outcomes of standby snapshots and repository checks, which were
    /// specific to the old home.
    pub(super) fn set_home(&mut self, home: Option<NodeId>) {
        self.record.home = home;
        self.record.lost_at = None;
        self.forget(Activity::Standby);
        self.forget(Activity::Check);
    }

    /// Returns the node on which a snapshot can be taken now.
    pub(super) fn snapshot_node(&self) -> Result<NodeId, String> {
        let home = self.record.home.ok_or("no task has created its data yet")?;
        if let Some(switch) = &self.record.switch {
            return Err(format!("a {} is in progress", switch.activity()));
        }
        self.slot.check_no_other_switch(&self.record)?;
        self.slot.check_trees()?;
        // A group can have a home before any of its tasks has created a volume there.
        let is_group = self.slot.slots.is_group();
        if is_group && self.slot.trees_on(home).is_empty() {
            return Err("no task has created its data yet".to_owned());
        }
        if self.slot.move_phase() >= Some(MovePhase::Stopping) {
            return Err("its volumes are being moved".to_owned());
        }
        if let Some(volume) = self.slot.departed_volumes(&self.record).first() {
            return Err(format!(
                "its shared volume {} is on another node than its other data: see shoal explain {}",
                volume.name, self.record.service
            ));
        }
        self.slot.check_complete(&self.record)?;
        self.slot.check_node(home).map(|node| node.id)
    }

    /// Fails while a recovery forbids writes to the repository, which include its locks.
    pub(super) fn check_not_paused(&self) -> Result<(), &'static str> {
        if self.tables.is_drill() {
            Err("this swarm is a drill, which writes to no repository")
        } else if self.tables.is_paused() {
            Err("backups are paused after the recovery: if the old swarm is gone, run `shoal swarm resume`")
        } else if lost::awaited_by(self.tables, &self.record.service).is_some() {
            Err("its data is not back yet: run `shoal swarm create --restore` again")
        } else {
            Ok(())
        }
    }

    /// Returns the home if it can be given jobs.
    pub(super) fn usable_home(&self) -> Option<NodeId> {
        self.record.home.filter(|home| check_node(self.tables, *home).is_ok())
    }

    /// Chooses the ID of a new copy on a node.
    pub(super) fn new_copy(&mut self, node: NodeId) -> StagedCopy {
        StagedCopy {
            id: self.random.id(),
            node,
        }
    }

    /// Queues a job. The controller issues it.
    pub(super) fn add_job(&mut self, node: NodeId, work: DataWork, trees: Vec<Tree>) {
        self.record.jobs.push(DataJob {
            id: self.random.id(),
            node,
            work,
            trees,
            issued_at: None,
        });
    }

    /// Removes an activity's jobs, so that their results no longer count.
    pub(super) fn withdraw(&mut self, activity: Activity) {
        self.record.jobs.retain(|job| job.work.activity() != Some(activity));
    }

    /// Withdraws an activity's jobs, and drops its last outcome.
    pub(super) fn forget(&mut self, activity: Activity) {
        self.withdraw(activity);
        self.record.outcomes.remove(&activity);
    }

    /// Fails the backup in progress, if there is one, because a restore or a failover replaces its data.
    pub(super) fn interrupt_backup(&mut self, cause: Activity) {
        if self.record.job(Activity::Backup).is_some() {
            self.withdraw(Activity::Backup);
            self.fail(Activity::Backup, format!("a {cause} interrupted it"));
        }
    }

    /// Deletes a copy: drops it from the record, and queues the job that removes its files.
    pub(super) fn discard(&mut self, copy: StagedCopy) {
        if self.record.standby.as_ref().is_some_and(|standby| standby.copy == copy) {
            self.record.standby = None;
        }
        if self.record.next_standby == Some(copy) {
            self.record.next_standby = None;
        }
        self.record.jobs.retain(|job| job.work != DataWork::Sync { to: copy });
        self.add_job(copy.node, DataWork::Discard { copy: copy.id }, Vec::new());
    }

    /// Turns the standby copy into volumes that no task uses, because it may be the last copy of its data.
    pub(super) fn release_standby(&mut self) {
        let Some(Standby { copy, .. }) = self.record.standby.take() else {
            return;
        };
        self.forget(Activity::Standby);
        self.add_job(copy.node, DataWork::Release { copy: copy.id }, Vec::new());
    }

    /// Describes the snapshot that a job has taken. This moves the identities out of `details` and into the result. An
    /// identity tells a tree's data from other data with the same name.
    pub(super) fn recovery_point(&self, job: DataJob, details: &mut DataJobSuccess) -> RecoveryPoint {
        let mut identities = std::mem::take(&mut details.identities);
        identities.retain(|name, _| has_tree(&job.trees, name));
        // Identities are part of format version 12, so they are left out while a manager cannot read that version.
        if !can_store(self.tables, FormatVersion::V12) {
            identities.clear();
        }
        let mut images = std::mem::take(&mut details.images);
        let mut linked_paths = std::mem::take(&mut details.linked_paths);
        if !can_store(self.tables, FormatVersion::V17) {
            images.clear();
            linked_paths.clear();
            details.shrunk_since = None;
        }
        RecoveryPoint {
            at: job.issued_at.unwrap_or_default(),
            trees: job.trees,
            identities,
            images,
            linked_paths,
        }
    }

    /// Records a success, which resets the activity's count of failures.
    pub(super) fn succeed(&mut self, activity: Activity, message: String, details: DataJobSuccess) {
        self.record.outcomes.insert(
            activity,
            ActivityOutcome {
                at: self.now,
                failures: 0,
                message,
                details,
            },
        );
    }

    /// Returns the last backup's warning that the storage has refused retention, if the slot still has retention rules.
    /// Only a scheduled backup applies them, so a manual or a failed one must not end that warning.
    pub(super) fn last_retention_warning(&self) -> Option<String> {
        if self.slot.settings.backup.as_ref()?.keep.is_empty() {
            return None;
        }
        let refusal = retention_refusal(&self.record)?;
        Some(format!("{RETENTION_WARNING}{refusal}"))
    }

    /// Records a failure. If the activity is the restore or failover in progress, this also abandons that switch and
    /// withdraws its jobs. The caller must not abandon a switch that has reached the stage `Committed`.
    pub(super) fn fail(&mut self, activity: Activity, reason: String) {
        let failures = self
            .record
            .outcomes
            .get(&activity)
            .map_or(0, |outcome| outcome.failures)
            .saturating_add(1);
        let mut outcome = ActivityOutcome {
            at: self.now,
            failures,
            message: truncate_middle(reason),
            ..Default::default()
        };
        if activity == Activity::Backup {
            outcome.details.warn(&self.last_retention_warning().unwrap_or_default());
            // Only a backup that succeeds shows whether the data has come back.
            let earlier = self.record.outcomes.get(&activity);
            outcome.details.shrunk_since = earlier.and_then(|earlier| earlier.details.shrunk_since);
        }
        if activity == Activity::Restore {
            self.hold_retention(&mut outcome.details);
        }
        self.record.outcomes.insert(activity, outcome);
        let is_current_switch = self
            .record
            .switch
            .as_ref()
            .is_some_and(|switch| switch.activity() == activity);
        if is_current_switch && let Some(switch) = self.record.switch.take() {
            self.withdraw(activity);
            // A restore has made its own copy. The copy of a failover is the standby, which is still needed.
            if switch.cause == SwitchCause::Restore {
                self.discard(switch.to);
            }
        }
    }

    /// Begins or extends the hold of retention, and says so in the details of the failed restore.
    fn hold_retention(&mut self, details: &mut DataJobSuccess) {
        if !can_store(self.tables, FormatVersion::V17) {
            return;
        }
        let hold = retention_hold::after_failure(&self.record, self.now);
        details.warn(&format!("retention removes no backups until {}", utc(hold.until)));
        self.record.retention_hold = Some(hold);
    }

    /// Returns whether an activity is neither running nor waiting out its `backoff` after a failure.
    pub(super) fn may_begin(&self, activity: Activity, backoff: Backoff) -> bool {
        let is_backing_off = self
            .record
            .outcomes
            .get(&activity)
            .is_some_and(|last| last.failures > 0 && self.now < last.at + backoff.delay(last.failures - 1));
        self.record.job(activity).is_none() && !is_backing_off
    }
}
