//! Decides whether a deployer may *enter* a task: run a command in it, or reach its data. Every such access uses this
//! check.
//!
//! The check judges the task's own spec, because the service's spec says nothing about a task that an update has yet to
//! replace.

use shoal_proto::model::{CONFINED, STACK_LABEL, Service, Task};

use super::allow_list::AllowList;
use crate::store::Tables;

/// Checks that the deployers of `stack` could have created the task. The error lists what they may not use.
pub(crate) fn check_entry(tables: &Tables, stack: &str, task: &Task) -> Result<(), String> {
    if task.service_labels.get(STACK_LABEL).is_none_or(|owner| owner != stack) {
        return Err(format!("task {}, which was created outside stack {stack}", task.name()));
    }
    AllowList::check(tables, stack, |list| list.task(&task.service_name, &task.spec))
}

/// Checks that the service's labels for backups and standby copies may act on the task. They take effect at once and
/// without a request, so those of a deployer must not reach a task that runs an administrator's earlier spec.
pub(crate) fn check_labels_reach(tables: &Tables, service: &Service, task: &Task) -> Result<(), String> {
    // An administrator's labels may act on any task. A deployer's may act on a task with the service's current spec,
    // because that spec was checked together with the labels.
    if !service.spec.labels.contains_key(CONFINED) || *task.spec == service.spec.task {
        return Ok(());
    }
    check_entry(tables, service.spec.stack().unwrap_or_default(), task).map_err(|problems| {
        format!("a deployer has changed the service, and its update has yet to replace a task that only an administrator may enter, because of {problems}")
    })
}
