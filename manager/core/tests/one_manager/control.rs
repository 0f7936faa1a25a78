//! Tests of control API requests and worker reports: the service lifecycle, acknowledgements, and manager restarts.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_manager_core::{Answer, ControlPlane, Input, PlaneConfig, RequestId, Restored, SnapshotRecord};
use shoal_proto::model::{
    ControlErrorKind, ControlReply, ControlRequest, HealthCheck, HostState, Labels, LocalNetwork, LogDriver,
    NetworkAttachmentSpec, PortProtocol, PublishMode, Rollback, TaskReport, TaskState, TaskStatus, Verification,
};

use super::host::{SESSION, TestHost, get, node, web};

#[test]
fn creates_scales_updates_and_removes() {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService { spec: Box::new(web(3)) })
        .unwrap();
    assert_eq!(host.assignments.tasks.len(), 3, "{:?}", host.plane.tables());
    assert!(host.assignments.tasks.values().all(|it| it.task.attachments.len() == 1));
    host.report(TaskState::Running);
    assert_eq!(get(&mut host).status.running, 3);
    assert_eq!(host.assignments.services.values().next().unwrap().backends.len(), 3);

    let view = get(&mut host);
    let spec = Box::new(web(10));
    let service = view.service.id;
    let version = view.service.meta.version;
    host.request(ControlRequest::UpdateService {
        service,
        version,
        spec,
        rollback: Rollback::No,
    })
    .unwrap();
    host.report(TaskState::Running);
    assert_eq!(host.running(), 10);

    let mut spec = Box::new(web(10));
    spec.task.container.image = "reg.example/web:2".to_owned();
    spec.update.parallelism = 4;
    let version = get(&mut host).service.meta.version;
    host.request(ControlRequest::UpdateService {
        service,
        version,
        spec,
        rollback: Rollback::No,
    })
    .unwrap();
    for _ in 0..12 {
        host.report(TaskState::Running);
        host.advance(Duration::from_secs(1));
    }
    let second = |it: &&std::sync::Arc<shoal_proto::model::Task>| it.spec.container.image.ends_with(":2");
    let tasks = host.plane.tables().tasks();
    assert_eq!(
        tasks
            .filter(second)
            .filter(|task| task.status.state == TaskState::Running)
            .count(),
        10
    );
    host.advance(Duration::from_secs(6));
    assert_eq!(
        get(&mut host).service.update_status.unwrap().message,
        "update completed"
    );

    host.request(ControlRequest::RemoveService {
        reference: "web".to_owned(),
    })
    .unwrap();
    host.report(TaskState::Running);
    assert_eq!(host.plane.tables().tasks().count(), 0);
    assert!(host.assignments.tasks.is_empty() && host.assignments.services.is_empty());
}

#[test]
fn restarted_host_gets_no_connections_until_its_tasks_run_again() {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService { spec: Box::new(web(2)) })
        .unwrap();
    host.report(TaskState::Running);
    let served = |host: &TestHost| host.assignments.services.values().next().unwrap().backends.len();
    let since = |host: &TestHost| host.plane.tables().tasks().map(|task| task.status.timestamp).max();
    let first = (served(&host), since(&host));
    host.advance(Duration::from_secs(1));
    for state in [TaskState::Accepted, TaskState::Preparing, TaskState::Starting] {
        host.report(state);
        assert_eq!((served(&host), get(&mut host).status.running), (0, 0), "{state:?}");
    }
    assert_eq!(host.running(), 2, "the tasks are not replaced");
    host.report(TaskState::Running);
    assert_eq!((served(&host), get(&mut host).status.running), (2, 2));
    assert!(first.0 == 2 && since(&host) > first.1, "the running timestamp is reset");
}

