//! Keeps a task off data that a task of another service is about to give up, as after a rename.
//!
//! The managers cannot tell whether two nodes see the same files, so the task waits wherever the other one runs. Placing it
//! on another node instead would start it without the data.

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

    /// Returns a task that must stop before this one is assigned.
    pub(super) fn before(&self, task: &Task) -> Option<&'a Arc<Task>> {
        if !writes_data(&task.spec) {
            return None;
        }
        let hands_over = |version: &&FormerVersion<'a>| {
            let keeps_sharing = version
                .service
                .is_some_and(|service| write_same_data(&service.spec.task, &task.spec));
            !keeps_sharing && write_same_data(version.spec, &task.spec)
        };
        // The tasks of a global service each have their own node's data.
        let is_elsewhere = |other: &Task| task.slot == 0 && other.slot == 0 && task.node != other.node;
        let versions = self.versions.get_or_init(|| find(self.tables));
        let mut tasks = versions
            .iter()
            .filter(hands_over)
            .flat_map(|version| &version.tasks)
            .copied();
        tasks.find(|other| other.service != task.service && !is_elsewhere(other))
    }
}

fn find(tables: &Tables) -> Vec<FormerVersion<'_>> {
    let mut versions = Vec::new();
    for (id, version, spec) in tables.task_specs() {
        let service = tables.service(id);
        let has_same_mounts =
            service.is_some_and(|service| service.spec.task.container.mounts == spec.container.mounts);
        if has_same_mounts || !writes_data(spec) {
            continue;
        }
        // An update may keep an old task until its new one runs, which may be waiting for data in turn.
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
