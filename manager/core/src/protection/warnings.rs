//! Warns about a spec whose copies do less than the user may expect, and about a change that ends or weakens them.

use shoal_proto::model::ServiceSpec;

use super::labels::{BACKUP_KEEP, BACKUP_SCHEDULE, BackupSettings, MANUAL, Settings};

/// Returns the warnings about the backups and the standby copy that a spec asks for.
#[must_use]
pub fn of_spec(spec: &ServiceSpec) -> Vec<String> {
    let settings = Settings::from_labels(&spec.labels).unwrap_or_default();
    let mut warnings = Vec::new();
    if let Some(backup) = &settings.backup {
        warnings.extend(no_schedule(backup));
        if backup.schedule.is_none() && !backup.keep.is_empty() {
            warnings.push(format!("label {BACKUP_KEEP} has no effect, because it removes only scheduled backups"));
        }
    }
    warnings.iter().map(|warning| format!("service {}: {warning}", spec.name)).collect()
}

pub(super) fn no_schedule(settings: &BackupSettings) -> Option<String> {
    (settings.schedule.is_none() && !settings.is_manual).then(|| {
        format!("no backup is scheduled: set the label {BACKUP_SCHEDULE} to a cron expression such as @daily, or to {MANUAL}")
    })
}
