//! Protects new and restored data ahead of the schedule, if the swarm backs up services by default.

use shoal_proto::model::{Activity, DataJob, DataWork, Task};

use super::draft::Draft;
use crate::limits::FIRST_BACKUP_DELAY;
use crate::volumes::default_backups::is_enabled;
use crate::volumes::lost::has_rejected_last_backup;
use crate::volumes::slot_set::is_wanted;

/// Returns whether the slot should get its first backup now. If that fails or is cancelled, the schedule takes over.
pub(super) fn is_due(draft: &Draft<'_>) -> bool {
    let is_first = draft.record.backup.is_none() && !draft.record.outcomes.contains_key(&Activity::Backup);
    is_first && is_ready(draft)
}

/// Returns whether the slot should get a backup now, because a restore has passed over its last one. The same holds for
/// the swarm's state after a recovery.
pub(super) fn follows_restore(draft: &Draft<'_>) -> bool {
    if !draft.record.service.is_empty() {
        return has_rejected_last_backup(&draft.record) && is_ready(draft);
    }
    let Some(recovery) = draft.tables.recovery() else {
        return false;
    };
    let last = draft.record.outcomes.get(&Activity::Backup);
    is_enabled(draft.tables) && last.is_none_or(|last| last.at < recovery.began_at)
}

/// Returns whether any service has had a release since the state was backed up. A recovery would start the earlier
/// release on this backup's data, which the new one may have migrated, even from another stack.
pub(super) fn follows_release(draft: &Draft<'_>) -> bool {
    let tables = draft.tables;
    let Some(state) = tables.backup_record_of("", 0) else {
        return false;
    };
    let in_progress = state.job(Activity::Backup).and_then(|job| job.issued_at);
    let saved_at = in_progress.or(state.backup.as_ref().map(|point| point.at));
    // A release that was in progress then has gone on, and so has a job.
    let mut changed_at = tables.revisions().map(|revision| revision.since).max();
    for service in tables.services().filter(|service| !service.spec.is_one_off()) {
        // A service outside a stack has no revisions. Each scheduled run and each step of autoscaling also writes the
        // service, so there only its rolling updates count.
        let updated_at = if service.cron_state.is_some() || service.scale.is_some() {
            service.update_status.as_ref().map(|status| status.started_at)
        } else {
            Some(service.meta.updated_at)
        };
        changed_at = changed_at.max(updated_at);
        if service.spec.mode.is_job() && service.cron_state.is_none() {
            let times = tables.service_tasks(service.id).map(|task| task.status.timestamp);
            changed_at = changed_at.max(times.max());
        }
    }
    changed_at > saved_at
}

fn is_ready(draft: &Draft<'_>) -> bool {
    let check = draft.record.outcomes.get(&Activity::Check);
    let is_checked = check.is_some_and(|check| check.failures == 0);
    let has_settled = |task: &Task| {
        let since = task.status.running_since();
        since.is_some_and(|since| draft.now >= since + FIRST_BACKUP_DELAY)
    };
    let mut tasks = draft.slot.tasks.iter().filter(|task| is_wanted(task));
    is_checked && draft.slot.has_default_backups() && tasks.all(|task| has_settled(task))
}

/// Queues a backup of the swarm's state, because a recovery finds a service's backups only through that state.
pub(super) fn queue_state_backup(draft: &mut Draft<'_>) {
    let tables = draft.tables;
    if draft.record.service.is_empty() || !is_enabled(tables) || tables.is_paused() {
        return;
    }
    let Some(record) = tables.backup_record_of("", 0) else {
        return;
    };
    let is_queued_backup = |job: &DataJob| job.issued_at.is_none() && job.work.activity() == Some(Activity::Backup);
    if record.jobs.iter().any(is_queued_backup) {
        return;
    }
    let mut state = draft.other(record);
    let settings = state.slot.settings.backup.as_ref();
    if settings.is_none_or(|backup| backup.schedule.is_none()) {
        return;
    }
    let Ok(node) = state.snapshot_node() else { return };
    let work = DataWork::Backup {
        may_begin_series: false,
        is_scheduled: true,
    };
    state.add_job(node, work, Vec::new());
    let steps = state.finish();
    draft.steps.extend(steps);
}
