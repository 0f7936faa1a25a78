//! Warns about a spec whose copies do less than the user may expect, and about a change that ends or weakens them.

use shoal_proto::model::{Mount, MountKind, ServiceSpec, SnapshotOptions};

use super::labels::{BACKUP_KEEP, BACKUP_SCHEDULE, BackupSettings, MANUAL, Settings};
use super::slot::bind_source;
use crate::local_volumes::mounts::local_mounts;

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
    if settings.backup.is_some() || settings.standby.is_some() {
        warnings.extend(left_out(spec, &settings));
    }
    warnings.iter().map(|warning| format!("service {}: {warning}", spec.name)).collect()
}

/// Only the node knows the volumes that the image declares, so each snapshot warns again.
fn left_out(spec: &ServiceSpec, settings: &Settings) -> Option<String> {
    let is_held = |mount: &Mount| {
        local_mounts(&spec.task).any(|local| local.target == mount.target)
            || settings.binds.iter().any(|listed| bind_source(mount, listed).is_some())
    };
    let has_data = |mount: &Mount| !mount.read_only && !matches!(mount.kind, MountKind::Tmpfs { .. });
    let mounts = spec.task.container.mounts.iter().filter(|mount| has_data(mount) && !is_held(mount));
    SnapshotOptions::left_out_warning(&settings.skipped, mounts.map(|mount| mount.target.as_str()).collect())
}

pub(super) fn no_schedule(settings: &BackupSettings) -> Option<String> {
    (settings.schedule.is_none() && !settings.is_manual).then(|| {
        format!("no backup is scheduled: set the label {BACKUP_SCHEDULE} to a cron expression such as @daily, or to {MANUAL}")
    })
}
