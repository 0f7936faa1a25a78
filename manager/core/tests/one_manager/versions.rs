//! Nodes of different format versions in one swarm.
//!
//! Most of these tests use version 0 as the older release and version 1 as the newer, so that every write needs the
//! newer version. The hosts are named `one`, `two` and so on.

use std::net::IpAddr;
use std::time::Duration;

use shoal_manager_core::store::{Command, PendingState, StoreSnapshot};
use shoal_manager_core::{Input, RequestId, SessionId, check_request_version, needs_version_check, version_skew};
use shoal_proto::codec;
use shoal_proto::format::{FORMAT_VERSION, FormatVersion};
use shoal_proto::model::{
    Availability, ControlErrorKind, ControlReply, ControlRequest, Id, LocalDriver, Mount, MountKind,
    NetworkAttachmentSpec, NetworkDriver, NetworkSpec, NodeDescription, NodeId, NodeSpec, NodeState, PerHost, Role,
    ServiceSpec, TaskExplanation, TmpfsOptions,
};

use super::host::{TestHost, description, node, web};

const OLD: FormatVersion = FormatVersion(0);
const NEW: FormatVersion = FormatVersion::V1;

fn described(hostname: &str, format_version: FormatVersion) -> NodeDescription {
    NodeDescription {
        hostname: hostname.to_owned(),
        format_version,
        ..description()
    }
}

/// Admits the node "two" if it is new, and opens its session.
fn connect_second(host: &mut TestHost, role: Role, version: FormatVersion) -> NodeId {
    let node = NodeId::from_random(2);
    host.input(Input::AdmitNode {
        id: RequestId(900),
        node,
        role,
        availability: Availability::Active,
    });
    host.input(Input::SessionOpened {
        node,
        session: SessionId(2),
        description: Box::new(described("two", version)),
        observed_address: IpAddr::from([10, 0, 0, 2]),
        data_path_address: None,
    });
    node
}

/// Requests to join the managers, and returns the error message if that is rejected.
fn join(host: &mut TestHost, node: NodeId, format_version: FormatVersion) -> Option<String> {
    host.input(Input::JoinMember {
        id: RequestId(901),
        node,
        address: "10.0.0.2:2377".to_owned(),
        format_version,
    });
    host.replies.pop().unwrap().1.err().map(|error| error.message)
}

fn create_web() -> ControlRequest {
    ControlRequest::CreateService { spec: Box::new(web(1)) }
}

fn explain_task(host: &mut TestHost) -> TaskExplanation {
    let reference = host.plane.tables().tasks().next().unwrap().id.to_string();
    match host.request(ControlRequest::ExplainTask { reference }).unwrap() {
        ControlReply::TaskExplained(explanation) => *explanation,
        other => panic!("unexpected reply {other:?}"),
    }
}

fn version_in_use(host: &TestHost) -> FormatVersion {
    host.plane.tables().cluster().unwrap().format_version
}

#[test]
fn nothing_newer_is_written_until_every_manager_is_upgraded() {
    let mut host = TestHost::swarm();
    let second = connect_second(&mut host, Role::Manager, NEW);
    assert_eq!(join(&mut host, second, NEW), None);
    let mut host = host.restart_with(|pending_state| {
        pending_state.change_cluster(|cluster| cluster.format_version = OLD);
        pending_state.change(node(), |node| node.description.format_version = OLD);
        pending_state.change(second, |node| {
            (node.description.format_version, node.status.state) = (OLD, NodeState::Down)
        });
    });
    let error = host.request(create_web()).unwrap_err();
    assert_eq!(error.kind, ControlErrorKind::FailedPrecondition);
    assert_eq!(
        error.message,
        "this change requires format version 1 on every manager: upgrade or demote one, two"
    );

    // A write that does not pass through admission is withheld too.
    let third = NodeId::from_random(3);
    let role = Role::Worker;
    let availability = Availability::Active;
    host.input(Input::AdmitNode {
        id: RequestId(902),
        node: third,
        role,
        availability,
    });
    host.advance(Duration::from_secs(1));
    assert!(host.plane.tables().node(third).is_none());
    assert_eq!(version_in_use(&host), OLD);
}

#[test]
fn fields_of_version_3_are_refused_until_the_managers_support_them() {
    let mut unconfined = web(1);
    let mut owned = web(1);
    unconfined.task.container.privileges.apparmor_unconfined = true;
    let options = TmpfsOptions {
        uid: Some(1000),
        ..TmpfsOptions::default()
    };
    owned
        .task
        .container
        .mounts
        .push(Mount::new(MountKind::Tmpfs { options }, "/tmp"));
    let driver_options = [("encrypted".to_owned(), "yes".to_owned())].into();
    let network = NetworkSpec {
        name: "private".to_owned(),
        driver_options,
        ..NetworkSpec::default()
    };
    let requests = [
        ControlRequest::CreateService {
            spec: Box::new(unconfined),
        },
        ControlRequest::CreateService { spec: Box::new(owned) },
        ControlRequest::CreateNetwork {
            spec: Box::new(network),
        },
    ];
    for request in requests {
        let mut host = TestHost::swarm();
        host.open_with(described("one", FormatVersion(2)));
        let error = host.request(request.clone()).unwrap_err();
        assert_eq!(
            error.message,
            "this change requires format version 3 on every manager: upgrade or demote one"
        );
        host.open_with(described("one", FormatVersion::V3));
        host.request(request).unwrap();
        assert_eq!(version_in_use(&host), FormatVersion::V3);
    }
}

