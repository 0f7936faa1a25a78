//! Warns if a service's *copies*, which are its backups and its standby copy, protect less than the user may expect, or
//! if an update ends or weakens them.

use shoal_proto::model::{
    Labels, Mount, MountKind, ServiceMode, ServiceSpec, SnapshotOptions, WAIT_FOR_VOLUMES, WaitForVolumes,
};
use shoal_syntax::label::{BACKUP_COMMAND, BACKUP_ENABLED, BACKUP_KEEP, BACKUP_SCHEDULE, SNAPSHOT_COMMAND};

use super::retention_rules::keeps_fewer;
use crate::labels::backups::{BackupSettings, MANUAL, Settings, StandbySettings, bind_source, without_adjustments};
use crate::store::Tables;
use crate::store::mounts::{local_mounts, writes_local_data};
use crate::volumes::default_backups::{is_left_out, obstacle, with_default};
use crate::volumes::groups::Group;

/// Returns the warnings about the backups and the standby copy that a spec asks for.
#[must_use]
pub fn of_spec(spec: &ServiceSpec) -> Vec<String> {
    let settings = Settings::from_labels(&without_adjustments(&spec.labels)).unwrap_or_default();
    let mut warnings = Vec::new();
    if let Some(backup) = &settings.backup {
        warnings.extend(no_schedule(backup));
        if backup.command.as_deref().is_some_and(hides_failure) {
            warnings.push(format!(
                "label {BACKUP_COMMAND} has a pipe, so a failure of its first program would go unnoticed: write to a \
                 file and join the programs with &&, or use bash -o pipefail -c"
            ));
        }
        if backup.schedule.is_none() && !backup.keep.is_empty() {
            warnings.push(format!(
                "label {BACKUP_KEEP} has no effect, because it removes only scheduled backups"
            ));
        }
    }
    if has_copies(&settings) {
        warnings.extend(left_out(spec, &settings));
    }
    warnings
        .iter()
        .map(|warning| format!("service {}: {warning}", spec.name))
        .collect()
}

/// A pipeline has the exit code of its last program. Shoal cannot set `pipefail` itself: many images' `sh` lacks it.
fn hides_failure(command: &str) -> bool {
    command.replace("||", "").contains('|') && !command.contains("pipefail")
}

/// Warns about the writable mounts that snapshots leave out. Only the node knows the volumes that the image declares,
/// so each snapshot warns again.
fn left_out(spec: &ServiceSpec, settings: &Settings) -> Option<String> {
    let is_in_snapshots = |mount: &Mount| {
        local_mounts(&spec.task).any(|local| local.target == mount.target)
            || settings.binds.iter().any(|listed| bind_source(mount, listed).is_some())
    };
    let has_data = |mount: &Mount| !mount.read_only && !matches!(mount.kind, MountKind::Tmpfs { .. });
    let mounts = spec
        .task
        .container
        .mounts
        .iter()
        .filter(|mount| has_data(mount) && !is_in_snapshots(mount));
    SnapshotOptions::left_out_warning(&settings.skipped, mounts.map(|mount| mount.target.as_str()).collect())
}

/// Warns about backups without a schedule, unless the user has chosen to make them by hand.
pub(super) fn no_schedule(settings: &BackupSettings) -> Option<String> {
    (settings.schedule.is_none() && !settings.is_manual).then(|| {
        format!("no backup is scheduled: set the label {BACKUP_SCHEDULE} to a cron expression such as @daily, or to {MANUAL}")
    })
}

/// Warns of everything that an update ends or weakens, and of replicas that it adds on the same data. A deploy or a
/// rollback replaces all labels, so the user may not have meant to.
#[must_use]
pub fn of_change(tables: &Tables, before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    let change = describe_change(&effective(tables, before), &effective(tables, after));
    let mut warnings = Vec::from_iter(change);
    warnings.extend(second_replica(tables, before, after));
    warnings
}

/// Returns the remedy if the change ends the backups of a service that still writes to volumes.
pub(crate) fn for_ended_backups(tables: &Tables, before: &ServiceSpec, after: &ServiceSpec) -> Option<String> {
    if before.labels == after.labels || !has_written_volumes(after) {
        return None;
    }
    let has_backups = |spec: &ServiceSpec| {
        let labels = effective(tables, spec).labels;
        Settings::from_labels(&without_adjustments(&labels)).is_ok_and(|settings| settings.backup.is_some())
    };
    (has_backups(before) && !has_backups(after)).then(|| remedy(before, after))
}

