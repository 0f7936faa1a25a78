//! Keeps a task off data that a task of another service is about to give up, as after a rename.
//!
//! A *former writer* is a task that still writes to a volume or host path although its service has been removed or has
//! other mounts now.
//!
//! The managers cannot tell whether two nodes see the same files, so the new task stays unassigned until the former
//! writer has stopped, whichever node that runs on. Placing the new task on another node instead would start it without
//! the data.

use std::cell::OnceCell;
use std::sync::Arc;

use shoal_proto::model::{ONE_OFF_OF, Service, Task, TaskSpec};

use crate::predicates::{is_live, is_stopped};
use crate::store::Tables;
use crate::store::mounts::{data_paths, written_volumes};
use crate::volumes::groups::write_same_data;

/// The tasks that still write data although their service has been removed or has other mounts now.
pub(super) struct FormerWriters<'a> {
    tables: &'a Tables,
    /// The search is put off until a task with data needs a node.
    versions: OnceCell<Vec<FormerVersion<'a>>>,
}

/// The former writers with one spec.
struct FormerVersion<'a> {
    spec: &'a TaskSpec,
    /// `None` if the service has been removed.
    service: Option<&'a Arc<Service>>,
    tasks: Vec<&'a Arc<Task>>,
}

impl<'a> FormerWriters<'a> {
    pub(super) fn new(tables: &'a Tables) -> Self {
        Self {
            tables,
            versions: OnceCell::new(),
        }
    }

    /// Returns a former writer that must stop before `task` is assigned.
    pub(super) fn blocking_task(&self, task: &Task) -> Option<&'a Arc<Task>> {
        if !writes_data(&task.spec) {
            return None;
        }
        let versions = self.versions.get_or_init(|| find_former_versions(self.tables));
        for version in versions {
            if !version.hands_over_to(&task.spec) {
                continue;
            }
            for &writer in &version.tasks {
                if writer.service != task.service && !are_global_on_different_nodes(task, writer) {
                    return Some(writer);
                }
            }
        }
        None
    }
}

impl FormerVersion<'_> {
    /// Returns whether these tasks write the same data as `spec`, and their service is giving that data up.
    fn hands_over_to(&self, spec: &TaskSpec) -> bool {
        let keeps_sharing = self
            .service
            .is_some_and(|service| write_same_data(&service.spec.task, spec));
        !keeps_sharing && write_same_data(self.spec, spec)
    }
}

/// Tasks of global services use their own node's data, so those on different nodes never wait for each other.
fn are_global_on_different_nodes(task: &Task, other: &Task) -> bool {
    const GLOBAL_SLOT: u64 = 0;
    task.slot == GLOBAL_SLOT && other.slot == GLOBAL_SLOT && task.node != other.node
}

/// Finds all former writers, grouped by their spec.
fn find_former_versions(tables: &Tables) -> Vec<FormerVersion<'_>> {
    let mut versions = Vec::new();
    for (id, version, spec) in tables.task_specs() {
        let service = tables.service(id);
        let has_same_mounts =
            service.is_some_and(|service| service.spec.task.container.mounts == spec.container.mounts);
        if has_same_mounts || !writes_data(spec) {
            continue;
        }
        // Only a task that is certain to stop is waited for. An update may keep an old task until its replacement runs,
        // and the replacement may itself be waiting for data, so waiting for such a task could deadlock.
        let is_leaving = |task: &Task| service.is_none() || !is_live(task);
        let is_former = |task: &&Arc<Task>| {
            // A one-off task runs beside its service on purpose.
            let is_one_off = task.service_labels.contains_key(ONE_OFF_OF);
            task.spec_version == version && is_leaving(task) && !is_one_off && !is_stopped(tables, task)
        };
        let tasks: Vec<_> = tables.service_tasks(id).filter(is_former).collect();
        if !tasks.is_empty() {
            versions.push(FormerVersion { spec, service, tasks });
        }
    }
    versions
}

fn writes_data(spec: &TaskSpec) -> bool {
    written_volumes(spec).next().is_some() || data_paths(spec).next().is_some()
}
