//! Decides which services the swarm's default backs up, and with which labels. `shoal backup enable` sets that default.
//!
//! The result is derived from the swarm's labels and the specs, and no spec is rewritten. A *group* is a set of
//! services, its *members*, that share data. One member's backups hold the data of all.

use std::borrow::Cow;

use shoal_proto::model::{
    AutoscaleSettings, CONFINED, Labels, Mount, SecretOrConfig, SecretOrConfigKind, ServiceMode, ServiceSpec, TaskSpec,
    Timestamp, Tree,
};
use shoal_syntax::backup_keys::MASTER_SECRET;
use shoal_syntax::label::{
    self, BACKUP_ENABLED, BACKUP_KEEP, BACKUP_SCHEDULE, BACKUP_SECRET, BACKUP_SERVICES_TO, BACKUP_TIMEZONE, BACKUP_TO,
    CANARY, DRILL_LABELS, SNAPSHOT_BINDS, SNAPSHOT_COMMAND, SNAPSHOT_MAX_FREEZE, SNAPSHOT_SKIP, VERIFY_SCHEDULE,
    VERSION_OF,
};

use super::backed_up::has_path;
use super::slot_set::members;
use crate::labels::backups::{bind_source, has_own_repository, without_adjustments};
use crate::labels::drills::has_drill_labels;
use crate::limits::SNAPSHOT_TREES_MAX;
use crate::store::Tables;
use crate::store::mounts::{has_local_volumes, local_mounts};

/// The swarm's labels that apply to a service which does not set them itself.
const INHERITED: [&str; 4] = [BACKUP_SCHEDULE, VERIFY_SCHEDULE, BACKUP_TIMEZONE, BACKUP_KEEP];

/// In this label, `shoal up` on a node lists the directories of the project that a service writes to.
const PROJECT_BINDS_LABEL: &str = "shoal-project-binds";

/// Returns whether the swarm backs up services by default.
pub(crate) fn is_enabled(tables: &Tables) -> bool {
    tables
        .cluster()
        .is_some_and(|cluster| cluster.spec.labels.contains_key(BACKUP_SERVICES_TO))
}

/// Returns whether this is a version of the secret from which the services' passwords are derived.
pub(crate) fn is_master_secret(object: &SecretOrConfig) -> bool {
    let name = object.spec.labels.get(VERSION_OF).unwrap_or(&object.spec.name);
    object.kind == SecretOrConfigKind::Secret && name.eq_ignore_ascii_case(MASTER_SECRET)
}

/// Returns the labels that decide a service's backups and standby copy.
pub(crate) fn effective_labels<'a>(tables: &Tables, spec: &'a ServiceSpec) -> Cow<'a, Labels> {
    if applies_to(tables, spec)
        && let Some(labels) = with_default(tables, spec)
    {
        return Cow::Owned(labels);
    }
    without_adjustments(&spec.labels)
}

/// Returns the service's labels with the default added, or `None` if the swarm has none. A service with its own
/// repository also gets `None`, because the swarm's retention must not remove backups from there.
pub(crate) fn with_default(tables: &Tables, spec: &ServiceSpec) -> Option<Labels> {
    let swarm_labels = &tables.cluster()?.spec.labels;
    let base = swarm_labels.get(BACKUP_SERVICES_TO)?.trim().trim_end_matches('/');
    if has_own_repository(&spec.labels) {
        return None;
    }
    let mut labels = spec.labels.clone();
    labels.insert(BACKUP_TO.to_owned(), format!("{base}/{}", spec.name));
    labels.insert(BACKUP_SECRET.to_owned(), MASTER_SECRET.to_owned());
    for key in INHERITED {
        if let Some(value) = swarm_labels.get(key) {
            labels.entry(key.to_owned()).or_insert_with(|| value.clone());
        }
    }
    Some(labels)
}

/// Returns whether the default gives this service a repository.
pub(crate) fn applies_to(tables: &Tables, spec: &ServiceSpec) -> bool {
    if !is_enabled(tables) || has_own_repository(&spec.labels) || obstacle(spec).is_some() {
        return false;
    }
    if has_adjustments(spec) {
        return true;
    }
    let names = members(tables, &spec.name);
    let mut group = names.iter().filter_map(|name| tables.service_named(name));
    !group.any(|member| stands_in_for(tables, &member.spec, spec))
}

/// Returns whether the user has left the service out.
pub(crate) fn is_left_out(spec: &ServiceSpec) -> bool {
    label::boolean(&spec.labels, BACKUP_ENABLED) == Ok(Some(false))
}

/// Returns whether the service has labels that take effect only in its own backups, and not in another member's.
fn has_adjustments(spec: &ServiceSpec) -> bool {
    spec.labels
        .keys()
        .filter(|key| !DRILL_LABELS.iter().any(|row| row.key == key.as_str()))
        .any(|key| key.starts_with("shoal.backup.") || key == SNAPSHOT_COMMAND || key == SNAPSHOT_MAX_FREEZE)
}

/// Returns whether the service has labels that need backups, its own or its group's.
pub(crate) fn has_backup_labels(spec: &ServiceSpec) -> bool {
    has_adjustments(spec) || has_drill_labels(&spec.labels)
}

