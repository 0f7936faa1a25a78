//! Finds the data that the loss of all hosts would destroy, because no backup holds it.
//!
//! The managers know only the volumes that have records, and the mounts in the services' specs.

use std::collections::BTreeMap;
use std::path::Path;

use shoal_proto::model::{
    Activity, BackupRecord, MountKind, NodeId, RecoveryPoint, Service, ServiceSpec, VolumeRecord,
};
use shoal_syntax::label::{self, SNAPSHOT_BINDS, SNAPSHOT_SKIP};

use super::group::linked_advice;
use super::requests::is_only_remembered;
use super::risk::has_failed_verification;
use crate::labels::backups::bind_source;
use crate::limits::BACKED_UP_SLOTS_MAX;
use crate::store::Tables;
use crate::store::mounts::{data_paths, is_per_task, paths_read_at_home};
use crate::volumes::backed_up::{BackedUpSlot, backup_records_of, has_path, has_tree, is_linked, is_up};
use crate::volumes::{default_backups, lost, records};

const NOT_ENABLED: &str = "backups are off: run shoal backup enable";

/// Data that is in no backup.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Unprotected {
    /// Such as `volume data` or `host path /srv`.
    pub name: String,
    /// Empty if no service has used the data.
    pub service: String,
    /// The node's name. Empty if the data is not on one known node.
    pub node: String,
    pub reason: String,
}

/// Lists all data that is in no backup, beginning with the swarm's state.
#[must_use]
pub fn unprotected(tables: &Tables) -> Vec<Unprotected> {
    let mut found = Vec::new();
    if let Some(reason) = state_gap(tables) {
        found.push(Unprotected {
            name: "the swarm's state".to_owned(),
            service: String::new(),
            node: String::new(),
            reason,
        });
    }
    add_volumes(tables, &mut found);
    for service in tables.services().filter(|service| !service.spec.is_one_off()) {
        add_other_mounts(tables, service, &mut found);
    }
    found
}

/// Returns why a recovery would lack the swarm's state, or the services that were created since its backup.
fn state_gap(tables: &Tables) -> Option<String> {
    let record = tables.backup_record_of("", 0);
    let Some(record) = record.filter(|record| !is_only_remembered(tables, record)) else {
        return Some(NOT_ENABLED.to_owned());
    };
    let Some(point) = usable_backup(tables, record) else {
        return Some(record_gap(tables, record).to_owned());
    };
    let is_unknown_to_recovery = |other: &BackupRecord| {
        lost::has_rejected_last_backup(other) && other.rejected.is_some_and(|rejected| rejected.until > point.at)
    };
    if let Some(restored) = tables.backup_records().find(|other| is_unknown_to_recovery(other)) {
        return Some(format!(
            "its last backup is older than the restore of {}, which a recovery would undo: run shoal backup create --swarm",
            restored.subject()
        ));
    }
    let mut services = tables.services().filter(|service| !service.spec.is_one_off());
    let newer = services.find(|service| service.meta.created_at > point.at)?;
    Some(format!(
        "its last backup is older than service {}: run shoal backup create --all",
        newer.spec.name
    ))
}

fn usable_backup<'a>(tables: &Tables, record: &'a BackupRecord) -> Option<&'a RecoveryPoint> {
    if has_failed_verification(tables, record) || lost::is_rejected(record) {
        return None;
    }
    record.backup.as_ref()
}

/// Says why data is in no backup, although it has a repository.
fn record_gap(tables: &Tables, record: &BackupRecord) -> &'static str {
    let has_failed = |activity: Activity| record.outcomes.get(&activity).is_some_and(|last| last.failures > 0);
    if has_failed_verification(tables, record) {
        "its repository failed the last verification: repair it with restic or use a new one, and run shoal backup verify"
    } else if has_failed(Activity::Check) || has_failed(Activity::Backup) {
        "the attempt to back it up failed: remove the cause, and run shoal backup create --all"
    } else if record.home.is_some_and(|home| !is_up(tables, home)) {
        "its node is down, and no backup is on record: shoal backup ls shows whether its repository has an earlier one"
    } else if lost::has_rejected_last_backup(record) {
        "a recovery would not use the backups that the last restore has passed over: run shoal backup create --all"
    } else {
        "no backup holds it yet: run shoal backup create --all"
    }
}

/// Says why the data of a service's slot is in no backup.
fn slot_gap(tables: &Tables, spec: &ServiceSpec, slot: u64) -> String {
    let candidates = backup_records_of(tables, &spec.name, slot);
    if let Some(record) = candidates.iter().find(|record| record.repository.is_some()) {
        record_gap(tables, record).to_owned()
    } else if let Some((obstacle, remedy)) = default_backups::obstacle(spec) {
        format!("{} {obstacle}: {remedy}", spec.name)
    } else if !default_backups::is_enabled(tables) {
        NOT_ENABLED.to_owned()
    } else if tables.backup_records().count() as u64 >= BACKED_UP_SLOTS_MAX {
        format!(
            "at most {BACKED_UP_SLOTS_MAX} replicas in a swarm can have backups: give other services the label shoal.backup.enabled=false"
        )
    } else {
        "its replica has no task: scale the service up".to_owned()
    }
}

