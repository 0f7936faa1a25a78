//! Describes the problems of a backup or a standby copy that has succeeded: the data has shrunk, or the standby copy's
//! node may not run the task. `data` describes the copies that are late or have failed.

use std::time::Duration;

use shoal_proto::model::{Activity, BackupRecord, SnapshotOptions};
use shoal_syntax::reason::DATA_SHRUNK;

use super::check::Finding;
use super::task_fixes::for_waiting;
use crate::backups::{unusable_standby, was_restored_after_shrink};
use crate::constraint;
use crate::names::utc;
use crate::store::Tables;
use crate::volumes::backed_up::BackedUpSlot;

/// Returns the title and the fix if the last backup has found the data much smaller than an earlier one.
pub(super) fn shrunk_data(record: &BackupRecord) -> Option<(String, String)> {
    let details = &record.outcomes.get(&Activity::Backup)?.details;
    let larger_backup_at = details.shrunk_since?;
    let subject = record.subject();
    if details.warning.contains(SnapshotOptions::LEFT_OUT) {
        let title = format!("The backup of {subject} leaves out a mount, and has {DATA_SHRUNK}");
        let fix = format!(
            "If you have moved data to that mount, nothing is lost: include it as the cause says, and run \
             `shoal backup create {subject}`. Only if data is missing, run `shoal backup restore {subject} --at {}`, \
             which sets the present files aside.",
            utc(larger_backup_at)
        );
        return Some((title, fix));
    }
    let title = format!("The data of {subject} has {DATA_SHRUNK}");
    let fix = format!(
        "If that is a loss, first stop or undo what has deleted the data, such as a job or a release. Then run \
         `shoal backup restore {subject} --at {}`, which sets the present files aside, with all that was written \
         since. If the data was deleted on purpose, `shoal backup create {subject}` ends this problem.",
        utc(larger_backup_at)
    );
    Some((title, fix))
}

/// Returns the restore for a slot whose data had shrunk before its backups began to fail. It must precede their usual
/// fix, because a manual backup accepts the loss.
pub(super) fn restore_after_shrink(record: &BackupRecord) -> Option<String> {
    let last_attempt = record.outcomes.get(&Activity::Backup)?;
    let larger_backup_at = last_attempt.details.shrunk_since?;
    if last_attempt.failures == 0 || was_restored_after_shrink(record) {
        return None;
    }
    Some(format!(
        "If data is missing, run `shoal backup restore {} --at {}` as soon as the storage works, because a manual \
         backup accepts the loss.",
        record.subject(),
        utc(larger_backup_at)
    ))
}

/// Adds an earlier shrink to the finding about a failed backup, and makes that a new occurrence. The message about the
/// shrink has the same rule and severity, so the failure would not be news.
pub(super) fn announce_failure_after_shrink(tables: &Tables, finding: &mut Finding, record: &BackupRecord) {
    if restore_after_shrink(record).is_none() {
        return;
    }
    // The cause may leave out the error of a service's command.
    if !finding.problem.cause.contains(DATA_SHRUNK) {
        finding.add_texts(&format!("Before that, the data had {DATA_SHRUNK}."), "");
    }
    let announced = tables.newest_problem_record(&finding.problem.key());
    if announced.is_some_and(|announced| announced.end.is_none() && announced.problem.title.contains(DATA_SHRUNK))
        && let Some(failure) = record.outcomes.get(&Activity::Backup)
    {
        finding.not_before = failure.at;
        // With a delay, the end of that record would be announced first, as if the data had come back.
        finding.delay = Duration::ZERO;
    }
}

/// Returns the title and the fix if `description` says that the standby copy's node does not meet a constraint.
pub(super) fn unmet_constraint(
    slot: &BackedUpSlot<'_>,
    record: &BackupRecord,
    description: &str,
) -> Option<(String, String)> {
    if unusable_standby(slot, record)? != description {
        return None;
    }
    let (node, unmet) = slot.unmet_by_standby(record)?;
    let constraints = [unmet.to_owned()];
    let remedy = constraint::remedy(&constraints, node).text(node);
    let title = format!("The standby copy of {} cannot take over", record.subject());
    Some((title, for_waiting(&slot.service?.spec, &remedy)))
}
