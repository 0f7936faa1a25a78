//! Builds the *data jobs* in a worker's assignments: its work on backups, restores and standby copies. A node has a
//! repository's credentials only during a job that needs them.

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    BackupRecord, DataIdentities, DataJob, DataJobAssignment, DataJobId, DataWork, LostDataState, NodeId,
    RecoveryLimits, Repository, SnapshotOptions, Tree,
};
use shoal_syntax::label::{BACKUP_SECRET, BACKUP_TO};
use std::collections::BTreeMap;
use std::sync::Arc;

use super::credentials;
use super::drill;
use super::retention_hold::{KEEP_ALL, is_held};
use super::slot::users_of;
use crate::store::Tables;
use crate::volumes::backed_up::{BackedUpSlot, has_path};
use crate::volumes::identity::required_identity;
use crate::volumes::{default_backups, lost};

/// Returns the issued jobs in which a node takes part, as performer or as receiver.
#[must_use]
pub fn node_jobs(tables: &Tables, node: NodeId) -> BTreeMap<DataJobId, Arc<DataJobAssignment>> {
    let issued = tables.node_data_jobs(node).filter(|(_, job)| job.issued_at.is_some());
    issued
        .filter_map(|(record, job)| Some((job.id, Arc::new(assignment(tables, record, job)?))))
        .collect()
}

/// Adds to a job everything that its nodes need to perform it. Returns `None` for a drill that has become impossible,
/// which the controller is about to end.
fn assignment(tables: &Tables, record: &BackupRecord, job: &DataJob) -> Option<DataJobAssignment> {
    let slot = BackedUpSlot::new(tables, record);
    let allows_missing = slot.accepts_partial_backup() && matches!(job.work, DataWork::Restore { .. });
    // The first node performs the job. Only a job that sends a copy has a second.
    let receiver = job.nodes().nth(1).and_then(|node| tables.node(node));
    Some(DataJobAssignment {
        job: job.clone(),
        drill: drill::plan(&slot, record, job).ok()?.map(Box::new),
        confinement: slot.confinement(),
        identities: expected_identities(tables, record, job),
        allows_missing,
        recovery: recovery_limits(tables, record, job).or_else(|| drill_limits(record, job)),
        subject: record.subject(),
        snapshot: snapshot_options(slot, job),
        repository: job_repository(tables, record, job),
        address: receiver
            .and_then(|node| node.description.peer_address.clone())
            .unwrap_or_default(),
    })
}

/// Makes a drill prove the backup that a recovery would take, if a restore has passed over the last one.
fn drill_limits(record: &BackupRecord, job: &DataJob) -> Option<RecoveryLimits> {
    let rejected = record.rejected?;
    let is_drill = matches!(job.work, DataWork::Drill { .. });
    is_drill.then_some(RecoveryLimits {
        until: rejected.until,
        needs_same_paths: true,
        inner_paths: Vec::new(),
        rejected: Some(rejected),
    })
}

fn recovery_limits(tables: &Tables, record: &BackupRecord, job: &DataJob) -> Option<RecoveryLimits> {
    let recovery = tables.recovery()?;
    // A later `shoal swarm restore` keeps the record of the recovery.
    let is_last_restore = tables.cluster()?.restored_at == Some(recovery.began_at);
    if !is_last_restore || !job.work.downloads_backup() {
        return None;
    }
    let mut inner_paths = Vec::new();
    for data in &recovery.data {
        let is_own = data.users.contains(&(record.service.clone(), record.slot));
        if is_own && data.state == LostDataState::Missing && has_path(job.trees.iter(), &data.name) {
            inner_paths.push(data.name.clone());
        }
    }
    let at = match job.work {
        DataWork::Restore { at, .. } => at,
        _ => None,
    };
    let is_by_recovery = at.is_some_and(|at| lost::is_time_of(recovery, at));
    let mut rejected = record.rejected;
    if !is_by_recovery && at.zip(rejected).is_some_and(|(at, rejected)| rejected.contains(at)) {
        // The user asks for one of them.
        rejected = None;
    }
    Some(RecoveryLimits {
        until: recovery.until,
        // A user who restores by hand, without this time, may have moved a directory.
        needs_same_paths: is_by_recovery,
        inner_paths,
        rejected,
    })
}

fn snapshot_options(slot: BackedUpSlot<'_>, job: &DataJob) -> SnapshotOptions {
    let allowed_tasks = slot.tasks_for_commands(job.node);
    let settings = slot.settings;
    // The backup's command runs only for a backup, and the snapshot's command for every kind of snapshot.
    let mut commands = Vec::new();
    let is_backup = matches!(job.work, DataWork::Backup { .. });
    if is_backup && let Some(command) = settings.backup.and_then(|backup| backup.command) {
        commands.push(command);
    }
    if let Some(command) = settings.command {
        commands.push(command);
    }
    SnapshotOptions {
        commands,
        allowed_tasks,
        max_freeze: settings.max_freeze,
        interval: settings.standby.map(|standby| standby.interval).unwrap_or_default(),
        skipped: settings.skipped,
    }
}

