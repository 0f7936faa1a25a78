//! Decides when a slot gets a backup, and when its restic repository is checked and verified.
//!
//! A *check* only opens the repository, and a *verification* reads all of its data. Schedules follow the wall clock,
//! which the functions get as `wall`; the times of outcomes are in the swarm's time, which never goes back. The *home*
//! is the node with the slot's current data.

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{Activity, DataJob, DataJobSuccess, DataWork, NodeId, SwitchStage, Timestamp, Tree};

use super::credentials;
use super::draft::Draft;
use super::drill;
use super::first_backup;
use super::risk::{DAMAGE_WARNING, PROOFS, has_failed_verification};
use crate::limits::{BACKUP_BACKOFF, DATA_JOB_BACKOFF, DATA_JOB_RETRY};
use crate::versions::can_store;
use crate::volumes::backed_up::ready_manager;
use crate::volumes::lost;

/// Forgets what is known about a repository that the labels no longer name.
pub(super) fn follow_labels(draft: &mut Draft<'_>) {
    let secret = credentials::slot_secret(&draft.slot);
    let location = draft.slot.settings.backup.as_ref().map(|backup| backup.to.clone());
    let wanted = location.zip(secret.map(|secret| secret.id));
    if wanted == draft.record.repository {
        return;
    }
    draft.forget(Activity::Check);
    // If only the secret has changed, the earlier backups are still there.
    let old_location = draft.record.repository.as_ref().map(|(location, _)| location);
    let new_location = wanted.as_ref().map(|(location, _)| location);
    // A recovery changes the default location only to a copy of the storage, which has the same backups.
    let ending = match draft.record.service.as_str() {
        "" => "/swarm".to_owned(),
        service => format!("/services/{service}"),
    };
    let is_default = |location: Option<&String>| location.is_some_and(|location| location.ends_with(&ending));
    let is_copy = draft.tables.is_paused() && is_default(old_location) && is_default(new_location);
    if new_location != old_location && !is_copy {
        let were_default = is_default(old_location);
        // When backups end, the rejected ones can be forgotten only if a good backup is known to follow them.
        let last = draft.record.outcomes.get(&Activity::Backup);
        let is_last_known = last.is_some_and(|last| last.details.backup.is_some());
        if new_location.is_none() && is_last_known && !lost::has_rejected_last_backup(&draft.record) {
            draft.record.rejected = None;
        }
        if old_location.is_some() {
            note_end_of_backups(draft, were_default);
        }
        draft.record.backup = None;
        draft.forget(Activity::Backup);
        for activity in PROOFS {
            draft.withdraw(activity);
            // The same repository may be used again, so only a success ends a failure.
            let outcomes = &mut draft.record.outcomes;
            outcomes.retain(|kind, outcome| *kind != activity || outcome.failures > 0);
        }
        draft.record.proof = None;
        if let Some(switch) = &draft.record.switch
            && switch.activity() == Activity::Restore
            && switch.stage < SwitchStage::Committed
        {
            draft.fail(Activity::Restore, "the service's repository has changed".to_owned());
        }
    }
    draft.record.repository = wanted;
}

/// Records since when a removed service or a member of a group has had no default backups. The record then stays, so
/// that the same member gets them again.
fn note_end_of_backups(draft: &mut Draft<'_>, were_default: bool) {
    let record = &mut draft.record;
    if draft.slot.service.is_some() && !draft.slot.slots.is_group() {
        return;
    }
    let had_role = were_default && record.slot == 1 && (record.backup.is_some() || record.idle_since.is_some());
    let is_kept = had_role && can_store(draft.tables, FormatVersion::V17);
    record.idle_since = is_kept.then_some(draft.now);
}

