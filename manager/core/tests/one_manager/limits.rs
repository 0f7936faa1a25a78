//! Tests of size limits: oversized requests get short errors, and large workloads do not block others.

use std::time::Duration;

use shoal_manager_core::limits::{
    BLOCKED_TASKS_MAX, MESSAGE_BYTES, NODE_MEMORY_MAX, REPLICAS_MAX, SLOTS_REMOVED_AT_ONCE, STATUS_TEXT_BYTES,
};
use shoal_manager_core::{Input, Output, RequestId, SessionId};
use shoal_proto::model::{
    Availability, ControlRequest, Id as _, Labels, NetworkSpec, NodeDescription, NodeId, PortStatus,
    ResourceReservations, Role, Rollback, SecretOrConfigKind, SecretOrConfigSpec, SensitiveBytes, ServiceSpec,
    TaskReport, TaskState, TaskStatus,
};

use super::host::{SESSION, TestHost, get, node, web};

/// Handles the inputs in one call and returns the size of the largest log entry written.
fn longest_entry(host: &mut TestHost, inputs: Vec<Input>) -> usize {
    let outputs = host.plane.handle_all(host.now, inputs);
    let entries = outputs.iter().filter_map(|output| match output {
        Output::Persist(persist) => Some(&persist.entries),
        _ => None,
    });
    entries.flatten().map(|entry| entry.bytes.len()).max().unwrap()
}

#[test]
fn names_of_64_kib_are_rejected_with_short_messages() {
    let mut host = TestHost::swarm();
    let name = "n".repeat(64 << 10);
    let mut service = web(1);
    service.name.clone_from(&name);
    let network = NetworkSpec {
        name: name.clone(),
        ..NetworkSpec::default()
    };
    let data = SensitiveBytes::from(b"x".to_vec());
    let secret = SecretOrConfigSpec {
        name: name.clone(),
        data,
        ..SecretOrConfigSpec::default()
    };
    let mut host_named = web(1);
    host_named.task.container.hostname = Some(name.clone());
    let requests = [
        (
            ControlRequest::CreateService {
                spec: Box::new(host_named),
            },
            "hostname is too long, 65536 characters",
        ),
        (
            ControlRequest::CreateService {
                spec: Box::new(service),
            },
            "name must be 63 characters or fewer: 'nnn",
        ),
        (
            ControlRequest::CreateNetwork {
                spec: Box::new(network),
            },
            "use 1 to 63 letters",
        ),
        (
            ControlRequest::CreateSecretOrConfig {
                kind: SecretOrConfigKind::Secret,
                spec: Box::new(secret),
            },
            "invalid name, only 64",
        ),
        (ControlRequest::RemoveService { reference: name }, "not found"),
    ];
    for (request, expected) in requests {
        let error = host.request(request).unwrap_err().message;
        assert!(
            error.contains(expected) && error.len() < 4000,
            "'{expected}' is missing, or the message is too long: {error}"
        );
    }
}

#[test]
fn specs_too_large_for_a_log_entry_are_rejected() {
    let mut host = TestHost::swarm();
    let labels = Labels::from([("a".to_owned(), "x".repeat(1 << 20))]);
    let network = NetworkSpec {
        name: "net".to_owned(),
        labels: labels.clone(),
        ..NetworkSpec::default()
    };
    let data = SensitiveBytes::from(b"x".to_vec());
    let config = SecretOrConfigSpec {
        name: "conf".to_owned(),
        labels: labels.clone(),
        data,
        ..SecretOrConfigSpec::default()
    };
    let known = host.plane.tables().node(node()).unwrap().clone();
    let mut labelled = known.spec.clone();
    labelled.labels.clone_from(&labels);
    let mut service = web(1);
    service.labels = labels;
    let requests = [
        (
            ControlRequest::CreateService {
                spec: Box::new(service),
            },
            "service's spec is too large",
        ),
        (
            ControlRequest::CreateNetwork {
                spec: Box::new(network),
            },
            "network's spec is too large",
        ),
        (
            ControlRequest::CreateSecretOrConfig {
                kind: SecretOrConfigKind::Config,
                spec: Box::new(config),
            },
            "config's spec is too large",
        ),
        (
            ControlRequest::UpdateNode {
                node: node(),
                version: known.meta.version,
                spec: labelled,
            },
            "node's spec is too large",
        ),
    ];
    for (request, expected) in requests {
        let error = host.request(request).unwrap_err().message;
        assert!(
            error.contains(expected) && error.contains("at most 512 KiB; shorten its"),
            "{error}"
        );
    }
    let error = host
        .request(ControlRequest::CreateService {
            spec: Box::new(web(REPLICAS_MAX + 1)),
        })
        .unwrap_err();
    assert!(
        error
            .message
            .contains("Replicas 100001 is too large: use at most 100000"),
        "{error}"
    );
}

#[test]
fn large_batch_is_split_into_several_entries() {
    let mut host = TestHost::swarm();
    let create = |number: u64| {
        let data = SensitiveBytes::from(vec![b'x'; 1_000_000]);
        let spec = SecretOrConfigSpec {
            name: format!("c{number}"),
            data,
            ..SecretOrConfigSpec::default()
        };
        let request = ControlRequest::CreateSecretOrConfig {
            kind: SecretOrConfigKind::Config,
            spec: Box::new(spec),
        };
        Input::Request {
            id: RequestId(1000 + number),
            request,
        }
    };
    let longest = longest_entry(&mut host, (0..60).map(create).collect());
    assert!(
        longest < MESSAGE_BYTES / 10,
        "an entry of {longest} bytes would hold up the others"
    );
}

