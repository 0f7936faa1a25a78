//! Converts a sample of a task's container to its API form. The container's labels identify the task.

use shoal_api::types::TaskStats;
use shoal_engine::{ContainerRecord, ContainerUsage, NetworkUsage};

pub const SERVICE_ID_LABEL: &str = "com.docker.swarm.service.id";
pub const SERVICE_NAME_LABEL: &str = "com.docker.swarm.service.name";
pub const STACK_LABEL: &str = "com.docker.stack.namespace";
pub const TASK_ID_LABEL: &str = "com.docker.swarm.task.id";
pub const TASK_NAME_LABEL: &str = "com.docker.swarm.task.name";

/// Returns the value of a container's label, which is empty if the label is absent.
#[must_use]
pub fn label<'a>(record: &'a ContainerRecord, key: &str) -> &'a str {
    record.config.labels.get(key).map_or("", String::as_str)
}

#[must_use]
pub fn task_stats(usage: &ContainerUsage) -> TaskStats {
    let ContainerUsage {
        record,
        cgroup,
        network,
        ..
    } = usage;
    let (network_received, network_sent) = network.as_ref().map_or((0, 0), NetworkUsage::bytes);
    let name = label(record, TASK_NAME_LABEL);
    // A task is named `SERVICE.SLOT.TASK_ID`. The stats show the name without the ID.
    let short_name = name.rsplit_once('.').map_or(name, |(prefix, _task_id)| prefix);
    TaskStats {
        task_id: label(record, TASK_ID_LABEL).to_owned(),
        service_id: label(record, SERVICE_ID_LABEL).to_owned(),
        name: short_name.to_owned(),
        container_id: record.id.clone(),
        cpu_usage: cgroup.cpu_total,
        memory_used: cgroup.working_set(),
        memory_limit: record.resources.limits.memory_bytes.try_into().unwrap_or(0),
        network_received,
        network_sent,
        block_read: cgroup.bytes_read,
        block_written: cgroup.bytes_written,
        pids: cgroup.pids,
    }
}

/// Returns a sample of the first task of the service `shop_web`.
#[cfg(test)]
pub fn example_task_usage(task_id: &str) -> ContainerUsage {
    use shoal_engine::{InterfaceCounters, Owner, TrafficCounters};
    use shoal_proto::model::{ContainerKey, Id as _, Timestamp};

    let name = format!("shop_web.1.{task_id}");
    let labels = [
        ("com.docker.swarm.node.id", "n1"),
        (SERVICE_ID_LABEL, "s1"),
        (SERVICE_NAME_LABEL, "shop_web"),
        (STACK_LABEL, "shop"),
        (TASK_ID_LABEL, task_id),
        (TASK_NAME_LABEL, &name),
    ];
    let labels = labels.map(|(key, value)| (key.to_owned(), value.to_owned())).into();
    let record = ContainerRecord {
        id: format!("c{task_id}"),
        name,
        key: ContainerKey::from_random(1),
        owner: Owner::Client,
        image: "web:1".into(),
        image_id: "sha256:1".into(),
        created_at: Timestamp(1),
        command: Vec::new(),
        hostname: String::new(),
        config: shoal_image::ContainerConfig {
            labels,
            ..Default::default()
        },
        tty: false,
        open_stdin: false,
        init: false,
        read_only: false,
        resources: Default::default(),
        capabilities: Default::default(),
        options: Default::default(),
        mounts: Vec::new(),
        network: Default::default(),
        log: Default::default(),
        stop_timeout_s: 10,
    };
    let cgroup = shoal_runtime::meter::CgroupUsage {
        cpu_total: 1_500_000_000,
        memory_usage: 1000,
        memory_inactive_file: 100,
        bytes_read: 6,
        bytes_written: 7,
        pids: 3,
        ..Default::default()
    };
    let [received, sent] = [10, 20].map(|bytes| TrafficCounters {
        bytes,
        ..Default::default()
    });
    let network = NetworkUsage {
        interfaces: vec![("eth0".into(), InterfaceCounters { received, sent })],
        accepted: 5,
    };
    ContainerUsage {
        record: record.into(),
        started_at: Timestamp(2),
        paused: false,
        cgroup,
        network: Some(network),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_task_is_named_by_its_slot_and_its_memory_excludes_inactive_cache() {
        let expected = json!({
            "TaskID": "t1", "ServiceID": "s1", "Name": "shop_web.1", "ContainerID": "ct1", "CPUUsage": 1_500_000_000,
            "MemoryUsed": 900, "MemoryLimit": 0, "NetworkReceived": 10, "NetworkSent": 20, "BlockRead": 6,
            "BlockWritten": 7, "Pids": 3
        });
        assert_eq!(json!(task_stats(&example_task_usage("t1"))), expected);
    }
}