/// Queues the check, the backup, the verification and the drill that are due by the wall clock.
pub(super) fn decide(draft: &mut Draft<'_>, wall: Timestamp) {
    if draft.check_not_paused().is_err() {
        return;
    }
    update_scheduled_until(draft, wall);
    if draft.record.repository.is_some()
        && let Ok(node) = draft.snapshot_node()
    {
        schedule_check(draft, node);
        schedule_backup(draft, node, wall);
    }
    // Without a node, the next poll tries again.
    if is_verification_due(draft, wall) {
        let _no_node = begin_verification(draft);
    }
    let drilled_at = wall_time(draft, drill::last_ended_at(&draft.record), wall);
    drill::begin_if_due(draft, drilled_at, wall);
}

/// Returns whether the schedule asks for a verification. A failed one is not retried before its next scheduled time,
/// because each attempt reads all data.
fn is_verification_due(draft: &Draft<'_>, wall: Timestamp) -> bool {
    let record = &draft.record;
    let settings = draft.slot.settings.backup.as_ref();
    let Some(schedule) = settings.and_then(|backup| backup.verify_schedule.as_ref()) else {
        return false;
    };
    let last_verified_at = record
        .outcomes
        .get(&Activity::Verify)
        .map_or(record.meta.created_at, |outcome| outcome.at);
    let is_due = schedule
        .after(wall_time(draft, last_verified_at, wall))
        .is_some_and(|due| due <= wall);
    let is_running = record.job(Activity::Verify).is_some();
    // The slots of a service share one repository, so only the first verifies it. Slot 0 is the swarm's own state.
    let is_first_slot = record.slot <= 1;
    is_due && !is_running && is_first_slot && record.backup.is_some()
}

/// Queues a verification of the repository on the home, or else on a manager.
pub(super) fn begin_verification(draft: &mut Draft<'_>) -> Result<(), String> {
    let node = draft
        .usable_home()
        .or_else(|| ready_manager(draft.tables, None))
        .ok_or("no node is ready")?;
    draft.add_job(node, DataWork::Verify, Vec::new());
    Ok(())
}

/// Converts a swarm time to the wall clock, by which schedules go. That clock may be behind the swarm's time.
fn wall_time(draft: &Draft<'_>, at: Timestamp, wall: Timestamp) -> Timestamp {
    let wall_lag_nanos = draft.now.0 - wall.0;
    Timestamp(at.0 - wall_lag_nanos)
}

/// Queues a check until one has succeeded, so that a missing restic or a wrong password shows before a backup is due.
fn schedule_check(draft: &mut Draft<'_>, node: NodeId) {
    let last_check = draft.record.outcomes.get(&Activity::Check);
    let has_succeeded = last_check.is_some_and(|outcome| outcome.failures == 0);
    if !has_succeeded && draft.may_begin(Activity::Check, DATA_JOB_BACKOFF) {
        draft.add_job(node, DataWork::Check, Vec::new());
    }
}

/// Starts or stops the backup schedule. The next backup is due at the first scheduled time after `scheduled_until`.
///
/// That field stays at the default timestamp until the slot has both a schedule and data. It then starts at the current
/// time, as it does again if the clock has been set back.
fn update_scheduled_until(draft: &mut Draft<'_>, wall: Timestamp) {
    let settings = draft.slot.settings.backup.as_ref();
    let has_schedule = settings.is_some_and(|backup| backup.schedule.is_some());
    // A group can have a home before any of its tasks has created a volume there.
    let is_new_group = draft.record.backup.is_none() && draft.slot.slots.is_group();
    let has_data = draft
        .record
        .home
        .is_some_and(|home| !is_new_group || !draft.slot.trees_on(home).is_empty());
    let until = &mut draft.record.scheduled_until;
    if !has_schedule || !has_data {
        *until = Timestamp::default();
    } else if *until == Timestamp::default() || *until > wall {
        *until = wall;
    }
}

