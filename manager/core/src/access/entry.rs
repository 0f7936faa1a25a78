//! The one check for everything with which a deployer runs a command in a task or reaches the task's data.
//!
//! It judges the task's own spec. The service's spec says nothing about a task that an update has yet to replace.

use shoal_proto::model::{STACK_LABEL, Task};

use crate::admission::AllowList;
use crate::store::Tables;

/// Checks that the deployers of `stack` could have created the task. The error lists what they may not use.
pub(super) fn check_entry(tables: &Tables, stack: &str, task: &Task) -> Result<(), String> {
    if task.service_labels.get(STACK_LABEL).is_none_or(|owner| owner != stack) {
        return Err(format!("task {}, which was created outside stack {stack}", task.name()));
    }
    AllowList::check(tables, stack, |list| list.task(&task.service_name, &task.spec))
}