fn with_container_label(key: &str, value: &str) -> ServiceSpec {
    let mut spec = web(1);
    spec.task.container.labels.insert(key.to_owned(), value.to_owned());
    spec
}

fn create_bridge() -> ControlRequest {
    let per_host = Some(PerHost {
        driver: LocalDriver::Bridge,
        configuration: String::new(),
    });
    let spec = NetworkSpec {
        name: "local".to_owned(),
        driver: NetworkDriver::Bridge,
        per_host,
        ..NetworkSpec::default()
    };
    ControlRequest::CreateNetwork { spec: Box::new(spec) }
}

#[test]
fn features_of_version_4_are_refused_until_the_managers_support_them() {
    let mut named = web(1);
    named
        .task
        .resources
        .named_generic
        .insert("gpu".to_owned(), ["a".to_owned()].into());
    let labels = [
        ("shoal.privileged", "true"),
        ("shoal.devices", "/dev/fuse"),
        ("shoal.shm-size", "1g"),
    ];
    let specs = labels
        .map(|(key, value)| with_container_label(key, value))
        .into_iter()
        .chain([named]);
    for request in specs
        .map(|spec| ControlRequest::CreateService { spec: Box::new(spec) })
        .chain([create_bridge()])
    {
        let mut host = TestHost::swarm();
        host.open_with(described("one", FormatVersion::V3));
        let error = host.request(request.clone()).unwrap_err();
        assert_eq!(
            error.message,
            "this change requires format version 4 on every manager: upgrade or demote one"
        );
        let Ok(ControlReply::Nodes(nodes)) = host.request(ControlRequest::ListNodes) else {
            panic!("expected nodes")
        };
        assert!(needs_version_check(&request) && !needs_version_check(&create_web()));
        assert_eq!(
            check_request_version(host.plane.tables(), &nodes, &request)
                .unwrap_err()
                .message,
            error.message
        );
        host.open_with(described("one", FormatVersion::V4));
        host.request(request).unwrap();
        assert_eq!(version_in_use(&host), FormatVersion::V4);
    }
}

#[test]
fn tasks_of_version_4_are_not_placed_on_older_workers() {
    let mut on_bridge = web(1);
    let target = "local".to_owned();
    let aliases = Vec::new();
    let driver_options = Default::default();
    on_bridge.task.networks.push(NetworkAttachmentSpec {
        target,
        aliases,
        driver_options,
    });
    for mut spec in [with_container_label("shoal.privileged", "true"), on_bridge] {
        let mut host = TestHost::swarm();
        host.open_with(described("one", FormatVersion::V4));
        let worker = connect_second(&mut host, Role::Worker, FormatVersion::V3);
        host.request(create_bridge()).unwrap();
        spec.task.placement.constraints.push("node.role==worker".to_owned());
        host.request(ControlRequest::CreateService { spec: Box::new(spec) })
            .unwrap();
        let task = |host: &TestHost| host.plane.tables().tasks().next().unwrap().clone();
        assert!(
            task(&host).status.error.contains("format version 4 is not supported"),
            "{:?}",
            task(&host)
        );
        connect_second(&mut host, Role::Worker, FormatVersion::V4);
        host.advance(Duration::from_millis(100));
        assert_eq!(task(&host).node, Some(worker));
    }
}

#[test]
fn a_task_that_an_older_worker_cannot_run_keeps_no_other_task_from_it() {
    let labelled = with_container_label("shoal.compose.container", "0a");
    let mut plain = web(1);
    plain.name = "plain".to_owned();
    plain.endpoint.ports.clear();
    for specs in [[labelled.clone(), plain.clone()], [plain, labelled]] {
        let mut host = TestHost::swarm();
        host.open_with(described("one", FormatVersion::V17));
        for mut spec in specs {
            spec.task.placement.constraints.push("node.role==worker".to_owned());
            host.request(ControlRequest::CreateService { spec: Box::new(spec) })
                .unwrap();
        }
        let worker = connect_second(&mut host, Role::Worker, FormatVersion::V16);
        host.advance(Duration::from_millis(100));

        let tables = host.plane.tables();
        assert_eq!(tables.tasks().count(), 2);
        for task in tables.tasks() {
            let is_plain = task.spec.container.labels.is_empty();
            assert_eq!(task.node, is_plain.then_some(worker), "{task:?}");
        }
    }
}

#[test]
fn labels_that_an_older_release_stored_do_not_block_the_leader() {
    let mut host = TestHost::swarm();
    host.request(create_web()).unwrap();
    let service = host.plane.tables().services().next().unwrap().id;
    let mut pending_state = PendingState::new(host.plane.tables().clone(), 100, host.now);
    pending_state.change(service, |service| {
        service.spec = with_container_label("shoal.privileged", "true")
    });
    pending_state.prepare().unwrap();
    assert_eq!(
        pending_state.tables().cluster().unwrap().format_version,
        FormatVersion::V1
    );
}