#[test]
fn task_is_drained_once_every_node_acknowledges_its_removal() {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService { spec: Box::new(web(2)) })
        .unwrap();
    host.report(TaskState::Running);
    host.is_slow = true;
    let view = get(&mut host);
    let service = view.service.id;
    let version = view.service.meta.version;
    let spec = Box::new(web(1));
    host.request(ControlRequest::UpdateService {
        service,
        version,
        spec,
        rollback: Rollback::No,
    })
    .unwrap();
    let stopping = host
        .assignments
        .tasks
        .values()
        .find(|it| it.task.desired > TaskState::Running)
        .unwrap()
        .task
        .id;
    assert_eq!(host.assignments.services.values().next().unwrap().backends.len(), 1);
    assert!(
        host.assignments.drained.is_empty(),
        "the kernel may still route connections to it"
    );
    host.advance(Duration::from_millis(200));
    assert!(host.assignments.drained.is_empty());
    host.acknowledge();
    assert_eq!(host.assignments.drained.keys().copied().collect::<Vec<_>>(), [stopping]);
    host.report(TaskState::Running);
    assert!(host.assignments.drained.is_empty(), "the task has exited");

    // The worker itself reports that a task is draining.
    host.acknowledge();
    let task = host
        .assignments
        .tasks
        .values()
        .find(|it| it.task.desired == TaskState::Running)
        .unwrap()
        .task
        .clone();
    let stored = host.plane.tables().task(task.id).unwrap();
    let status = TaskStatus {
        draining: true,
        pid: Some(7),
        ..stored.status.clone()
    };
    let reports = vec![TaskReport { task: task.id, status }];
    host.input(Input::Reports {
        node: node(),
        session: SESSION,
        reports,
    });
    assert!(host.assignments.services.values().next().unwrap().backends.is_empty());
    assert!(host.assignments.drained.is_empty());
    host.acknowledge();
    assert!(host.assignments.drained.contains_key(&task.id));
}

#[test]
fn removal_waits_for_acknowledgements_or_names_lagging_nodes() {
    let remove = || ControlRequest::RemoveService {
        reference: "web".to_owned(),
    };
    let take_warnings = |host: &mut TestHost| match host.replies.pop().unwrap().1.unwrap() {
        Answer::Control(ControlReply::ServiceRemoved { warnings }) => warnings,
        other => panic!("unexpected reply {other:?}"),
    };
    let mut host = TestHost::swarm();
    for acknowledges in [true, false] {
        host.is_slow = false;
        host.request(ControlRequest::CreateService { spec: Box::new(web(1)) })
            .unwrap();
        host.report(TaskState::Running);
        host.is_slow = true;
        host.replies.clear();
        host.input(Input::Request {
            id: RequestId(1000),
            request: remove(),
        });
        assert!(host.assignments.services.is_empty());
        assert!(host.replies.is_empty(), "the kernel may still route connections to it");
        if acknowledges {
            host.acknowledge();
            assert!(take_warnings(&mut host).is_empty());
        } else {
            host.advance(Duration::from_secs(3));
            let warnings = take_warnings(&mut host);
            assert!(warnings[0].contains("one did not confirm it yet"), "{warnings:?}");
        }
    }
}