/// Returns what the change takes from the standby copy, or from backups that otherwise go on. No rule would notice these
/// losses afterwards.
pub(crate) fn weaker_copies(tables: &Tables, before: &ServiceSpec, after: &ServiceSpec) -> Vec<String> {
    if before.labels == after.labels {
        return Vec::new();
    }
    let settings = |spec: &ServiceSpec| {
        Settings::from_labels(&without_adjustments(&effective(tables, spec).labels)).unwrap_or_default()
    };
    let old = settings(before);
    let new = settings(after);
    let mut losses = Vec::new();
    if let Some(standby) = old.standby {
        // The label may have moved to another member of the group.
        let of_group = || {
            Group::of(tables, &after.name)?
                .services()
                .find_map(|member| settings(&member.spec).standby)
        };
        losses.extend(ended_standby(standby, new.standby.or_else(of_group)));
    }
    if let (Some(old_backup), Some(new_backup)) = (&old.backup, &new.backup) {
        losses.extend(ended_verification(old_backup, new_backup));
        let old_commands = old.command.iter().chain(&old_backup.command).count();
        let new_commands = new.command.iter().chain(&new_backup.command).count();
        if new_commands < old_commands {
            losses.push("removes a command that ran before its backups".to_owned());
        }
    }
    losses
}

/// Returns the old and the new rules of retention, if the next scheduled backup may remove what the old ones have kept.
pub(crate) fn shorter_retention(tables: &Tables, before: &ServiceSpec, after: &ServiceSpec) -> Option<[String; 2]> {
    if before.labels == after.labels {
        return None;
    }
    shorter_retention_in(&effective(tables, before).labels, &effective(tables, after).labels)
}

/// Like [`shorter_retention`], for the labels of a service with its defaults, or those of the swarm.
pub(crate) fn shorter_retention_in(before: &Labels, after: &Labels) -> Option<[String; 2]> {
    let settings = |labels: &Labels| Settings::from_labels(&without_adjustments(labels)).ok()?.backup;
    let old = settings(before)?;
    let new = settings(after)?;
    let is_scheduled = old.schedule.is_some() && new.schedule.is_some();
    let describe = |rules: &[String]| {
        if rules.is_empty() {
            "all".to_owned()
        } else {
            rules.join(",")
        }
    };
    (is_scheduled && old.to == new.to && keeps_fewer(&old, &new)).then(|| [describe(&old.keep), describe(&new.keep)])
}

/// Adds the swarm's default backups. It makes no difference here which member of a group makes them.
fn effective(tables: &Tables, spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    if let Some(labels) = with_default(tables, &spec)
        && obstacle(&spec).is_none()
    {
        spec.labels = labels;
    }
    spec
}

/// Returns the advice for undoing a change of the labels or the mounts.
fn remedy(before: &ServiceSpec, after: &ServiceSpec) -> String {
    if is_left_out(after) && !is_left_out(before) {
        format!("remove the label {BACKUP_ENABLED}=false")
    } else if after
        .labels
        .get(BACKUP_KEEP)
        .is_some_and(|keep| before.labels.get(BACKUP_KEEP) != Some(keep))
    {
        "give the labels their earlier values before the next scheduled backup".to_owned()
    } else if writes_local_data(&before.task) && !writes_local_data(&after.task) {
        "mount its data again".to_owned()
    } else {
        "add the labels again; a stack file needs them under deploy.labels".to_owned()
    }
}

/// Warns if a service whose data matters goes from at most one replica to several with the same volume.
fn second_replica(tables: &Tables, before: &ServiceSpec, after: &ServiceSpec) -> Option<String> {
    let volume = newly_shared_volume(tables, before, after)?;
    Some(format!(
        "WARNING: replicas of service {0} on one node write to volume {volume} at once, which corrupts a database. Unless \
         the program allows this, run shoal service scale {0}=1 now",
        after.name
    ))
}

/// Returns the volume of which [`second_replica`] warns.
pub(crate) fn newly_shared_volume(tables: &Tables, before: &ServiceSpec, after: &ServiceSpec) -> Option<String> {
    let is_scaled_out = matches!(before.mode, ServiceMode::Replicated { replicas: 0 | 1 })
        && matches!(after.mode, ServiceMode::Replicated { replicas: 2.. });
    if !is_scaled_out {
        return None;
    }
    let after = effective(tables, after);
    let settings = Settings::from_labels(&without_adjustments(&after.labels)).unwrap_or_default();
    if !after.has_home() && !has_copies(&settings) {
        return None;
    }
    let volume = local_mounts(&after.task).find(|mount| mount.is_writable && !mount.source.contains(".Task."))?;
    Some(volume.source.to_owned())
}