fn add_volumes(tables: &Tables, found: &mut Vec<Unprotected>) {
    let all = records::all(tables);
    // A volume has a record for each slot that uses it, and the backup of any of them may hold it.
    let mut copies: BTreeMap<(&str, NodeId), Vec<&VolumeRecord>> = BTreeMap::new();
    for volume in &all {
        copies
            .entry((volume.name.as_str(), volume.node))
            .or_default()
            .push(volume);
    }
    for users in copies.into_values() {
        if users.iter().any(|volume| is_backed_up(tables, volume)) {
            continue;
        }
        let main_user = users
            .into_iter()
            .max_by_key(|volume| (volume.is_current, records::is_in_use(tables, volume), volume.is_written));
        let Some(volume) = main_user else { continue };
        let user = volume.user.as_ref();
        found.push(Unprotected {
            name: format!("volume {}", volume.name),
            service: user.map(|user| user.service_name.clone()).unwrap_or_default(),
            node: records::host_name(tables, volume),
            reason: volume_gap(tables, volume),
        });
    }
}

fn is_backed_up(tables: &Tables, volume: &VolumeRecord) -> bool {
    let Some(user) = &volume.user else { return false };
    let holds_volume = |point: &RecoveryPoint| {
        // A directory's identity changes when it is moved, but a volume has another only if it was created again.
        let identities = point.identities.get(&volume.name).zip(volume.identity.as_ref());
        let is_other_data = volume.device.is_none() && identities.is_some_and(|(copied, present)| copied != present);
        has_tree(&point.trees, &volume.name) && !is_other_data
    };
    let candidates = backup_records_of(tables, &user.service_name, user.slot);
    let mut points = candidates.iter().filter_map(|record| usable_backup(tables, record));
    volume.is_current && points.any(holds_volume)
}

fn volume_gap(tables: &Tables, volume: &VolumeRecord) -> String {
    if let Some(user) = &volume.user
        && let Some(service) = tables.service_named(&user.service_name)
        && volume.is_current
        && records::is_in_use(tables, volume)
    {
        return slot_gap(tables, &service.spec, user.slot);
    }
    "no service uses this copy: mount it in a service, or remove it if it is not needed".to_owned()
}

/// Adds the service's host paths and anonymous volumes.
fn add_other_mounts(tables: &Tables, service: &Service, found: &mut Vec<Unprotected>) {
    let spec = &service.spec;
    let skipped = label::entries(&spec.labels, SNAPSHOT_SKIP);
    let listed = label::entries(&spec.labels, SNAPSHOT_BINDS);
    for mount in &spec.task.container.mounts {
        let target = &mount.target;
        let (name, mut reason) = match &mount.kind {
            MountKind::Volume { source, .. } if is_per_task(source) && !mount.read_only => (
                format!("anonymous volume at {target}"),
                "mount a named volume there".to_owned(),
            ),
            MountKind::Bind { source, .. } => {
                let is_listed = listed.iter().any(|path| bind_source(mount, path).is_some());
                let Some(reason) = path_gap(tables, spec, source, is_listed) else {
                    continue;
                };
                (format!("host path {source}"), reason)
            }
            MountKind::Volume { .. }
            | MountKind::Cluster { .. }
            | MountKind::Image { .. }
            | MountKind::Tmpfs { .. } => continue,
        };
        if skipped.iter().any(|path| Path::new(path) == Path::new(target)) {
            reason = format!("the label {SNAPSHOT_SKIP} lists it: remove it from that label");
        }
        let home = tables.home_of(&spec.name);
        found.push(Unprotected {
            name,
            service: spec.name.clone(),
            node: home
                .map(|home| records::home_name(tables, home.node))
                .unwrap_or_default(),
            reason,
        });
    }
}

/// Returns why a host path is in no backup, or `None` if it is in one or holds no data of the service.
fn path_gap(tables: &Tables, spec: &ServiceSpec, source: &str, is_listed: bool) -> Option<String> {
    let has_data = is_listed
        || data_paths(&spec.task)
            .chain(paths_read_at_home(spec))
            .any(|path| path == source);
    if !has_data {
        return None;
    }
    let records = backup_records_of(tables, &spec.name, 1);
    // A backup has the expanded form of a template, which would not match.
    let is_listed_template = is_listed && source.contains("{{");
    let holds_path = |record: &BackupRecord| {
        let has_source = |point: &RecoveryPoint| is_listed_template || has_path(point.trees.iter(), source);
        usable_backup(tables, record).is_some_and(has_source) && !is_linked(record, source)
    };
    // One backup holds a whole group. Otherwise each replica needs its own.
    let has_backup = records.iter().any(|record| holds_path(record));
    let has_all_replicas = spec.has_home()
        || tables
            .service_backup_records(&spec.name)
            .all(|record| holds_path(record));
    let is_in_next_backup = records
        .iter()
        .any(|record| has_path(BackedUpSlot::new(tables, record).trees().iter(), source));
    // A recovery restores only the paths that the labels still include.
    let is_included = is_listed || is_in_next_backup;
    if has_backup && has_all_replicas && is_included {
        None
    } else if records.iter().any(|record| is_linked(record, source)) {
        Some(linked_advice())
    } else if is_included {
        Some(slot_gap(tables, spec, 1))
    } else {
        Some(format!("if it is a directory, list it in the label {SNAPSHOT_BINDS}"))
    }
}
