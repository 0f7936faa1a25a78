//! How the tasks of a service stand in balancing, for people.

use std::collections::BTreeMap;

use shoal_proto::model::{EndpointState, ServiceId, Task, TaskEndpoint, TaskId, TaskState, TaskTraffic};

use super::Dispatcher;
use crate::deciders::condition::{is_gone, node_name};
use crate::explain;
use crate::store::Tables;

/// Whether the task is on its node, or about to be, and has not ended.
pub(crate) fn is_placed(task: &Task) -> bool {
    let state = task.status.state;
    task.node.is_some() && state >= TaskState::Assigned && !state.is_terminal()
}

impl Dispatcher {
    /// All tasks of a service that are somewhere, with what their hosts counted.
    pub(crate) fn endpoints(
        &self,
        service: ServiceId,
        tables: &Tables,
        traffic: &BTreeMap<TaskId, TaskTraffic>,
    ) -> Vec<TaskEndpoint> {
        let endpoint = |task: &Task| {
            let node = task.node?;
            Some(TaskEndpoint {
                task: task.id,
                name: explain::name(task),
                node,
                hostname: node_name(tables, node),
                state: self.endpoint_state(task, tables),
                addresses: task.attachments.iter().map(|held| held.address.address).collect(),
                listening: task.status.ports.listening,
                traffic: traffic.get(&task.id).copied(),
            })
        };
        tables.service_tasks(service).filter(|task| is_placed(task)).filter_map(|task| endpoint(task)).collect()
    }

    fn endpoint_state(&self, task: &Task, tables: &Tables) -> EndpointState {
        EndpointState::of(task, !task.node.is_some_and(|node| self.suspects.contains(&node) || is_gone(tables, node)))
    }
}
