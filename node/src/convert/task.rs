//! Converts tasks to their API form.

use std::collections::BTreeMap;

use shoal_api::types;
use shoal_proto::model::{Network, NetworkId, Task, TaskId, TaskState, TaskStatus, container_id};

use super::generic_resource::api_generic_resources;
use super::network::attached_network;
use super::service::api_port;
use super::task_spec::api_task_spec;
use super::validation::{meta, timestamp, version};

/// Converts a task to its API form. `networks` provides the details of its attachments.
#[must_use]
pub fn task(task: Task, networks: &BTreeMap<NetworkId, Network>) -> types::Task {
    let api_meta = meta(task.meta);
    let attachments = task.attachments.iter().filter_map(|attachment| {
        let network = networks.get(&attachment.network)?;
        // The ingress network is always dual-stack. Show only the first address there, because service discovery would
        // list the task once for each address.
        let shown = if network.spec.ingress { 1 } else { usize::MAX };
        Some(types::NetworkAttachment {
            network: attached_network(network),
            addresses: network
                .addresses(attachment.address)
                .take(shown)
                .map(|address| address.to_string())
                .collect(),
        })
    });
    types::Task {
        id: task.id.to_string(),
        version: api_meta.version,
        created_at: api_meta.created_at,
        updated_at: api_meta.updated_at,
        name: String::new(),
        labels: types::StringMap::default(),
        networks_attachments: attachments.collect(),
        spec: api_task_spec((*task.spec).clone()),
        service_id: task.service.to_string(),
        slot: task.display_slot(),
        node_id: task.node.map(|node| node.to_string()).unwrap_or_default(),
        status: status(task.id, task.status),
        desired_state: state(task.desired),
        generic_resources: api_generic_resources(&task.generic),
        job_iteration: task.job_iteration.map(version),
        volumes: Vec::new(),
    }
}

fn status(task: TaskId, status: TaskStatus) -> types::TaskStatus {
    let effective = status.effective_state();
    let reason = status.reason();
    let has_container = status.container_id.is_some() || status.pid.is_some() || status.exit.is_some();
    let container = types::ContainerStatus {
        // Clients act on this ID, so it is derived from the task's ID. If the reported one were shown, a worker could
        // name another container.
        container_id: status.container_id.map(|_| container_id(task)).unwrap_or_default(),
        pid: status.pid.map_or(0, i64::from),
        exit_code: status.exit.map_or(0, |exit| i64::from(exit.code)),
    };
    types::TaskStatus {
        timestamp: timestamp(status.timestamp),
        state: state(effective),
        reason,
        message: status.message,
        err: status.error,
        container_status: has_container.then_some(container),
        port_status: types::PortStatus {
            ports: status.ports.ports.into_iter().map(api_port).collect(),
        },
    }
}

pub(super) fn state(state: TaskState) -> types::TaskState {
    match state {
        TaskState::New => types::TaskState::New,
        TaskState::Pending => types::TaskState::Pending,
        TaskState::Assigned => types::TaskState::Assigned,
        TaskState::Accepted => types::TaskState::Accepted,
        TaskState::Preparing => types::TaskState::Preparing,
        TaskState::Ready => types::TaskState::Ready,
        TaskState::Starting => types::TaskState::Starting,
        TaskState::Running => types::TaskState::Running,
        TaskState::Complete => types::TaskState::Complete,
        TaskState::Shutdown => types::TaskState::Shutdown,
        TaskState::Failed => types::TaskState::Failed,
        TaskState::Rejected => types::TaskState::Rejected,
        TaskState::Remove => types::TaskState::Remove,
        TaskState::Orphaned => types::TaskState::Orphaned,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::convert::testing;

    #[test]
    fn the_container_id_is_derived_rather_than_reported() {
        let mut running = testing::task(TaskState::Running);
        running.status.container_id = Some("db".to_owned());
        let expected = container_id(running.id);
        assert_eq!(
            task(running, &BTreeMap::new())
                .status
                .container_status
                .unwrap()
                .container_id,
            expected
        );
    }
}
