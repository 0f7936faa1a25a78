//! Turns a task into the engine's [`ContainerSpec`]. Below this point, a task's container is like any other.
//!
//! The core has already expanded the task's templates and resolved its secrets and configs. The action runner has
//! replaced its cluster volumes with bind mounts.

use shoal_engine::{ContainerError, ContainerSpec, MemoryFile, Sandbox};
use shoal_proto::model::{self, ContainerKey, Id, LogDriver, Task, TaskId};
use shoal_worker_core::ContainerFile;

use super::traits::CreateRequest;

/// The label that names a container's service.
pub(super) const SERVICE_LABEL: &str = "com.docker.swarm.service.id";

/// The owner key of a task's container has the same bits as the task's ID.
pub(crate) fn key_of(task: TaskId) -> ContainerKey {
    ContainerKey::from_random(task.bits())
}

pub(crate) fn task_of(key: ContainerKey) -> TaskId {
    TaskId::from_random(key.bits())
}

pub(super) fn container_spec(request: CreateRequest) -> ContainerSpec {
    let CreateRequest { task, image, endpoint, files, cluster_volumes } = request;
    let network_mode = match endpoint {
        None => "host",
        Some(_) if task.spec.networks.iter().any(|network| network.target == "none") => "none",
        Some(_) => "default",
    };
    // In a service, options without a driver name are for json-file, whatever the daemon's default is.
    let log_driver = task.spec.log_driver.clone().map(|driver| match driver.name.as_str() {
        "" => LogDriver { name: "json-file".to_owned(), ..driver },
        _ => driver,
    });
    let file = |ContainerFile { path, uid, gid, mode, data }| MemoryFile { path, uid, gid, mode, data };
    let mut spec = ContainerSpec {
        name: task.name(),
        owner: Some(key_of(task.id)),
        image_id: Some(image),
        resources: task.spec.resources.clone(),
        log_driver,
        network_mode: network_mode.to_owned(),
        sandbox: endpoint.map(|endpoint| Sandbox {
            namespace: endpoint.namespace,
            interfaces: endpoint.interfaces,
            host_gateway: endpoint.host,
            ports: endpoint.info.ports,
            bindings: Vec::new(),
        }),
        files: files.into_iter().map(file).collect(),
        block_devices: cluster_volumes,
        leased: task.is_at_most_one(),
        ..common_fields(task.spec.container.clone())
    };
    spec.labels.extend(swarm_labels(&task));
    spec
}

/// Returns the errors that would keep a service's tasks from starting on any host and with any image.
#[must_use]
pub fn process_problems(spec: &model::ContainerSpec) -> Vec<ContainerError> {
    shoal_engine::process_problems(&common_fields(spec.clone()))
}

/// Converts the fields that both specs have.
pub(crate) fn common_fields(spec: model::ContainerSpec) -> ContainerSpec {
    ContainerSpec {
        image: spec.image,
        labels: spec.labels,
        entrypoint: spec.command,
        cmd: spec.args,
        hostname: spec.hostname,
        env: spec.env,
        working_dir: spec.dir,
        user: spec.user,
        groups: spec.groups,
        privileges: spec.privileges,
        init: spec.init,
        stop_signal: spec.stop_signal,
        tty: spec.tty,
        open_stdin: spec.open_stdin,
        read_only: spec.read_only,
        mounts: spec.mounts,
        stop_timeout: spec.stop_grace_period,
        health_check: spec.health_check,
        extra_hosts: spec.hosts,
        dns: spec.dns,
        sysctls: spec.sysctls,
        capability_add: spec.capability_add,
        capability_drop: spec.capability_drop,
        ulimits: spec.ulimits,
        oom_score_adj: spec.oom_score_adj,
        ..ContainerSpec::default()
    }
}

fn swarm_labels(task: &Task) -> [(String, String); 6] {
    let node = task.node.map(|node| node.to_string()).unwrap_or_default();
    [
        ("com.docker.swarm.task", String::new()),
        ("com.docker.swarm.task.id", task.id.to_string()),
        ("com.docker.swarm.task.name", task.name()),
        ("com.docker.swarm.node.id", node),
        (SERVICE_LABEL, task.service.to_string()),
        ("com.docker.swarm.service.name", task.service_name.clone()),
    ]
    .map(|(key, value)| (key.to_owned(), value))
}

#[cfg(test)]
mod tests {
    use shoal_proto::model::container_id;

    use super::*;

    #[test]
    fn an_empty_entrypoint_and_a_shell_check_of_several_words_are_accepted() {
        let test = ["CMD-SHELL", "pg_isready", "-d", "db"].map(str::to_owned).to_vec();
        let spec = model::ContainerSpec {
            command: vec![String::new()],
            args: vec!["postgres".to_owned()],
            health_check: Some(model::HealthCheck { test, ..model::HealthCheck::default() }),
            ..model::ContainerSpec::default()
        };
        let problems = process_problems(&spec);
        assert!(problems.is_empty(), "{problems:?}");
    }

    #[test]
    fn the_container_id_is_derived_from_the_task_id() {
        let [task, other] = [7, 8].map(TaskId::from_random);
        let id = container_id(key_of(task));
        assert_eq!((id.len(), &id, task_of(key_of(task))), (64, &container_id(task), task));
        assert_ne!(id, container_id(key_of(other)));
    }
}
