//! The change of one record that is being planned.

use std::time::Duration;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Activity, ActivityOutcome, DataJob, DataJobSuccess, DataWork, MovePhase, NodeId, Protection, ProtectionId,
    RecoveryPoint, StagedCopy, Standby, SwitchCause, Timestamp, Tree,
};

use super::slot::lost_at;
use crate::limits::PROTECTION_RETRY;
use crate::names::truncate_middle;
use crate::plan::Step;
use crate::random::Random;
use crate::store::{PendingState, Tables};
use crate::versions::can_store;
use crate::volumes::protected::{Subject, check_node};

pub(super) struct Draft<'a> {
    pub(super) tables: &'a Tables,
    pub(super) subject: Subject<'a>,
    pub(super) now: Timestamp,
    pub(super) object: Protection,
    /// The changes to tasks and volume records that go with it.
    pub(super) steps: Vec<Step>,
    random: &'a mut Random,
}

impl<'a> Draft<'a> {
    pub(super) fn new(pending: &'a PendingState, random: &'a mut Random, id: ProtectionId) -> Option<Self> {
        let tables = pending.tables();
        let object = Protection::clone(tables.protection(id)?);
        let subject = Subject::new(tables, &object);
        let home = subject.home(&object);
        let mut draft = Self { tables, subject, now: pending.now(), object, steps: Vec::new(), random };
        if draft.object.home != home {
            draft.set_home(home);
        }
        draft.object.lost_at = lost_at(tables, &draft.object, draft.now);
        Some(draft)
    }

    /// Returns the steps that store the record and what goes with it. They must be in one log entry.
    pub(super) fn finish(mut self) -> Vec<Step> {
        self.steps.insert(0, Step::SetProtection(Box::new(self.object)));
        self.steps
    }

    pub(super) fn set_home(&mut self, home: Option<NodeId>) {
        self.object.home = home;
        self.object.lost_at = None;
        for activity in [Activity::Standby, Activity::Check] {
            self.withdraw(activity);
            self.object.outcomes.remove(&activity);
        }
    }

    /// Returns the node on which a snapshot can be taken now.
    pub(super) fn snapshot_node(&self) -> Result<NodeId, String> {
        let home = self.object.home.ok_or("no task has created its data yet")?;
        if let Some(switch) = &self.object.switch {
            return Err(format!("a {} is in progress", switch.activity()));
        }
        if self.subject.move_phase() >= Some(MovePhase::Stopping) {
            return Err("its volumes are being moved".to_owned());
        }
        self.subject.check_complete(&self.object)?;
        self.subject.check_node(home).map(|node| node.id)
    }

    pub(super) fn usable_home(&self) -> Option<NodeId> {
        self.object.home.filter(|home| check_node(self.tables, *home).is_ok())
    }

    pub(super) fn new_copy(&mut self, node: NodeId) -> StagedCopy {
        StagedCopy { id: self.random.id(), node }
    }

    /// Queues a job. The controller issues it.
    pub(super) fn add_job(&mut self, node: NodeId, work: DataWork, trees: Vec<Tree>) {
        self.object.jobs.push(DataJob { id: self.random.id(), node, work, trees, issued_at: None });
    }

    pub(super) fn withdraw(&mut self, activity: Activity) {
        self.object.jobs.retain(|job| job.work.activity() != Some(activity));
    }

    pub(super) fn discard(&mut self, copy: StagedCopy) {
        self.object.standby.take_if(|standby| standby.copy == copy);
        self.object.next_standby.take_if(|next| *next == copy);
        self.object.jobs.retain(|job| job.work != DataWork::Sync { to: copy });
        self.add_job(copy.node, DataWork::Discard { copy: copy.id }, Vec::new());
    }

    /// Turns the standby copy into volumes that no task uses, because it may be the last copy of its data.
    pub(super) fn release_standby(&mut self) {
        let Some(Standby { copy, .. }) = self.object.standby.take() else { return };
        self.withdraw(Activity::Standby);
        self.object.outcomes.remove(&Activity::Standby);
        self.add_job(copy.node, DataWork::Release { copy: copy.id }, Vec::new());
    }

    /// Describes the snapshot that a job has taken.
    pub(super) fn recovery_point(&self, job: DataJob, details: &mut DataJobSuccess) -> RecoveryPoint {
        let mut identities = std::mem::take(&mut details.identities);
        identities.retain(|name, _| job.trees.iter().any(|tree| tree.name() == name));
        if !can_store(self.tables, FormatVersion::V12) {
            identities.clear();
        }
        RecoveryPoint { at: job.issued_at.unwrap_or_default(), trees: job.trees, identities }
    }

    pub(super) fn succeed(&mut self, activity: Activity, message: String, details: DataJobSuccess) {
        self.object.outcomes.insert(activity, ActivityOutcome { at: self.now, failures: 0, message, details });
    }

    /// Records a failure. That of a switch ends it, so it must not have been committed.
    pub(super) fn fail(&mut self, activity: Activity, reason: String) {
        let failures = self.object.outcomes.get(&activity).map_or(0, |outcome| outcome.failures).saturating_add(1);
        let outcome =
            ActivityOutcome { at: self.now, failures, message: truncate_middle(reason), ..Default::default() };
        self.object.outcomes.insert(activity, outcome);
        if let Some(switch) = self.object.switch.take_if(|switch| switch.activity() == activity) {
            self.withdraw(activity);
            if switch.cause == SwitchCause::Restore {
                self.discard(switch.to);
            }
        }
    }

    /// Returns whether an activity is neither running nor waiting after a failure, for at most `longest`.
    pub(super) fn may_begin(&self, activity: Activity, longest: Duration) -> bool {
        let failed = self.object.outcomes.get(&activity).filter(|outcome| outcome.failures > 0);
        let retry_at = failed.map(|it| it.at + longest.min(PROTECTION_RETRY * (1 << (it.failures - 1).min(16))));
        self.object.job(activity).is_none() && retry_at.is_none_or(|at| self.now >= at)
    }
}
