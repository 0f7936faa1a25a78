//! Handles containers whose record cannot be parsed. The keeper leaves their processes and files alone, and rejects
//! every request for them until the record file is removed or a new keeper can read it.

use std::time::UNIX_EPOCH;

use crate::cgroup;
use crate::failure::Failure;
use crate::keeper::run::Keeper;
use crate::spec::ContainerId;
use crate::state::{ContainerState, ContainerStatus, Timestamp, UnreadableRecord};

impl Keeper {
    pub(super) fn unreadable_records(&self) -> impl Iterator<Item = &UnreadableRecord> {
        self.unreadable.iter().filter(|record| record.path.exists())
    }

    /// Fails if the container's record is unreadable.
    pub(super) fn check_readable(&self, id: &ContainerId) -> Result<(), Failure> {
        match self
            .unreadable_records()
            .find(|record| record.id().as_ref() == Some(id))
        {
            None => Ok(()),
            Some(record) => Err(Failure::Invalid {
                field: "container record".to_owned(),
                value: record.path.display().to_string(),
                remedy: format!(
                    "it cannot be read ({}); kill the container's processes and remove the file",
                    record.reason
                ),
            }),
        }
    }

    /// Returns the containers with unreadable records that still have processes in their cgroup. They are listed as
    /// running so that the daemon does not start replacements.
    pub(super) fn unreadable_running(&self) -> impl Iterator<Item = ContainerState> {
        self.unreadable_records().filter_map(|record| {
            let id = record.id()?;
            let location = self.host.locate(&format!("{}/{id}", self.host.facts.cgroup_parent));
            let pid = cgroup::member_pids(&location).into_iter().min()?;
            let modified = record
                .path
                .metadata()
                .ok()?
                .modified()
                .ok()?
                .duration_since(UNIX_EPOCH)
                .ok()?;
            let at = Timestamp(i64::try_from(modified.as_nanos()).ok()?);
            let status = ContainerStatus::Running { started_at: at };
            Some(ContainerState {
                id,
                pid: Some(pid),
                status,
                created_at: at,
                terminal: false,
                paused: false,
            })
        })
    }
}