/// Queues a backup on `node` if one is due.
fn schedule_backup(draft: &mut Draft<'_>, node: NodeId, wall: Timestamp) {
    let settings = draft.slot.settings.backup.as_ref();
    let Some(schedule) = settings.and_then(|backup| backup.schedule.as_ref()) else {
        return;
    };
    let is_due = schedule
        .after(draft.record.scheduled_until)
        .is_some_and(|due| due <= wall);
    // The pause lets a client see that the previous backup has ended.
    let has_paused = draft
        .record
        .outcomes
        .get(&Activity::Backup)
        .is_none_or(|last| draft.now >= last.at + DATA_JOB_RETRY);
    let is_wanted = is_due || first_backup::is_due(draft) || first_backup::follows_restore(draft);
    let next_after_attempt = |at: Timestamp| schedule.after(wall_time(draft, at, wall));
    let last_attempt = draft.record.outcomes.get(&Activity::Backup).map(|last| last.at);
    // A backoff delays neither the next scheduled backup nor that of new data.
    let ends_backoff = last_attempt
        .is_some_and(|at| next_after_attempt(at).is_some_and(|due| due <= wall) || was_replaced_after(draft, at));
    let is_idle = draft.record.job(Activity::Backup).is_none();
    let may_begin = draft.may_begin(Activity::Backup, BACKUP_BACKOFF) || (ends_backoff && is_idle);
    if is_wanted && has_paused && may_begin {
        let trees = draft.slot.trees_on(node);
        let may_begin_series = may_begin_series(draft, node, &trees);
        // The flag is part of format version 12, so it stays unset while a manager cannot read that version.
        let is_scheduled = can_store(draft.tables, FormatVersion::V12);
        draft.add_job(
            node,
            DataWork::Backup {
                may_begin_series,
                is_scheduled,
            },
            trees,
        );
    }
}

/// Returns whether a restore or a failover has replaced the slot's data after `at`.
fn was_replaced_after(draft: &Draft<'_>, at: Timestamp) -> bool {
    [Activity::Restore, Activity::Failover].iter().any(|activity| {
        let outcome = draft.record.outcomes.get(activity);
        outcome.is_some_and(|outcome| outcome.failures == 0 && outcome.at > at)
    })
}

/// Returns whether a scheduled backup may go ahead even if its data has another identity than the earlier backups.
///
/// Each volume and directory has an *identity*, which tells it from other data with the same name. A node refuses to
/// continue a series of backups with another identity. A restore or a failover gives a directory a new identity and
/// clears the recorded ones. Since format version 17, the node remembers that; an older one needs this exception.
fn may_begin_series(draft: &Draft<'_>, node: NodeId, trees: &[Tree]) -> bool {
    let node = draft.tables.node(node);
    let is_old = node.is_some_and(|node| node.description.format_version < FormatVersion::V17);
    let last_backup = draft.record.backup.as_ref();
    let has_dropped_identities = last_backup.is_some_and(|point| point.identities.is_empty());
    let has_volumes = trees.iter().any(|tree| matches!(tree, Tree::Volume(_)));
    is_old && has_dropped_identities && !has_volumes
}

/// Records a backup that has succeeded, which also proves that the repository works.
pub(super) fn on_backup(draft: &mut Draft<'_>, job: DataJob, mut details: DataJobSuccess, wall: Timestamp) {
    if matches!(
        job.work,
        DataWork::Backup {
            is_scheduled: false,
            ..
        }
    ) && let Some(warning) = draft.last_retention_warning()
    {
        details.warn(&warning);
    }
    let point = draft.recovery_point(job, &mut details);
    let at = point.at;
    let has_new_trees = draft
        .record
        .backup
        .as_ref()
        .is_none_or(|last| last.trees != point.trees || last.linked_paths != point.linked_paths);
    // A recovery avoids a member whose last backup, as far as the state knows, was passed over.
    if has_new_trees || lost::is_rejected(&draft.record) || first_backup::follows_release(draft) {
        first_backup::queue_state_backup(draft);
    }
    draft.record.backup = Some(point);
    draft.record.scheduled_until = wall_time(draft, at, wall);
    if has_failed_verification(draft.tables, &draft.record) {
        details.warn(DAMAGE_WARNING);
    }
    let id = details.backup.as_ref().map_or("", |(id, _)| id);
    draft.succeed(Activity::Backup, format!("created backup {id}"), details);
    draft.succeed(Activity::Check, String::new(), DataJobSuccess::default());
}