#[test]
fn verification_reports_each_nodes_result_or_timeout() {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService { spec: Box::new(web(1)) })
        .unwrap();
    host.report(TaskState::Running);
    let request_verification = |host: &mut TestHost, number: u64| {
        host.input(Input::Request {
            id: RequestId(number),
            request: ControlRequest::VerifyNetworks,
        });
        assert!(
            host.replies.iter().all(|(id, _)| *id != RequestId(number)),
            "no node has responded yet"
        );
    };
    let respond = |host: &mut TestHost, digest: u64, outcome| {
        let number = host.last_verification.unwrap();
        let revision = host.last_revision;
        let verification = Verification {
            number,
            revision,
            digest,
            outcome,
            traffic: BTreeMap::new(),
        };
        host.input(Input::Verified {
            node: node(),
            session: SESSION,
            verification,
        });
    };
    let state = |host: &mut TestHost, number: u64| {
        let (_, outcome) = host.replies.iter().find(|(id, _)| *id == RequestId(number)).unwrap();
        match outcome.clone().unwrap() {
            Answer::Control(ControlReply::NetworksVerified(hosts)) => hosts[0].state.clone(),
            other => panic!("unexpected reply {other:?}"),
        }
    };
    let digest = host.assignments.endpoint_digest();
    request_verification(&mut host, 2000);
    respond(&mut host, digest, Ok(Vec::new()));
    assert_eq!(
        state(&mut host, 2000),
        HostState::Compared {
            differences: Vec::new()
        }
    );

    // One result satisfies all earlier requests.
    request_verification(&mut host, 2001);
    request_verification(&mut host, 2002);
    respond(&mut host, digest + 1, Ok(vec!["one".to_owned()]));
    let HostState::Compared { differences } = state(&mut host, 2001) else {
        panic!("expected a comparison result")
    };
    assert_eq!(differences, ["one", "its endpoints differ from those it was sent"]);
    assert_eq!(state(&mut host, 2002), HostState::Compared { differences });

    request_verification(&mut host, 2003);
    respond(&mut host, digest, Err("no netlink".to_owned()));
    assert_eq!(
        state(&mut host, 2003),
        HostState::Failed {
            reason: "no netlink".to_owned()
        }
    );

    // A malicious worker can neither exhaust the leader's memory nor inject terminal escapes.
    request_verification(&mut host, 2005);
    respond(&mut host, digest, Ok(vec!["\u{1b}[2J".repeat(5000); 5000]));
    let HostState::Compared { differences } = state(&mut host, 2005) else {
        panic!("expected a comparison result")
    };
    assert_eq!(
        (differences.len(), differences[0].len(), &differences[0][..3]),
        (101, 2048, "[2J")
    );

    request_verification(&mut host, 2004);
    host.advance(Duration::from_secs(6));
    assert_eq!(state(&mut host, 2004), HostState::TimedOut);
}

#[test]
fn assignments_carry_the_tasks_local_network() {
    let mut host = TestHost::swarm();
    let tables = host.plane.tables();
    let id = |name| tables.network_named(name).unwrap().id.to_string();
    let host_id = id("host");
    let bridge_id = id("bridge");
    let cases = [
        ("Host", LocalNetwork::Host),
        (host_id.as_str(), LocalNetwork::Host),
        (bridge_id.as_str(), LocalNetwork::Bridge),
        ("none", LocalNetwork::None),
    ];
    for (number, (target, expected)) in cases.into_iter().enumerate() {
        let mut spec = web(1);
        spec.name = format!("web{number}");
        spec.endpoint.ports.clear();
        let target = target.to_owned();
        spec.task.networks = vec![NetworkAttachmentSpec {
            target,
            aliases: Vec::new(),
            driver_options: Labels::new(),
        }];
        host.request(ControlRequest::CreateService {
            spec: Box::new(spec.clone()),
        })
        .unwrap();
        let sent = host
            .assignments
            .tasks
            .values()
            .find(|sent| sent.task.service_name == spec.name)
            .unwrap();
        assert_eq!(sent.local_network, expected, "{:?}", spec.task.networks);
    }
}

#[test]
fn invalid_requests_are_rejected_with_all_problems() {
    let mut host = TestHost::swarm();
    let mut spec = web(1);
    spec.task.resources.limits.nano_cpus = -1;
    spec.task.placement.constraints.push("node.role=manager".to_owned());
    spec.name = "-".to_owned();
    let error = host
        .request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap_err();
    assert_eq!(error.kind, ControlErrorKind::Invalid);
    for part in [
        "name must be valid",
        "invalid cpu value -0.000000001",
        "'node.role=manager' has no operator",
    ] {
        assert!(error.message.contains(part), "{}", error.message);
    }
    host.request(ControlRequest::CreateService { spec: Box::new(web(1)) })
        .unwrap();
    let mut other = web(1);
    other.name = "other".to_owned();
    let error = host
        .request(ControlRequest::CreateService { spec: Box::new(other) })
        .unwrap_err();
    let id = get(&mut host).service.id;
    assert_eq!(
        error.message,
        format!("port '8080' is already in use by service 'web' ({id}) as an ingress port")
    );
    let error = host
        .request(ControlRequest::CreateService { spec: Box::new(web(1)) })
        .unwrap_err();
    assert_eq!(error.kind, ControlErrorKind::Conflict);
    let version = shoal_proto::model::Version(1);
    let spec = Box::new(web(2));
    let update = ControlRequest::UpdateService {
        service: id,
        version,
        spec,
        rollback: Rollback::No,
    };
    assert_eq!(host.request(update).unwrap_err().kind, ControlErrorKind::OutOfSequence);
}