fn describe_change(before: &ServiceSpec, after: &ServiceSpec) -> Option<String> {
    let old = Settings::from_labels(&without_adjustments(&before.labels)).unwrap_or_default();
    let new = Settings::from_labels(&without_adjustments(&after.labels)).unwrap_or_default();
    let mut losses = Vec::new();
    if let Some(backup) = &old.backup {
        losses.extend(weaker_backups(backup, new.backup.as_ref()));
    }
    if let Some(standby) = old.standby {
        losses.extend(weaker_standby(standby, new.standby));
    }
    if has_copies(&new) && old.command.is_some() && new.command.is_none() {
        losses.push(format!("no longer runs {SNAPSHOT_COMMAND} before its snapshots"));
    }
    // Services that share data form a group. A member's bind mounts may be in the snapshots that another member takes.
    let is_copied_by_group = after.has_home() && !has_copies(&old);
    if has_copies(&new) || is_copied_by_group {
        let dropped = old.binds.iter().filter(|path| !new.binds.contains(path));
        losses.extend(dropped.map(|path| format!("leaves {path} out of its snapshots")));
    }
    let waits_less = own_wait_setting(after, &new) < own_wait_setting(before, &old);
    if has_written_volumes(after) && waits_less {
        losses.push(format!(
            "may let its tasks start without their data (see the label {WAIT_FOR_VOLUMES})"
        ));
    }
    if losses.is_empty() {
        return None;
    }
    Some(format!(
        "WARNING: this change of service {} {}. If you did not mean to, {}",
        after.name,
        losses.join(", and "),
        remedy(before, after)
    ))
}

fn weaker_backups(old: &BackupSettings, new: Option<&BackupSettings>) -> Vec<String> {
    let Some(new) = new else {
        return vec!["ends its backups".to_owned()];
    };
    let mut losses = Vec::new();
    if new.to != old.to {
        losses.push(format!("leaves its earlier backups behind in {}", old.to));
    }
    if old.schedule.is_some() && new.schedule.is_none() {
        losses.push("ends its scheduled backups".to_owned());
    }
    losses.extend(ended_verification(old, new));
    if old.command.is_some() && new.command.is_none() {
        losses.push(format!("no longer runs {BACKUP_COMMAND} before its backups"));
    }
    if old.schedule.is_some() && keeps_fewer(old, new) {
        losses.push(format!("keeps fewer backups (see the label {BACKUP_KEEP})"));
    }
    losses
}

fn ended_verification(old: &BackupSettings, new: &BackupSettings) -> Option<String> {
    let has_ended = old.verify_schedule.is_some() && new.verify_schedule.is_none();
    has_ended.then(|| "ends the scheduled verification of its backups".to_owned())
}

fn weaker_standby(old: StandbySettings, new: Option<StandbySettings>) -> Vec<String> {
    let mut losses = Vec::new();
    if new.is_some_and(|new| new.interval > old.interval) {
        losses.push("lets its standby copy grow older".to_owned());
    }
    losses.extend(ended_standby(old, new));
    losses
}

fn ended_standby(old: StandbySettings, new: Option<StandbySettings>) -> Option<String> {
    let Some(new) = new else {
        return Some("ends its standby copy".to_owned());
    };
    let ends_failover = old.failover_after.is_some() && new.failover_after.is_none();
    ends_failover.then(|| "ends its automatic failover".to_owned())
}

fn has_copies(settings: &Settings) -> bool {
    settings.backup.is_some() || settings.standby.is_some()
}

fn has_written_volumes(spec: &ServiceSpec) -> bool {
    local_mounts(&spec.task).any(|mount| mount.is_writable)
}

