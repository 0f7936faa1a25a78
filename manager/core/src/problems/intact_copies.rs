//! Describes the problems of a backup or a standby copy that has succeeded: the data has shrunk, or the standby copy's
//! node may not run the task. `data` describes the copies that are late or have failed.

use shoal_proto::model::{Activity, BackupRecord, SnapshotOptions};

use super::task_fixes::for_waiting;
use crate::backups::{unusable_standby, was_restored_after_shrink};
use crate::constraint;
use crate::names::utc;
use crate::volumes::backed_up::BackedUpSlot;

/// Returns the title and the fix if the last backup has found the data much smaller than an earlier one.
pub(super) fn shrunk_data(record: &BackupRecord) -> Option<(String, String)> {
    let details = &record.outcomes.get(&Activity::Backup)?.details;
    let larger_backup_at = details.shrunk_since?;
    let subject = record.subject();
    if details.warning.contains(SnapshotOptions::LEFT_OUT) {
        let title = format!("The backup of {subject} leaves out a mount, and has shrunk to half or less");
        let fix = format!(
            "If you have moved data to that mount, nothing is lost: include it as the cause says, and run \
             `shoal backup create {subject}`. Only if data is missing, run `shoal backup restore {subject} --at {}`, \
             which sets the present files aside.",
            utc(larger_backup_at)
        );
        return Some((title, fix));
    }
    let title = format!("The data of {subject} has shrunk to half or less");
    let fix = format!(
        "If that is a loss, first stop or undo what has deleted the data, such as a job or a release. Then run \
         `shoal backup restore {subject} --at {}`, which sets the present files aside, with all that was written \
         since. If the data was deleted on purpose, `shoal backup create {subject}` ends this problem.",
        utc(larger_backup_at)
    );
    Some((title, fix))
}

/// Returns a cause and a fix for a slot whose data had shrunk before its backups began to fail. The usual fix for those,
/// a manual backup, would accept the loss.
pub(super) fn earlier_shrink(record: &BackupRecord) -> Option<(&'static str, String)> {
    let larger_backup_at = record.outcomes.get(&Activity::Backup)?.details.shrunk_since?;
    if was_restored_after_shrink(record) {
        return None;
    }
    let fix = format!(
        "A manual backup accepts the smaller data. If data is missing, run `shoal backup restore {} --at {}` before \
         you make one.",
        record.subject(),
        utc(larger_backup_at)
    );
    Some(("Before that, the data had shrunk to half or less.", fix))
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
