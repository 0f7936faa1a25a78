//! The state that survives a worker restart: its assignments and the terminal states of its tasks.
//!
//! Containers are not included, because they are rediscovered (`Adopted`). Terminal states are, because a container
//! does not show whether it was asked to stop, and some tasks end without ever having a container. For the same reason,
//! a task that is stopped for a host shutdown is recorded with its non-terminal status, so that its exit is not
//! mistaken for its end.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use shoal_proto::model::{AssignmentSet, TaskId, TaskState, TaskStatus, Timestamp};

/// The persisted state: the last value of each `Persist` action.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PersistedState {
    /// From the last `PersistAssignments`; `None` if there was none or it is unreadable. Adopted containers then wait
    /// for the first assignments.
    pub assignments: Option<Arc<AssignmentSet>>,
    /// From the last `PersistEnded`.
    pub ended: Arc<BTreeMap<TaskId, TaskStatus>>,
}

impl PersistedState {
    /// Records that a task is stopped for a host shutdown while no core runs, so that the next core starts it again.
    pub fn interrupt(&mut self, task: TaskId, now: Timestamp) {
        Arc::make_mut(&mut self.ended)
            .entry(task)
            .or_insert_with(|| TaskStatus::new(TaskState::Running, "", now));
    }
}