#[test]
fn services_cannot_publish_cluster_ports() {
    let mut host = TestHost::swarm();
    let mut publish = |published_port, protocol, mode| {
        let mut spec = web(1);
        let port = &mut spec.endpoint.ports[0];
        port.published_port = published_port;
        port.protocol = protocol;
        port.mode = mode;
        host.request(ControlRequest::CreateService { spec: Box::new(spec) })
    };
    let cluster_ports = [
        (2377, PortProtocol::Tcp),
        (2377, PortProtocol::Udp),
        (4789, PortProtocol::Udp),
        (4790, PortProtocol::Udp),
    ];
    for (number, protocol) in cluster_ports {
        for mode in [PublishMode::Ingress, PublishMode::Host] {
            let text = publish(number, protocol, mode).unwrap_err().message;
            assert!(
                text.starts_with(&format!("port '{number}' can't be published")),
                "{text}"
            );
        }
    }
    assert!(publish(4789, PortProtocol::Tcp, PublishMode::Ingress).is_ok());
}

#[test]
fn restarted_manager_restores_its_state() {
    let mut host = TestHost::swarm();
    host.request(ControlRequest::CreateService { spec: Box::new(web(3)) })
        .unwrap();
    host.report(TaskState::Running);
    let digest = host.plane.tables().digest();
    let index = host.plane.tables().index();
    let mut restarted = TestHost::start(host.disk.clone(), 2);
    restarted.now = host.now;
    for _ in 0..40 {
        restarted.now = restarted.now + Duration::from_millis(50);
        restarted.input(Input::Tick);
        if restarted.plane.tables().index() == index {
            assert_eq!(restarted.plane.tables().digest(), digest);
        }
        if restarted.plane.is_leader() {
            break;
        }
    }
    assert!(restarted.plane.is_leader());
    restarted.open();
    assert_eq!(restarted.assignments.tasks.len(), 3);
    assert_eq!(restarted.running(), 3);
    let sent = restarted
        .assignments
        .tasks
        .values()
        .all(|it| it.task.desired == TaskState::Running);
    assert!(sent, "a restart changes nothing");
}

#[test]
fn rejects_an_invalid_snapshot() {
    let bytes = bytes::Bytes::from_static(b"nonsense");
    let disk = Restored {
        snapshot: Some(SnapshotRecord {
            index: 3,
            term: 1,
            bytes,
        }),
        ..Restored::default()
    };
    assert!(ControlPlane::new(PlaneConfig::new(1, node(), [1; 4]), disk).is_err());
}

#[test]
fn tasks_get_the_log_driver_of_the_swarm() {
    let mut host = TestHost::swarm();
    let mut cluster = (**host.plane.tables().cluster().unwrap()).clone();
    let driver = |name: &str| {
        Some(LogDriver {
            name: name.to_owned(),
            options: Default::default(),
        })
    };
    cluster.spec.log_driver = driver("none");
    let version = cluster.meta.version;
    let spec = Box::new(cluster.spec);
    host.request(ControlRequest::UpdateCluster {
        version,
        spec,
        rotation: Default::default(),
    })
    .unwrap();
    host.request(ControlRequest::CreateService { spec: Box::new(web(1)) })
        .unwrap();
    assert_eq!(
        host.assignments.tasks.values().next().unwrap().task.spec.log_driver,
        driver("none")
    );
}

#[test]
fn health_checks_and_entrypoints_that_docker_accepts_reach_the_worker() {
    let mut host = TestHost::swarm();
    let mut spec = web(1);
    let test = ["CMD-SHELL", "pg_isready", "-d", "db"].map(str::to_owned).to_vec();
    spec.task.container.health_check = Some(HealthCheck {
        test,
        ..HealthCheck::default()
    });
    spec.task.container.command = vec![String::new()];
    host.request(ControlRequest::CreateService {
        spec: Box::new(spec.clone()),
    })
    .unwrap();
    host.advance(Duration::from_secs(1));
    assert_eq!(
        host.assignments.tasks.values().next().unwrap().task.spec.container,
        spec.task.container
    );
}
