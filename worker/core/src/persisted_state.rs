//! The state that survives a worker restart: its assignments and the terminal states of its tasks.
//!
//! Containers are not included, because they are rediscovered (`Adopted`). Terminal states are, because a container
//! does not show whether it was asked to stop, and some tasks end without ever having a container.

use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use shoal_proto::model::{AssignmentSet, TaskId, TaskStatus};

/// The persisted state: the last value of each `Persist` action.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct PersistedState {
    /// From the last `PersistAssignments`; `None` if there was none or it is unreadable. Adopted containers then wait
    /// for the first assignments.
    pub assignments: Option<Arc<AssignmentSet>>,
    /// From the last `PersistEnded`.
    pub ended: Arc<BTreeMap<TaskId, TaskStatus>>,
}