/// Returns the source of a mount of a project's directory, unless the user has chosen to skip it.
///
/// The mount must be writable, so that a deployer cannot have a restore replace a path that they may only read.
pub(crate) fn project_bind<'a>(mount: &'a Mount, service_labels: &Labels) -> Option<&'a String> {
    let listed_in = |key: &str| {
        let paths = label::entries(service_labels, key);
        paths.into_iter().find_map(|path| bind_source(mount, path))
    };
    if mount.read_only || listed_in(SNAPSHOT_SKIP).is_some() {
        return None;
    }
    listed_in(PROJECT_BINDS_LABEL)
}

/// Returns whether a task writes to a named local volume or a project's directory, or its
/// service lists bind mounts for snapshots.
pub(crate) fn has_data(task: &TaskSpec, service_labels: &Labels) -> bool {
    let mut mounts = task.container.mounts.iter();
    let has_project_bind = mounts.any(|mount| project_bind(mount, service_labels).is_some());
    local_mounts(task).any(|mount| mount.is_writable) || has_project_bind || service_labels.contains_key(SNAPSHOT_BINDS)
}

/// Returns why the default cannot back up a service, and the remedy. The reason completes a sentence about the service.
pub(crate) fn obstacle(spec: &ServiceSpec) -> Option<(&'static str, &'static str)> {
    let mounts = || local_mounts(&spec.task);
    // In a group, the data may be that of another member, such as a job.
    let has_group_data = spec.has_home() && (has_local_volumes(&spec.task) || has_backup_labels(spec));
    if is_left_out(spec) {
        Some(("has the label shoal.backup.enabled=false", "remove it"))
    } else if !matches!(spec.mode, ServiceMode::Replicated { .. }) || spec.is_one_off() {
        Some((
            "is not a replicated service",
            "mount the data writable in a replicated service on that node too",
        ))
    } else if !has_data(&spec.task, &spec.labels) && !has_group_data {
        Some(("writes to no named local volume", "mount the volume writable"))
    } else if matches!(AutoscaleSettings::from_labels(&spec.labels), Ok(Some(settings)) if settings.max > 1) {
        Some(("is autoscaled to several tasks", "give it a fixed number of replicas"))
    } else if spec.labels.contains_key(CANARY) {
        Some(("is released with canaries", "release it without them"))
    } else if mounts().any(|mount| mount.source.contains("{{") && mount.source.contains(".Node")) {
        Some((
            "has a volume whose name depends on the node",
            "copy the data to a volume without .Node in its name",
        ))
    } else if mounts().any(|mount| mount.is_writable && mount.device.is_some_and(|path| path.starts_with("/dev/"))) {
        Some(("has a volume on a block device", "back it up with another tool"))
    } else if mounts().count() > SNAPSHOT_TREES_MAX {
        Some(("has more volumes than a snapshot can hold", "combine some of them"))
    } else {
        None
    }
}

/// Returns whether the backup labels of `labelled` may act on `member`. An administrator's labels act on every member.
/// A deployer's act only on the services that deployers have deployed in the same stack.
pub(crate) fn may_back_up(labelled: &ServiceSpec, member: &ServiceSpec) -> bool {
    if !labelled.labels.contains_key(CONFINED) {
        return true;
    }
    member.labels.contains_key(CONFINED) && member.stack() == labelled.stack()
}

/// Returns whether the backups of `other` make those of `spec`, a member of the same group, unnecessary.
fn stands_in_for(tables: &Tables, other: &ServiceSpec, spec: &ServiceSpec) -> bool {
    let can_have_backups = has_own_repository(&other.labels) || obstacle(other).is_none();
    if !can_have_backups || !may_back_up(other, spec) || rank(tables, other) >= rank(tables, spec) {
        return false;
    }
    // A member keeps its backups until the other has one of the same data. Directories are compared by their paths,
    // because their names depend on the member.
    let copied = backed_up_trees(tables, other);
    backed_up_trees(tables, spec).iter().all(|tree| match tree {
        Tree::Volume(_) => copied.contains(tree),
        Tree::Directory { path, .. } => has_path(copied.iter(), path),
    })
}

/// Orders the members of a group. The lowest makes the backups, and stays the lowest when a plain member is added.
fn rank<'a>(tables: &Tables, spec: &'a ServiceSpec) -> Rank<'a> {
    let record = tables.backup_record_of(&spec.name, 1);
    // In a group, only a record that has made backups, and then had none for a while, has this time.
    let with_earlier_role = record.filter(|record| record.idle_since.is_some());
    Rank {
        lacks_adjustments: !has_adjustments(spec),
        is_confined: spec.labels.contains_key(CONFINED),
        lacks_backup: record.is_none_or(|record| record.backup.is_none()),
        earlier_role_since: with_earlier_role.map_or(Timestamp(i64::MAX), |record| record.meta.created_at),
        lacks_data: !has_data(&spec.task, &spec.labels),
        name: &spec.name,
    }
}

/// The fields are compared in order.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank<'a> {
    lacks_adjustments: bool,
    is_confined: bool,
    lacks_backup: bool,
    /// Since when it made the backups before those were turned off or it was removed, or else the end of time.
    earlier_role_since: Timestamp,
    lacks_data: bool,
    name: &'a str,
}

fn backed_up_trees<'a>(tables: &'a Tables, spec: &ServiceSpec) -> &'a [Tree] {
    let record = tables.backup_record_of(&spec.name, 1);
    let point = record.and_then(|record| record.backup.as_ref());
    point.map(|point| point.trees.as_slice()).unwrap_or_default()
}