#[test]
fn large_service_is_removed_in_bounded_steps() {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService {
        spec: Box::new(unpublished(40_000)),
    })
    .unwrap();
    assert_eq!(
        host.plane.tables().task_count(),
        40_000,
        "without other requests the service is not throttled"
    );
    let service = get(&mut host).service;
    let version = service.meta.version;
    let spec = Box::new(unpublished(20_000));
    let fewer = ControlRequest::UpdateService {
        service: service.id,
        version,
        spec,
        rollback: Rollback::No,
    };
    let wanted = |host: &TestHost| {
        host.plane
            .tables()
            .tasks()
            .filter(|task| task.desired < TaskState::Remove)
            .count()
    };
    let mut inputs = Vec::new();
    for (request, left) in [
        (fewer, 20_000),
        (
            ControlRequest::RemoveService {
                reference: "web".to_owned(),
            },
            0,
        ),
    ] {
        inputs.push(Input::Request {
            id: RequestId(1),
            request,
        });
        while wanted(&host) > left {
            let before = wanted(&host);
            inputs = step(&mut host, inputs);
            assert!(
                before - wanted(&host) <= SLOTS_REMOVED_AT_ONCE,
                "a larger step would delay the leader's heartbeats"
            );
        }
    }
}

#[test]
fn large_service_is_throttled_but_not_starved() {
    let mut host = TestHost::swarm();
    let request = ControlRequest::CreateService {
        spec: Box::new(unpublished(100_000)),
    };
    let mut inputs = vec![Input::Request {
        id: RequestId(1),
        request,
    }];
    for number in 2..22 {
        inputs = step(&mut host, inputs);
        inputs.push(Input::Request {
            id: RequestId(number),
            request: ControlRequest::GetCluster,
        });
    }
    assert_eq!(
        host.plane.tables().task_count(),
        2_500,
        "one large step, a pause, then one small step per iteration"
    );
    host.stalled_disk = Some(inputs);
    host.resume_disk();
    host.advance(Duration::from_secs(1));
    assert!(
        host.plane.tables().task_count() > 10_000,
        "throttling ends when requests stop"
    );
}

#[test]
fn unschedulable_tasks_are_created_only_up_to_a_limit() {
    let mut host = TestHost::swarm();
    let mut spec = unpublished(5_000);
    spec.task.placement.constraints.push("node.labels.room==yes".to_owned());
    host.request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap();
    host.advance(Duration::from_secs(1));
    assert_eq!(host.plane.tables().task_count(), BLOCKED_TASKS_MAX);
    let explained = host.request(ControlRequest::ExplainService {
        reference: "web".to_owned(),
    });
    assert!(format!("{explained:?}").contains("no more tasks are created"));
    host.label("room", "yes");
    host.report(TaskState::Running);
    assert_eq!(host.plane.tables().task_count(), 5_000);
}

fn unpublished(replicas: u64) -> ServiceSpec {
    ServiceSpec {
        endpoint: Default::default(),
        ..web(replicas)
    }
}

/// Makes one call, a tick later, and returns the resulting disk completions.
fn step(host: &mut TestHost, mut inputs: Vec<Input>) -> Vec<Input> {
    host.now = host.now + Duration::from_millis(50);
    inputs.extend([
        Input::Heartbeat {
            node: node(),
            session: SESSION,
        },
        Input::Tick,
    ]);
    let completion = |output| match output {
        Output::Persist(persist) => Some(Input::Persisted { number: persist.number }),
        _ => None,
    };
    host.plane
        .handle_all(host.now, inputs)
        .into_iter()
        .filter_map(completion)
        .collect()
}

#[test]
fn worker_reports_are_truncated_and_limited_to_its_own_tasks() {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService { spec: Box::new(web(3)) })
        .unwrap();
    host.report(TaskState::Running);
    let task = host.plane.tables().tasks().next().unwrap().id;
    let status = TaskStatus {
        error: "\u{e9}".repeat(3 << 20),
        container_id: Some("c".repeat(1 << 20)),
        ports: PortStatus {
            ports: vec![web(1).endpoint.ports[0].clone(); 10_000],
            ..PortStatus::default()
        },
        ..TaskStatus::new(TaskState::Failed, "x".repeat(3 << 20), host.now)
    };
    let reports = vec![TaskReport { task, status }];
    let other_node = NodeId::from_random(99);
    let session = SessionId(77);
    admit(&mut host, other_node, session);
    host.input(Input::Reports {
        node: other_node,
        session,
        reports: reports.clone(),
    });
    assert_eq!(host.running(), 3, "reports from another node are ignored");
    let longest = longest_entry(
        &mut host,
        vec![Input::Reports {
            node: node(),
            session: SESSION,
            reports,
        }],
    );
    assert!(longest < 10 * STATUS_TEXT_BYTES, "{longest} bytes were written");
}

/// Admits a worker that reports impossible resources, and checks that they are clamped.
fn admit(host: &mut TestHost, node: NodeId, session: SessionId) {
    let role = Role::Worker;
    let availability = Availability::Drain;
    host.input(Input::AdmitNode {
        id: RequestId(5000),
        node,
        role,
        availability,
    });
    let resources = ResourceReservations {
        nano_cpus: i64::MIN,
        memory_bytes: i64::MAX,
    };
    let description = Box::new(NodeDescription {
        resources,
        ..NodeDescription::default()
    });
    let observed_address = [10, 0, 0, 2].into();
    host.input(Input::SessionOpened {
        node,
        session,
        description,
        observed_address,
        data_path_address: None,
    });
    let stored = host.plane.tables().node(node).unwrap().description.resources;
    assert_eq!((stored.nano_cpus, stored.memory_bytes), (0, NODE_MEMORY_MAX));
}
