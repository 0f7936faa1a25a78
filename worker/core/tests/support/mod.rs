//! Shared test helpers that build tasks, assignments and IDs from small numbers.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use shoal_proto::model::{
    AssignmentSet, Cidr, FileTarget, GenericResources, Id, Listening, LocalNetwork, Meta, NetworkAssignment,
    NetworkAttachment, NetworkId, NodeDescription, NodeId, PortConfig, PortProtocol, PublishMode,
    SecretOrConfigAssignment, SecretOrConfigId, SecretOrConfigKind, SecretOrConfigRef, SecretOrConfigTarget,
    SensitiveBytes, ServiceBackend, ServiceEndpoints, ServiceId, Task, TaskAssignment, TaskExit, TaskId, TaskSpec,
    TaskState, TaskStatus, Timestamp, Version,
};
use shoal_worker_core::ContainerExit;

/// This worker.
pub(crate) fn me() -> NodeId {
    NodeId::from_random(1)
}

/// This worker's description.
pub(crate) fn description() -> NodeDescription {
    NodeDescription {
        hostname: "one".to_owned(),
        ..NodeDescription::default()
    }
}

/// Secret number `n`.
pub(crate) fn secret_id(n: u8) -> SecretOrConfigId {
    SecretOrConfigId::from_random(u128::from(n))
}

/// Secret number `n` as a worker receives it.
pub(crate) fn secret(n: u8) -> SecretOrConfigAssignment {
    SecretOrConfigAssignment {
        kind: SecretOrConfigKind::Secret,
        data: SensitiveBytes::from(vec![n]),
        template: None,
        unavailable_reason: None,
    }
}

/// Adds a reference to secret number `n` to a task.
pub(crate) fn add_secret_reference(assigned: &mut TaskAssignment, n: u8) {
    let target = FileTarget {
        name: format!("p{n}"),
        uid: 0,
        gid: 0,
        mode: 0o444,
    };
    let reference = SecretOrConfigRef {
        kind: SecretOrConfigKind::Secret,
        id: secret_id(n),
        name: format!("p{n}"),
        target: SecretOrConfigTarget::File(target),
    };
    Arc::make_mut(&mut assigned.task.spec)
        .container
        .secrets_and_configs
        .push(reference);
}

/// Task number `n`.
pub(crate) fn task_id(n: u8) -> TaskId {
    TaskId::from_random(u128::from(n))
}

/// Network number `n`.
pub(crate) fn network_id(n: u8) -> NetworkId {
    NetworkId::from_random(u128::from(n))
}

/// The one service.
pub(crate) fn service_id() -> ServiceId {
    ServiceId::from_random(1)
}

/// A time, in milliseconds.
pub(crate) fn at(ms: i64) -> Timestamp {
    Timestamp(ms * 1_000_000)
}

/// A task of the one service, on the host's network unless one is given.
pub(crate) fn task(n: u8, desired: TaskState, network: Option<u8>) -> TaskAssignment {
    let mut spec = TaskSpec::default();
    spec.container.image = "web:1".to_owned();
    spec.resources.limits.memory_bytes = 64 << 20;
    let attachments = network.map(|network| NetworkAttachment {
        network: network_id(network),
        address: Cidr {
            address: address(n),
            prefix: 24,
        },
        aliases: Vec::new(),
    });
    TaskAssignment {
        local_network: if network.is_none() {
            LocalNetwork::Host
        } else {
            LocalNetwork::Bridge
        },
        per_host: Vec::new(),
        rollback_image: None,
        rollback_mount_images: Vec::new(),
        has_standby: false,
        reports_cpu: false,
        reports_activity: false,
        route_check: None,
        has_open_requests: false,
        inherits_files: false,
        blocks_egress: false,
        task: Task {
            id: task_id(n),
            meta: Meta::default(),
            spec: Arc::new(spec),
            spec_version: Version(1),
            service: service_id(),
            service_name: "web".to_owned(),
            service_labels: BTreeMap::new(),
            slot: u64::from(n),
            node: Some(me()),
            status: assigned(),
            desired,
            host_ports: Vec::new(),
            attachments: attachments.into_iter().collect(),
            job_iteration: None,
            failures: 0,
            generic: GenericResources::default(),
        },
    }
}

/// Ingress network number `n`.
pub(crate) fn network(n: u8) -> NetworkAssignment {
    NetworkAssignment {
        encrypted: false,
        name: format!("n{n}"),
        ingress: true,
        subnet: Cidr {
            address: IpAddr::from([10, 0, n, 0]),
            prefix: 24,
        },
        extra_subnets: Vec::new(),
        vni: 4096 + u32::from(n),
        data_path_port: 4789,
        node_address: None,
        mtu: None,
        internal: false,
        ipam: Vec::new(),
    }
}

/// Publishes the given tasks. Each entry is a task number and whether it runs on this worker.
pub(crate) fn publish(set: &mut AssignmentSet, backends: &[(u8, bool)]) {
    let other = NodeId::from_random(2);
    let backend = |n: u8, mine: bool| ServiceBackend {
        address: address(n),
        node: if mine { me() } else { other },
        listening: Listening::default(),
    };
    let backends = backends
        .iter()
        .map(|(n, mine)| (task_id(*n), backend(*n, *mine)))
        .collect();
    let service = ServiceEndpoints {
        name: "web".to_owned(),
        ports: Vec::new(),
        backends,
    };
    set.services.insert(service_id(), Arc::new(service));
}

/// Publishes a TCP port of the one service in ingress mode.
pub(crate) fn publish_port(set: &mut AssignmentSet, port: u16) {
    let config = PortConfig {
        name: String::new(),
        protocol: PortProtocol::Tcp,
        target_port: port,
        published_port: port,
        mode: PublishMode::Ingress,
        host_address: None,
    };
    for service in set.services.values_mut() {
        Arc::make_mut(service).ports.push(config.clone());
    }
}

/// A container exit with this code.
pub(crate) fn exit(code: i32, oom_killed: bool, ms: i64) -> ContainerExit {
    let signal = (code > 128).then_some(code - 128);
    ContainerExit {
        exit: TaskExit {
            code,
            oom_killed,
            logged_error: None,
        },
        signal,
        started_at: at(1),
        finished_at: at(ms),
    }
}

fn address(n: u8) -> IpAddr {
    IpAddr::from([10, 0, 1, n])
}

fn assigned() -> TaskStatus {
    TaskStatus::new(TaskState::Assigned, "", Timestamp::default())
}
