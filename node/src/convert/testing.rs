//! Sample swarm objects for unit tests.

use std::sync::Arc;

use shoal_proto::model::{
    GenericResources, Id, Labels, Meta, Node, NodeDescription, NodeId, NodeSpec, NodeState, NodeStatus, Role, Service,
    ServiceId, ServiceSpec, Task, TaskId, TaskSpec, TaskState, TaskStatus, Timestamp, Version, VolumeRecord,
    VolumeRecordId, VolumeUser,
};

fn meta() -> Meta {
    Meta {
        version: Version(1),
        created_at: Timestamp(1_000_000_000),
        updated_at: Timestamp(2_000_000_000),
    }
}

/// Returns a ready worker node.
pub(crate) fn node() -> Node {
    Node {
        id: NodeId::from_random(1),
        meta: meta(),
        spec: NodeSpec::default(),
        role: Role::Worker,
        description: NodeDescription {
            hostname: "host1".to_owned(),
            ..NodeDescription::default()
        },
        status: NodeStatus {
            state: NodeState::Ready,
            message: String::new(),
            address: String::new(),
            since: Timestamp(0),
            leased_until: Timestamp::default(),
            pressure: Default::default(),
            departure: None,
            was_shut_down: false,
        },
        manager: None,
        data_path_address: String::new(),
        ingress_address: None,
        attachments: Default::default(),
        has_recorded_volumes: false,
    }
}

/// Returns a service named `web` that runs `web:1`.
pub(crate) fn service() -> Service {
    let mut spec = ServiceSpec {
        name: "web".to_owned(),
        ..ServiceSpec::default()
    };
    spec.labels.insert("tier".to_owned(), "front".to_owned());
    spec.task.container.image = "web:1".to_owned();
    Service {
        id: ServiceId::from_random(2),
        meta: meta(),
        spec,
        spec_version: Version(1),
        previous_spec: None,
        is_spec_repeated: false,
        is_held: false,
        canary: None,
        scale: None,
        previous_spec_version: None,
        endpoint: Default::default(),
        update_status: None,
        cron_state: None,
        job_iteration: None,
    }
}

/// Returns a task of [`service`] on [`node`].
pub(crate) fn task(state: TaskState) -> Task {
    Task {
        id: TaskId::from_random(3),
        meta: meta(),
        spec: Arc::new(TaskSpec::default()),
        spec_version: Version(1),
        service: ServiceId::from_random(2),
        service_name: "web".to_owned(),
        service_labels: Labels::default(),
        slot: 1,
        node: Some(NodeId::from_random(1)),
        status: TaskStatus::new(state, "", Timestamp(0)),
        desired: TaskState::Running,
        host_ports: Vec::new(),
        attachments: Vec::new(),
        job_iteration: None,
        failures: 0,
        generic: GenericResources::default(),
    }
}

/// Returns the current copy of the volume `data`, which slot 1 of [`service`] has written on [`node`].
pub(crate) fn volume_record() -> VolumeRecord {
    let service = service();
    VolumeRecord {
        id: VolumeRecordId::from_random(9),
        meta: Meta::default(),
        name: "data".to_owned(),
        node: node().id,
        hostname: "host1".to_owned(),
        user: Some(VolumeUser {
            service: service.id,
            service_name: service.spec.name,
            stack: None,
            slot: 1,
        }),
        is_written: true,
        is_current: true,
        device: None,
        identity: None,
        fault: None,
    }
}
