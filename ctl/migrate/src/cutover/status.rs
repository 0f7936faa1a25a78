//! `shoal migrate status`: says where each group is, from the stored records alone.

use shoal_console::error::Error;

use crate::fleet::Fleet;
use crate::state::{self, Record};
use crate::step::Phase;

/// Where one group is.
#[derive(Debug)]
pub struct GroupStatus {
    pub name: String,
    /// `docker`, `moving`, `shoal` or `returning`.
    pub state: &'static str,
    pub services: usize,
    pub containers: usize,
    pub volumes: usize,
    /// Why its last move went back, or else what it is doing.
    pub note: String,
}

/// Returns the groups in the order of their names.
///
/// # Errors
/// Fails if Shoal's swarm cannot be read.
pub async fn status(fleet: &Fleet) -> Result<Vec<GroupStatus>, Error> {
    let records = state::load(fleet).await?;
    Ok(records.into_iter().map(GroupStatus::of).collect())
}

impl GroupStatus {
    fn of(record: Record) -> Self {
        let has_failed = !record.failure.is_empty();
        // A group that fails or is reverted in the middle of a move turns around without leaving its phase at once. So
        // `Stopping` and `Starting` can belong to either direction.
        let (state, activity) = match record.phase {
            Phase::Docker if record.is_reverted => ("docker", "reverted"),
            Phase::Docker => ("docker", ""),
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
