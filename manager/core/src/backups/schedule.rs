//! Decides when a slot's repository is checked, when it gets a backup, and when that is verified.

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Activity, DataJob, DataJobSuccess, DataWork, SwitchStage, Timestamp, Tree};

use super::credentials;
use super::draft::Draft;
use super::risk::has_failed_verification;
use crate::limits::{BACKUP_RETRY_MAX, PROTECTION_RETRY, PROTECTION_RETRY_MAX};
use crate::versions::can_store;
use crate::volumes::protected::ready_manager;

/// Forgets what is known about a repository that the labels no longer name.
pub(super) fn follow_labels(draft: &mut Draft<'_>) {
    let secret = draft.subject.labels.and_then(|labels| credentials::secret(draft.tables, labels));
    let wanted =
        draft.subject.settings.backup.as_ref().zip(secret).map(|(backup, secret)| (backup.to.clone(), secret.id));
    if wanted == draft.object.repository {
        return;
    }
    draft.withdraw(Activity::Check);
    draft.object.outcomes.remove(&Activity::Check);
    if wanted.as_ref().map(|(to, _)| to) != draft.object.repository.as_ref().map(|(to, _)| to) {
        draft.object.backup = None;
        for activity in [Activity::Backup, Activity::Verify] {
            draft.withdraw(activity);
            draft.object.outcomes.remove(&activity);
        }
        if draft
            .object
            .switch
            .as_ref()
            .is_some_and(|it| it.activity() == Activity::Restore && it.stage < SwitchStage::Committed)
        {
            draft.fail(Activity::Restore, "the service's repository has changed".to_owned());
        }
    }
    draft.object.repository = wanted;
}

pub(super) fn decide(draft: &mut Draft<'_>, wall: Timestamp) {
    schedule_backup(draft, wall);
    // Without a node, the next poll tries again.
    if is_verification_due(draft, wall) {
        let _no_node = begin_verification(draft);
    }
}

/// The first slot verifies the repository for all. A failure is not retried, because each attempt reads all data.
fn is_verification_due(draft: &Draft<'_>, wall: Timestamp) -> bool {
    let object = &draft.object;
    let settings = draft.subject.settings.backup.as_ref();
    let Some(schedule) = settings.and_then(|backup| backup.verify_schedule.as_ref()) else { return false };
    let last = object.outcomes.get(&Activity::Verify).map_or(object.meta.created_at, |outcome| outcome.at);
    let is_due = schedule.after(wall_time(draft, last, wall)).is_some_and(|due| due <= wall);
    is_due && object.slot <= 1 && object.backup.is_some() && object.job(Activity::Verify).is_none()
}

pub(super) fn begin_verification(draft: &mut Draft<'_>) -> Result<(), String> {
    let node = draft.usable_home().or_else(|| ready_manager(draft.tables, None)).ok_or("no node is ready")?;
    draft.add_job(node, DataWork::Verify, Vec::new());
    Ok(())
}

/// Schedules go by the wall clock, which may be behind the swarm's time.
fn wall_time(draft: &Draft<'_>, at: Timestamp, wall: Timestamp) -> Timestamp {
    Timestamp(at.0 - (draft.now.0 - wall.0))
}

fn schedule_backup(draft: &mut Draft<'_>, wall: Timestamp) {
    let schedule = draft.subject.settings.backup.as_ref().and_then(|backup| backup.schedule.as_ref());
    let until = &mut draft.object.scheduled_until;
    if schedule.is_none() || draft.object.home.is_none() {
        *until = Timestamp::default();
    } else if *until == Timestamp::default() || *until > wall {
        *until = wall;
    }
    let is_due = schedule.and_then(|schedule| schedule.after(*until)).is_some_and(|due| due <= wall);
    let (Ok(node), Some(_)) = (draft.snapshot_node(), &draft.object.repository) else { return };
    // A missing restic or a wrong password shows at once, and not only when a backup is due.
    let is_checked = draft.object.outcomes.get(&Activity::Check).is_some_and(|outcome| outcome.failures == 0);
    if !is_checked && draft.may_begin(Activity::Check, PROTECTION_RETRY_MAX) {
        draft.add_job(node, DataWork::Check, Vec::new());
    }
    // The pause lets a client see that the previous backup has ended.
    let has_paused =
        draft.object.outcomes.get(&Activity::Backup).is_none_or(|last| draft.now >= last.at + PROTECTION_RETRY);
    if is_due && has_paused && draft.may_begin(Activity::Backup, BACKUP_RETRY_MAX) {
        let trees = draft.subject.trees_on(node);
        // A directory, unlike a volume, gets a new identity in a restore or a failover, which drop the old one.
        let may_begin_series = draft.object.backup.as_ref().is_some_and(|point| point.identities.is_empty())
            && !trees.iter().any(|tree| matches!(tree, Tree::Volume(_)));
        let is_scheduled = can_store(draft.tables, FormatVersion::V12);
        draft.add_job(node, DataWork::Backup { may_begin_series, is_scheduled }, trees);
    }
}

pub(super) fn on_backup(draft: &mut Draft<'_>, job: DataJob, mut details: DataJobSuccess, wall: Timestamp) {
    let point = draft.recovery_point(job, &mut details);
    let at = point.at;
    draft.object.backup = Some(point);
    draft.object.scheduled_until = wall_time(draft, at, wall);
    if has_failed_verification(draft.tables, &draft.object) {
        details.warn(
            "the repository failed its last verification, and this backup may reuse damaged data: repair or replace the \
             repository, and run shoal backup verify",
        );
    }
    let id = details.backup.as_ref().map_or("", |(id, _)| id);
    draft.succeed(Activity::Backup, format!("created backup {id}"), details);
    draft.succeed(Activity::Check, String::new(), DataJobSuccess::default());
}
