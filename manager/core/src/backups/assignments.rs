//! Builds the data jobs in a worker's assignments. A node has a repository's credentials only during a job that needs them.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    Confinement, DataIdentities, DataJob, DataJobAssignment, DataJobId, DataWork, NodeId, Protection, Repository,
    SnapshotOptions, Tree,
};
use shoal_syntax::label::{BACKUP_SECRET, BACKUP_TO};

use super::credentials;
use super::slot::users_of;
use crate::store::Tables;
use crate::volumes::identity::required_identity;
use crate::volumes::protected::Subject;

pub(crate) fn node_jobs(tables: &Tables, node: NodeId) -> BTreeMap<DataJobId, Arc<DataJobAssignment>> {
    let issued = tables.node_data_jobs(node).filter(|(_, job)| job.issued_at.is_some());
    issued.map(|(object, job)| (job.id, Arc::new(assignment(tables, object, job)))).collect()
}

fn assignment(tables: &Tables, object: &Protection, job: &DataJob) -> DataJobAssignment {
    let subject = Subject::new(tables, object);
    let allowed_tasks = subject.tasks_for_commands(job.node);
    let Subject { settings, labels, .. } = subject;
    let mut commands = Vec::new();
    if matches!(job.work, DataWork::Backup { .. }) {
        commands.extend(settings.backup.and_then(|backup| backup.command));
    }
    commands.extend(settings.command);
    let interval = settings.standby.map(|standby| standby.interval).unwrap_or_default();
    let uses_repository = job.work.locks_repository() || matches!(job.work, DataWork::Restore { .. });
    let receiver = job.nodes().nth(1).and_then(|node| tables.node(node));
    let mut repository = if uses_repository { repository(tables, object).ok() } else { None };
    // An older node would apply retention to manual backups, and to those of other swarms.
    let is_old = tables.node(job.node).is_some_and(|node| node.description.format_version < FormatVersion::V12);
    if is_old && let Some(repository) = &mut repository {
        repository.keep.clear();
    }
    DataJobAssignment {
        job: job.clone(),
        confinement: labels.and_then(Confinement::from_labels),
        identities: expected_identities(tables, object, job),
        subject: object.subject(),
        snapshot: SnapshotOptions {
            commands,
            allowed_tasks,
            max_freeze: settings.max_freeze,
            interval,
            skipped: settings.skipped,
        },
        repository,
        address: receiver.and_then(|node| node.description.peer_address.clone()).unwrap_or_default(),
    }
}

/// Returns the data that a job may accept as the continuation of a copy.
fn expected_identities(tables: &Tables, object: &Protection, job: &DataJob) -> DataIdentities {
    let mut expected = DataIdentities::new();
    match job.work {
        DataWork::Sync { .. } | DataWork::Confirm { .. } => {
            expected.extend(object.standby.iter().flat_map(|standby| standby.point.identities.clone()));
        }
        DataWork::Backup { may_begin_series: false, .. } => {
            // A directory has no volume record.
            expected.extend(object.backup.iter().flat_map(|point| point.identities.clone()));
            expected
                .retain(|name, _| job.trees.iter().any(|it| matches!(it, Tree::Directory { .. }) && it.name() == name));
        }
        DataWork::Backup { .. } => {}
        DataWork::Check
        | DataWork::Verify
        | DataWork::Restore { .. }
        | DataWork::Prepare { .. }
        | DataWork::Publish { .. }
        | DataWork::SetAside { .. }
        | DataWork::Discard { .. }
        | DataWork::Release { .. } => return expected,
    }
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
pub fn repository(tables: &Tables, object: &Protection) -> Result<Repository, String> {
    let Subject { settings, labels, .. } = Subject::new(tables, object);
    let backup = settings
        .backup
        .ok_or_else(|| format!("it has no repository: set the labels {BACKUP_TO} and {BACKUP_SECRET}"))?;
    let secret = labels.and_then(|labels| credentials::secret(tables, labels));
    let secret = secret.ok_or_else(|| format!("its secret {} was not found: create it", backup.secret))?;
    let has_backups = users_of(tables, &backup.to).any(|user| user.backup.is_some());
    Ok(Repository {
        environment: credentials::environment(&secret.spec, &backup.to)?,
        swarm: swarm_name(tables),
        has_backups,
        location: backup.to,
        keep: backup.keep,
    })
}

fn swarm_name(tables: &Tables) -> String {
    let Some(cluster) = tables.cluster() else { return String::new() };
    match cluster.restored_at {
        Some(at) => format!("{}-{:x}", cluster.id, at.0),
        None => cluster.id.to_string(),
    }
}
