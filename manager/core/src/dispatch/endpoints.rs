//! Reports the load-balancing state of a service's tasks to users.

use std::collections::BTreeMap;

use shoal_proto::model::{EndpointState, ServiceId, Task, TaskEndpoint, TaskId, TaskState, TaskTraffic};

use super::Dispatcher;
use crate::names::{node_name, task_name};
use crate::predicates::is_lost;
use crate::store::Tables;

/// Returns whether the task is assigned to a node and not terminal.
pub(crate) fn is_placed(task: &Task) -> bool {
    let state = task.status.state;
    task.node.is_some() && state >= TaskState::Assigned && !state.is_terminal()
}

impl Dispatcher {
    /// Returns the service's assigned tasks with the traffic counters from their nodes.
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
                name: task_name(task),
                node,
                hostname: node_name(tables, node),
                state: self.endpoint_state(task, tables),
                addresses: task
                    .attachments
                    .iter()
                    .map(|attachment| attachment.address.address)
                    .collect(),
                listening: task.status.ports.listening,
                traffic: traffic.get(&task.id).copied(),
            })
        };
        tables
            .service_tasks(service)
            .filter(|task| is_placed(task))
            .filter_map(|task| endpoint(task))
            .collect()
    }

    fn endpoint_state(&self, task: &Task, tables: &Tables) -> EndpointState {
        let service = tables.service(task.service).map(AsRef::as_ref);
        let is_reachable = !is_lost(tables, task) && !task.node.is_some_and(|node| self.is_suspect(node));
        EndpointState::for_task(task, service, is_reachable)
    }
}
