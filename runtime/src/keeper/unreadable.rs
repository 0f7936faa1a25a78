//! Handles containers whose record cannot be parsed. The keeper leaves their processes and files alone, and rejects
//! every request for them until the record file is removed or a new keeper can read it.

use std::path::Path;
use std::time::UNIX_EPOCH;

use crate::cgroup;
use crate::failure::Failure;
use crate::keeper::host::HostInfo;
use crate::spec::ContainerId;
use crate::state::{ContainerState, ContainerStatus, Timestamp, UnreadableRecord};

/// The records that could not be parsed when the keeper started.
#[derive(Debug, Default)]
pub(super) struct UnreadableRecords {
    records: Vec<UnreadableRecord>,
}

impl UnreadableRecords {
    pub(super) fn new(records: Vec<UnreadableRecord>) -> Self {
        Self { records }
    }

    /// Returns the records whose files have not been removed since.
    pub(super) fn existing(&self) -> impl Iterator<Item = &UnreadableRecord> {
        self.records.iter().filter(|record| record.path.exists())
    }

    /// Fails if the container's record is unreadable.
    pub(super) fn check(&self, id: &ContainerId) -> Result<(), Failure> {
        let Some(record) = self.existing().find(|record| record.id().as_ref() == Some(id)) else {
            return Ok(());
        };
        Err(Failure::Invalid {
            field: "container record".to_owned(),
            value: record.path.display().to_string(),
            remedy: format!(
                "it cannot be read ({}); kill the container's processes and remove the file",
                record.reason
            ),
        })
    }

    pub(super) fn forget(&mut self, id: &ContainerId) {
        self.records.retain(|record| record.id().as_ref() != Some(id));
    }

    /// Returns the containers with unreadable records that still have processes in their cgroup. They are listed as
    /// running so that the daemon does not start replacements.
    pub(super) fn running_containers(&self, host: &HostInfo) -> impl Iterator<Item = ContainerState> {
        self.existing().filter_map(|record| running_state(host, record))
    }
}

/// Guesses a container's state without its record: the lowest PID is the init process, and the record was last written
/// at the start.
fn running_state(host: &HostInfo, record: &UnreadableRecord) -> Option<ContainerState> {
    let id = record.id()?;
    let pid = cgroup::member_pids(&host.default_cgroup_of(&id)).into_iter().min()?;
    let started_at = modified_at(&record.path)?;
    Some(ContainerState {
        id,
        pid: Some(pid),
        status: ContainerStatus::Running { started_at },
        created_at: started_at,
        terminal: false,
        paused: false,
    })
}

fn modified_at(path: &Path) -> Option<Timestamp> {
    let modified = path.metadata().ok()?.modified().ok()?;
    let since_epoch = modified.duration_since(UNIX_EPOCH).ok()?;
    i64::try_from(since_epoch.as_nanos()).ok().map(Timestamp)
}
