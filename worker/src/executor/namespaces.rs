//! Puts a task's container into the namespaces that `shoal.namespaces` names, and records whose they are.

use shoal_engine::{ContainerSpec, IpcMode};
use shoal_proto::model::{Labels, container_id};
use shoal_syntax::label::{self, JOINED_TASKS, LabelError, NAMESPACES};
use shoal_syntax::namespaces::{Namespaces, Owner};
use shoal_worker_core::JoinedTasks;

/// Makes the spec join the namespaces that its label names. For each service in the label, `joined` has the task that
/// the core has chosen. The choice is recorded in another label, so that a restarted daemon finds it.
pub(super) fn join(spec: &mut ContainerSpec, joined: &JoinedTasks) -> Result<(), LabelError> {
    let Namespaces { network, pid, ipc } = Namespaces::from_labels(&spec.labels)?;
    if let Some(id) = owning_container(network, joined)? {
        spec.network_mode = format!("container:{id}");
    }
    if let Some(id) = owning_container(ipc, joined)? {
        spec.ipc_mode = IpcMode::Container(id);
    }
    spec.pid_container = owning_container(pid, joined)?;
    spec.host_namespaces.pid = pid == Some(Owner::Host);
    spec.host_namespaces.ipc = ipc == Some(Owner::Host);
    if !joined.is_empty() {
        let entries: Vec<String> = joined
            .iter()
            .map(|(service, task)| format!("{service}={task}"))
            .collect();
        spec.labels.insert(JOINED_TASKS.to_owned(), entries.join(","));
    }
    Ok(())
}

/// Returns the ID of the container that owns a namespace, or `None` for the host's namespace or a new one.
fn owning_container(owner: Option<Owner<'_>>, joined: &JoinedTasks) -> Result<Option<String>, LabelError> {
    let service = match owner {
        Some(Owner::Service(name)) => name,
        Some(Owner::Host) | None => return Ok(None),
    };
    match joined.get(service) {
        Some(task) => Ok(Some(container_id(*task))),
        None => Err(LabelError::invalid(
            NAMESPACES,
            service,
            "this node has no task of that service",
        )),
    }
}

/// Returns the tasks that [`join`] has recorded in a container's labels.
pub(super) fn joined_tasks(labels: &Labels) -> JoinedTasks {
    let parse = |entry: &str| {
        let (service, task) = entry.split_once('=')?;
        Some((service.to_owned(), task.parse().ok()?))
    };
    label::entries(labels, JOINED_TASKS)
        .into_iter()
        .filter_map(parse)
        .collect()
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::{Id, TaskId};

    use super::*;

    #[test]
    fn a_container_joins_the_chosen_task_or_is_not_created() {
        let labels = [(
            NAMESPACES.to_owned(),
            "network=service:vpn,pid=host,ipc=service:vpn".to_owned(),
        )]
        .into();
        let mut spec = ContainerSpec {
            labels,
            ..ContainerSpec::default()
        };
        assert!(join(&mut spec.clone(), &JoinedTasks::new()).is_err());
        let task = TaskId::from_random(7);
        let joined = JoinedTasks::from([("vpn".to_owned(), task)]);
        join(&mut spec, &joined).unwrap();
        assert_eq!(spec.network_container(), Some(container_id(task).as_str()));
        assert_eq!(spec.ipc_mode, IpcMode::Container(container_id(task)));
        assert!(spec.host_namespaces.pid && !spec.host_namespaces.ipc && spec.pid_container.is_none());
        assert_eq!(joined_tasks(&spec.labels), joined);
    }
}