#[test]
fn the_first_newer_write_raises_the_version_that_managers_need() {
    let mut host = TestHost::swarm();
    let worker = connect_second(&mut host, Role::Worker, OLD);
    let mut host =
        host.restart_with(|pending_state| pending_state.change_cluster(|cluster| cluster.format_version = OLD));
    host.request(create_web()).unwrap();
    assert_eq!(
        version_in_use(&host),
        NEW,
        "an old worker does not hold the managers back"
    );
    let mut replayed = TestHost::start(host.disk.clone(), 3);
    replayed.input(Input::Tick);
    assert_eq!(replayed.plane.tables().digest(), host.plane.tables().digest());

    let promote = |host: &mut TestHost| {
        let version = host.plane.tables().node(worker).unwrap().meta.version;
        let spec = NodeSpec {
            role: Role::Manager,
            ..NodeSpec::default()
        };
        host.request(ControlRequest::UpdateNode {
            node: worker,
            version,
            spec,
        })
    };
    let too_old = "node two supports only format version 0, but the managers of this swarm need version 1: upgrade it \
                   before making it a manager";
    assert_eq!(promote(&mut host).unwrap_err().message, too_old);
    connect_second(&mut host, Role::Worker, NEW);
    promote(&mut host).unwrap();
    assert_eq!(join(&mut host, worker, OLD).as_deref(), Some(too_old));
    assert_eq!(join(&mut host, worker, NEW), None);
}

#[test]
fn a_task_waits_for_a_node_that_can_read_it() {
    let mut host = TestHost::swarm();
    host.open_with(described("one", OLD));
    connect_second(&mut host, Role::Worker, OLD);
    host.request(create_web()).unwrap();
    assert_eq!(
        host.plane.tables().tasks().next().unwrap().status.error,
        "no suitable node (unsupported platform on 2 nodes): format version 1 is not supported on 2 nodes; nearest \
         remedy: upgrade one, two"
    );
    assert_eq!(explain_task(&mut host).remedy, "upgrade one, two");

    host.open_with(described("one", NEW));
    host.advance(Duration::from_secs(1));
    assert_eq!(host.assignments.tasks.len(), 1);

    host.open_with(described("one", OLD));
    assert!(host.assignments.tasks.is_empty() && !host.assignments.networks.is_empty());
    assert_eq!(explain_task(&mut host).remedy, "upgrade one");

    // The first assignments are sent before the new version is committed. Leaving the task out would stop its container.
    host.stalled_disk = Some(Vec::new());
    host.open_with(described("one", NEW));
    assert_eq!(host.assignments.tasks.len(), 1);
}

#[test]
fn skew_is_reported_until_every_node_has_registered_its_new_version() {
    let skew = |host: &mut TestHost| match host.request(ControlRequest::ListNodes).unwrap() {
        ControlReply::Nodes(nodes) => version_skew(&nodes),
        other => panic!("unexpected reply {other:?}"),
    };
    let mut host = TestHost::swarm();
    connect_second(&mut host, Role::Worker, FormatVersion::V1);
    assert!(
        skew(&mut host)
            .unwrap()
            .contains("the leader one supports only format version 1")
    );
    host.open_with(described("one", FormatVersion::CURRENT));
    let expected = format!("version skew: not all nodes support format version {FORMAT_VERSION}: upgrade two");
    assert_eq!(skew(&mut host), Some(expected));
    connect_second(&mut host, Role::Worker, FormatVersion::CURRENT);
    assert_eq!(skew(&mut host), None);
    assert_eq!(
        version_in_use(&host),
        FormatVersion::V1,
        "version 1 managers can still join"
    );
}

#[test]
fn a_missing_version_means_version_1() {
    let bytes = codec::encode(&described("one", FormatVersion::V1)).unwrap();
    assert!(!String::from_utf8_lossy(&bytes).contains("format_version"));
    assert_eq!(
        codec::decode::<NodeDescription>(&bytes).unwrap().format_version,
        FormatVersion::V1
    );
}

#[test]
fn state_of_a_newer_version_is_rejected_even_if_it_would_decode() {
    let host = TestHost::swarm();
    let mut pending_state = PendingState::new(host.plane.tables().clone(), 100, host.now);
    pending_state.change_cluster(|cluster| cluster.format_version = FormatVersion(FORMAT_VERSION + 1));
    let entry = codec::encode(&pending_state.prepare().unwrap().command).unwrap();
    let snapshot = StoreSnapshot::new(pending_state.tables(), Vec::new(), Vec::new())
        .encode()
        .unwrap();
    let expected = format!("the swarm uses format version {}", FORMAT_VERSION + 1);
    for error in [
        codec::decode::<Command>(&entry).err(),
        StoreSnapshot::decode(&snapshot).err(),
    ] {
        assert!(format!("{error:?}").contains(&expected), "{error:?}");
    }
}