/// Returns whether the service's tasks wait for their volumes, going by its spec alone. This is
/// `volumes::waiting::wait_policy` without the swarm's default.
fn own_wait_setting(spec: &ServiceSpec, settings: &Settings) -> WaitForVolumes {
    match WaitForVolumes::from_labels(&spec.labels).unwrap_or_default() {
        Some(WaitForVolumes::No) => WaitForVolumes::No,
        Some(_) | None if has_copies(settings) => WaitForVolumes::Always,
        None if spec.has_home() => WaitForVolumes::Always,
        Some(setting) => setting,
        None => WaitForVolumes::No,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BACKUPS: &str = "backup.to=/a backup.secret=keys backup.schedule=@daily";

    /// The labels are separated by spaces, and lack their prefix.
    fn spec(labels: &str) -> ServiceSpec {
        let mut spec = ServiceSpec {
            name: "db".to_owned(),
            ..ServiceSpec::default()
        };
        let pairs = labels.split(' ').filter_map(|pair| pair.split_once('='));
        spec.labels = pairs
            .map(|(key, value)| (format!("shoal.{key}"), value.to_owned()))
            .collect();
        let volume = |source: &str| MountKind::Volume {
            source: source.to_owned(),
            options: Default::default(),
        };
        let bind = MountKind::Bind {
            source: "/srv".to_owned(),
            options: Default::default(),
        };
        spec.task.container.mounts = vec![
            Mount::new(volume("data"), "/data"),
            Mount::new(volume(""), "/cache"),
            Mount::new(bind, "/files"),
        ];
        spec
    }

    #[test]
    fn a_spec_is_warned_about_what_it_leaves_out() {
        let warnings = |labels: &str| of_spec(&spec(labels)).join("\n");
        assert_eq!(warnings(""), "");
        assert!(warnings("standby=1m").contains("snapshots leave out /cache, /files:"));
        assert_eq!(warnings("standby=1m snapshot.binds=/files snapshot.skip=/cache/"), "");
        let unscheduled = "backup.to=/a backup.secret=keys snapshot.skip=/cache,/files";
        assert!(warnings(unscheduled).contains("no backup is scheduled"));
        assert_eq!(warnings(&format!("{unscheduled} backup.schedule=manual")), "");
        assert!(warnings(&format!("{unscheduled} backup.schedule=manual backup.keep=7")).contains("has no effect"));
    }

    #[test]
    fn a_second_replica_on_protected_data_gets_a_warning() {
        let scaled = |labels: &str, replicas| ServiceSpec {
            mode: ServiceMode::Replicated { replicas },
            ..spec(labels)
        };
        let tables = Tables::default();
        let warns = |labels, from, to| second_replica(&tables, &scaled(labels, from), &scaled(labels, to)).is_some();
        assert!(warns("home=true", 1, 2) && warns(BACKUPS, 0, 3));
        assert!(!warns("home=true", 2, 3) && !warns("home=true", 0, 1) && !warns("", 1, 2));
    }

    #[test]
    fn each_weakening_is_named_and_its_opposite_is_not() {
        let cases = [
            (
                BACKUPS.to_owned(),
                String::new(),
                "ends its backups, and may let its tasks start without their data",
            ),
            (
                BACKUPS.to_owned(),
                format!("{BACKUPS} backup.schedule=manual"),
                "ends its scheduled backups",
            ),
            (BACKUPS.to_owned(), format!("{BACKUPS} backup.keep=7"), "keeps fewer"),
            (
                format!("{BACKUPS} backup.keep=2d"),
                format!("{BACKUPS} backup.keep=30h"),
                "keeps fewer",
            ),
            (
                format!("{BACKUPS} backup.verify-schedule=@weekly"),
                BACKUPS.to_owned(),
                "ends the scheduled verification",
            ),
            (
                format!("{BACKUPS} standby=1m"),
                BACKUPS.to_owned(),
                "ends its standby copy",
            ),
            (
                format!("{BACKUPS} backup.command=dump"),
                BACKUPS.to_owned(),
                "no longer runs",
            ),
            (
                "standby=1m snapshot.command=checkpoint".to_owned(),
                "standby=1m".to_owned(),
                "no longer runs shoal.snapshot.command",
            ),
            ("standby=1m".to_owned(), "standby=1h".to_owned(), "grow older"),
            (
                "standby=1m standby.failover-after=1m".to_owned(),
                "standby=1m".to_owned(),
                "automatic failover",
            ),
            (
                "standby=1m snapshot.binds=/files".to_owned(),
                "standby=1m".to_owned(),
                "leaves /files out",
            ),
            (
                "wait-for-volumes=always".to_owned(),
                "wait-for-volumes=true".to_owned(),
                "without their data",
            ),
        ];
        for (strong, weak, expected) in cases {
            let warning = describe_change(&spec(&strong), &spec(&weak)).unwrap_or_default();
            assert!(warning.contains(expected), "{strong} to {weak}: {warning}");
            assert_eq!(describe_change(&spec(&weak), &spec(&strong)), None);
        }
    }

    #[test]
    fn a_pipe_hides_a_failure_unless_it_has_pipefail() {
        assert!(hides_failure("pg_dump shop | gzip > /dumps/shop.gz"));
        assert!(!hides_failure(
            "bash -o pipefail -c 'pg_dump shop | gzip > /dumps/shop.gz'"
        ));
        assert!(!hides_failure("pg_dump shop > /dumps/shop.sql || exit 2"));
    }
}
