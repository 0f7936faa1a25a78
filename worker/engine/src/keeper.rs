//! Converts between the keeper's types and the engine's, and deletes a container's process.

use shoal_proto::model::Timestamp;
use shoal_runtime::client::{Keeper, KeeperError};
use shoal_runtime::failure::Failure;
use shoal_runtime::signal::Signal;
use shoal_runtime::spec::ContainerId;
use shoal_runtime::state::{ContainerState, ContainerStatus, ExitStatus};

use crate::{ContainerError, ExitInfo, RunState};

/// Converts a container ID to the runtime's type.
pub(crate) fn runtime_id(id: &str) -> Result<ContainerId, ContainerError> {
    ContainerId::new(id).map_err(|error| ContainerError::NotFound(error.value))
}

/// Kills the container's process, if it has one, and removes it from the keeper.
pub(crate) fn delete_process(keeper: &Keeper, id: &str) -> Result<(), ContainerError> {
    match keeper.delete(&runtime_id(id)?) {
        Ok(()) | Err(KeeperError::Rejected(Failure::NotFound { .. })) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// A container's state according to the keeper or, if the keeper does not know it, to its saved exit status.
pub(crate) fn state_of(live: Option<ContainerState>, saved_exit: Option<&ExitInfo>) -> RunState {
    let Some(live) = live else {
        return saved_exit.cloned().map_or(RunState::Lost, RunState::Exited);
    };
    // A process that is just exiting has no PID, which 0 stands for.
    let pid = live.pid.and_then(|pid| i32::try_from(pid).ok()).unwrap_or_default();
    match live.status {
        ContainerStatus::Created => RunState::Created { pid },
        ContainerStatus::Running { started_at } => RunState::Running {
            pid,
            started_at: Timestamp(started_at.as_nanos()),
        },
        // Prefer the saved status, because it also says why a start failed.
        ContainerStatus::Exited(status) => RunState::Exited(saved_exit.cloned().unwrap_or_else(|| exit_info(&status))),
    }
}

pub(crate) fn exit_info(status: &ExitStatus) -> ExitInfo {
    ExitInfo {
        code: status.code(),
        signal: status.signal().map(Signal::number),
        oom_killed: status.oom_killed,
        started_at: Timestamp(status.started_at.map_or(0, |at| at.as_nanos())),
        finished_at: Timestamp(status.finished_at.as_nanos()),
        error: String::new(),
    }
}