/// Returns the repository with its credentials, if the job needs it.
fn job_repository(tables: &Tables, record: &BackupRecord, job: &DataJob) -> Option<Repository> {
    let uses_repository = job.work.locks_repository() || job.work.downloads_backup();
    if !uses_repository {
        return None;
    }
    let mut repository = repository(tables, record).ok()?;
    // An older node would also apply retention to manual backups and to those of other swarms, so it gets no rules.
    let is_old = tables
        .node(job.node)
        .is_some_and(|node| node.description.format_version < FormatVersion::V12);
    if is_old {
        repository.keep.clear();
    }
    // The first backup in a location begins at once, before the user can restore one that is already there.
    let is_first = record.backup.is_none();
    if !repository.keep.is_empty() && (is_first || is_held(tables, record, &job.trees)) {
        repository.keep = vec![KEEP_ALL.to_owned()];
    }
    Some(repository)
}

/// Returns the identity that each tree (a volume or a host directory) must have on the job's node. An identity tells
/// one set of data from another with the same name, so that a job does not continue a copy with unrelated data.
fn expected_identities(tables: &Tables, record: &BackupRecord, job: &DataJob) -> DataIdentities {
    let mut expected = DataIdentities::new();
    match job.work {
        DataWork::Sync { .. } | DataWork::Confirm { .. } => {
            if let Some(standby) = &record.standby {
                expected.clone_from(&standby.point.identities);
            }
        }
        DataWork::Backup {
            may_begin_series: false,
            ..
        } => {
            // A directory has no volume record, so its identity comes from the last backup.
            if let Some(point) = &record.backup {
                expected.clone_from(&point.identities);
            }
            let directories = || job.trees.iter().filter(|tree| matches!(tree, Tree::Directory { .. }));
            expected.retain(|name, _| directories().any(|tree| tree.name() == name));
        }
        // This backup may begin a new series, so its directories need not match those of the last backup.
        DataWork::Backup { .. } => {}
        DataWork::Check
        | DataWork::Verify
        | DataWork::Drill { .. }
        | DataWork::Restore { .. }
        | DataWork::Prepare { .. }
        | DataWork::Publish { .. }
        | DataWork::SetAside { .. }
        | DataWork::Discard { .. }
        | DataWork::Release { .. } => return expected,
    }
    // The volume records supply the identities that are still missing.
    for name in job.trees.iter().map(Tree::name) {
        if let Some(identity) = required_identity(tables, job.node, name) {
            expected.entry(name.to_owned()).or_insert(identity);
        }
    }
    expected
}

/// Returns a slot's repository with its credentials.
///
/// # Errors
/// Returns a message for the user if it has none.
pub fn repository(tables: &Tables, record: &BackupRecord) -> Result<Repository, String> {
    let slot = BackedUpSlot::new(tables, record);
    let secret = credentials::slot_secret(&slot);
    let is_default = slot.has_default_backups();
    let backup = slot.settings.backup.ok_or_else(|| {
        format!(
            "it has no repository: set the labels {BACKUP_TO} and {BACKUP_SECRET}{}",
            enable_hint(tables)
        )
    })?;
    let secret = secret.ok_or_else(|| format!("its secret {} was not found: create it", backup.secret))?;
    let mut environment = credentials::environment(&secret.spec, &backup.to)?;
    if is_default && let Some(service) = slot.service {
        credentials::derive_password(&mut environment, &service.spec);
    }
    let has_backups = users_of(tables, &backup.to).any(|user| user.backup.is_some());
    let mut keep = backup.keep;
    // The user may yet want a backup that a restore has passed over, which the next one could displace.
    if lost::has_rejected_last_backup(record) {
        keep.clear();
    }
    Ok(Repository {
        environment,
        swarm: swarm_name(tables),
        has_backups,
        location: backup.to,
        keep,
    })
}

/// Continues the advice for a service without a repository. Its backups may only have been turned off.
pub(super) fn enable_hint(tables: &Tables) -> &'static str {
    if default_backups::is_enabled(tables) {
        ""
    } else {
        "; to use the backups from before a shoal backup disable, run shoal backup enable with their location and \
         recovery file, and restore with --at, because a new backup follows"
    }
}

/// Returns the name under which this swarm makes backups. A restored swarm has the original's ID, so it adds the time
/// of the restore.
fn swarm_name(tables: &Tables) -> String {
    let Some(cluster) = tables.cluster() else {
        return String::new();
    };
    match cluster.restored_at {
        Some(at) => format!("{}-{:x}", cluster.id, at.0),
        None => cluster.id.to_string(),
    }
}
