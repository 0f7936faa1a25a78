//! `shoal migrate status`: says where each group is, and whether Docker has started a moved group again.

use shoal_console::error::Error;

use super::members::Members;
use crate::fleet::Fleet;
use crate::state::{self, Record};
use crate::step::{Phase, System};

/// Where one group is.
#[derive(Debug)]
pub struct GroupStatus {
    pub name: String,
    /// `docker`, `moving`, `shoal` or `returning`.
    pub state: &'static str,
    pub services: usize,
    pub containers: usize,
    pub volumes: usize,
    /// What Docker has started since the move, why its last move went back, or else what it is doing.
    pub note: String,
}

/// Returns the groups in the order of their names.
///
/// # Errors
/// Fails if Shoal's swarm cannot be read.
pub async fn status(fleet: &Fleet) -> Result<Vec<GroupStatus>, Error> {
    let mut groups = Vec::new();
    for record in state::load(fleet).await? {
        let warning = check_docker(fleet, &record).await;
        let mut group = GroupStatus::of(record);
        if let Some(warning) = warning {
            group.note = warning;
        }
        groups.push(group);
    }
    Ok(groups)
}

/// Returns a warning if Docker uses a group that has moved, or cannot be asked.
async fn check_docker(fleet: &Fleet, record: &Record) -> Option<String> {
    if record.phase != Phase::Shoal || record.is_finished {
        return None;
    }
    match Members::read(fleet, System::Docker, &record.group).await {
        Ok(docker) => {
            let name = docker.first_started_again(&record.group).or(docker.stranger)?;
            Some(format!("WARNING: {name} was started in Docker after the move"))
        }
        Err(error) => Some(format!("not checked in Docker: {error}")),
    }
}

impl GroupStatus {
    fn of(record: Record) -> Self {
        let has_failed = !record.failure.is_empty();
        // A group that fails or is reverted in the middle of a move turns around without leaving its phase at once. So
        // `Stopping` and `Starting` can belong to either direction.
        let (state, activity) = match record.phase {
            Phase::Docker if record.is_reverted => ("docker", "reverted"),
            Phase::Docker => ("docker", ""),
            Phase::Preparing => ("moving", "still serves in Docker"),
            Phase::Stopping if !has_failed && !record.is_reverted => ("moving", "stopping in Docker"),
            Phase::Starting if !has_failed => ("moving", "starting in Shoal"),
            Phase::Shoal => ("shoal", ""),
            Phase::Starting | Phase::Returning => ("returning", "stopping in Shoal"),
            Phase::Stopping | Phase::Restoring => ("returning", "starting in Docker"),
        };
        Self {
            name: record.group.name,
            state,
            services: record.group.services.len(),
            containers: record.group.containers.len(),
            volumes: record.group.volumes.len(),
            note: if has_failed {
                record.failure
            } else {
                activity.to_owned()
            },
        }
    }
}
