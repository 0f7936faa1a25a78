//! Tests of a worker whose daemon is away, whose host is lost, or whose host shuts down.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::{Input, RequestId, SessionId};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{
    AT_MOST_ONE, Availability, ControlError, ControlReply, ControlRequest, Departure, Id, Labels, NODE_GRACE_PERIOD,
    NetworkAttachmentSpec, NetworkSpec, NodeDescription, NodeId, NodeState, PathFaults, Role, Rotation, ServiceMode,
    ServiceSpec, Task, TaskReport, TaskState, TaskStatus,
};

use super::changes::change;
use super::host::{SESSION, TestHost, description, node, web};

const WORKER_SESSION: SessionId = SessionId(2);

/// Slightly more than three missed heartbeats.
const TIMEOUT: Duration = Duration::from_millis(3200);

fn worker() -> NodeId {
    NodeId::from_random(2)
}

fn connect_worker(host: &mut TestHost) {
    connect_worker_of(host, FormatVersion::default());
}

fn connect_worker_of(host: &mut TestHost, format_version: FormatVersion) {
    host.input(Input::SessionOpened {
        node: worker(),
        session: WORKER_SESSION,
        description: Box::new(NodeDescription {
            hostname: "two".to_owned(),
            format_version,
            ..description()
        }),
        observed_address: IpAddr::from([10, 0, 0, 2]),
        data_path_address: None,
    });
}

/// Creates a swarm of a manager and a worker.
fn swarm() -> TestHost {
    let mut host = TestHost::swarm();
    host.open_with(NodeDescription {
        format_version: FormatVersion::CURRENT,
        ..description()
    });
    let role = Role::Worker;
    let availability = Availability::Active;
    host.input(Input::AdmitNode {
        id: RequestId(900),
        node: worker(),
        role,
        availability,
    });
    connect_worker(&mut host);
    host
}

/// Creates a service and reports its tasks as running. Returns the worker's task.
fn deploy(host: &mut TestHost, spec: ServiceSpec) -> Arc<Task> {
    host.request(ControlRequest::CreateService { spec: Box::new(spec) })
        .unwrap();
    host.advance(Duration::from_secs(1));
    host.report(TaskState::Running);
    let task = host.plane.tables().node_tasks(worker()).next().unwrap().clone();
    report(host, &task, TaskState::Running);
    task
}

fn report(host: &mut TestHost, task: &Task, state: TaskState) {
    let reports = vec![TaskReport {
        task: task.id,
        status: TaskStatus::new(state, "", host.now),
    }];
    host.input(Input::Reports {
        node: worker(),
        session: WORKER_SESSION,
        reports,
    });
}

fn announce(host: &mut TestHost, departure: Departure) {
    host.input(Input::Departure {
        node: worker(),
        session: WORKER_SESSION,
        departure,
    });
}

fn probes_find(host: &mut TestHost, faults: PathFaults) {
    host.input(Input::PathFaults {
        node: node(),
        session: SESSION,
        faults,
    });
}

fn daemon_away() -> PathFaults {
    PathFaults {
        daemon_away: [worker()].into(),
        ..PathFaults::default()
    }
}

fn unreachable() -> PathFaults {
    PathFaults {
        unreachable: [worker()].into(),
        ..PathFaults::default()
    }
}

fn set_grace_period(host: &mut TestHost, value: &str) -> Result<ControlReply, ControlError> {
    let cluster = host.plane.tables().cluster().unwrap().clone();
    let mut spec = cluster.spec.clone();
    spec.labels.insert(NODE_GRACE_PERIOD.to_owned(), value.to_owned());
    host.request(ControlRequest::UpdateCluster {
        version: cluster.meta.version,
        spec: Box::new(spec),
        rotation: Rotation::default(),
    })
}

/// Returns the worker's state, the number of tasks, and the number of backends that the manager's node has.
fn outcome(host: &TestHost) -> (NodeState, usize, usize) {
    let tables = host.plane.tables();
    let backends = host
        .assignments
        .services
        .values()
        .map(|service| service.backends.len())
        .sum();
    (
        tables.node(worker()).unwrap().status.state,
        tables.tasks().count(),
        backends,
    )
}

#[test]
fn announced_restart_keeps_the_tasks_for_a_minute() {
    let mut host = swarm();
    let task = deploy(&mut host, web(2));
    announce(&mut host, Departure::Restart);
    assert_eq!(
        outcome(&host),
        (NodeState::Ready, 2, 2),
        "a quick restart changes nothing"
    );
    host.advance(Duration::from_secs(62));
    assert_eq!(outcome(&host), (NodeState::Disconnected, 2, 2));
    let ControlReply::TaskExplained(explanation) = host
        .request(ControlRequest::ExplainTask {
            reference: task.id.to_string(),
        })
        .unwrap()
    else {
        panic!("unexpected reply")
    };
    assert!(
        explanation.reason.starts_with("the daemon on two is away"),
        "{explanation:?}"
    );
    host.advance(Duration::from_secs(2));
    assert_eq!(outcome(&host), (NodeState::Down, 3, 1));
}

#[test]
fn announcement_survives_a_leader_change_and_ends_a_minute_after_the_return() {
    let mut host = swarm();
    deploy(&mut host, web(2));
    announce(&mut host, Departure::Restart);
    let mut host = host.restart_with(|_| {});
    host.open();
    host.advance(Duration::from_secs(10));
    assert_eq!(outcome(&host), (NodeState::Disconnected, 2, 2));
    connect_worker(&mut host);
    assert_eq!(outcome(&host), (NodeState::Ready, 2, 2));
    host.advance(Duration::from_secs(10));
    assert_eq!(
        outcome(&host),
        (NodeState::Disconnected, 2, 2),
        "the new daemon is too busy to send heartbeats"
    );
    connect_worker(&mut host);
    for _ in 0..60 {
        host.input(Input::Heartbeat {
            node: worker(),
            session: WORKER_SESSION,
        });
        host.advance(Duration::from_secs(1));
    }
    host.advance(TIMEOUT);
    assert_eq!(outcome(&host).0, NodeState::Down);
}

#[test]
fn manager_that_starts_slowly_after_a_crash_keeps_all_tasks() {
    let mut host = swarm();
    deploy(&mut host, web(2));
    let mut host = host.restart_with(|_| {});
    host.advance(Duration::from_secs(25));
    connect_worker(&mut host);
    for _ in 0..20 {
        host.input(Input::Heartbeat {
            node: worker(),
            session: WORKER_SESSION,
        });
        host.advance(Duration::from_secs(1));
    }
    assert_eq!(
        host.plane.tables().node(node()).unwrap().status.state,
        NodeState::Disconnected
    );
    host.open();
    assert_eq!(outcome(&host), (NodeState::Ready, 2, 2));
}

#[test]
fn answering_kernel_gives_a_grace_period_until_it_falls_silent() {
    let mut host = swarm();
    deploy(&mut host, web(2));
    probes_find(&mut host, daemon_away());
    host.advance(Duration::from_secs(1));
    // The new daemon answers probes, but has no session yet.
    probes_find(&mut host, PathFaults::default());
    host.advance(TIMEOUT);
    assert_eq!(outcome(&host), (NodeState::Disconnected, 2, 2));
    probes_find(&mut host, unreachable());
    host.advance(TIMEOUT);
    assert_eq!(outcome(&host), (NodeState::Down, 3, 1));
}

#[test]
fn silent_host_gets_no_grace_period_although_it_announced_a_restart() {
    let mut host = swarm();
    deploy(&mut host, web(2));
    announce(&mut host, Departure::Restart);
    probes_find(&mut host, unreachable());
    host.advance(TIMEOUT);
    assert_eq!(outcome(&host), (NodeState::Down, 3, 1));
}

#[test]
fn grace_period_is_validated_and_can_be_disabled() {
    let mut host = swarm();
    for value in ["soon", "60", "-1s", "25h"] {
        let message = set_grace_period(&mut host, value).unwrap_err().message;
        assert!(
            message.contains(&format!("{NODE_GRACE_PERIOD}: invalid value {value:?}")),
            "{message}"
        );
    }
    set_grace_period(&mut host, "0s").unwrap();
    deploy(&mut host, web(2));
    probes_find(&mut host, daemon_away());
    host.advance(TIMEOUT);
    assert_eq!(outcome(&host), (NodeState::Down, 3, 1));
}

#[test]
fn disconnected_node_gets_no_tasks_and_delays_no_update() {
    let mut host = swarm();
    deploy(&mut host, web(2));
    announce(&mut host, Departure::Restart);
    host.advance(TIMEOUT);
    change(&mut host, |spec| {
        spec.task.force_update = 1;
        spec.update.parallelism = 0;
        spec.mode = ServiceMode::Replicated { replicas: 3 };
    });
    for _ in 0..3 {
        host.advance(Duration::from_secs(1));
        host.report(TaskState::Running);
    }
    let wanted = host
        .plane
        .tables()
        .tasks()
        .filter(|task| task.desired == TaskState::Running);
    assert_eq!(wanted.map(|task| task.node).collect::<Vec<_>>(), [Some(node()); 3]);
    assert_eq!(outcome(&host).0, NodeState::Disconnected);
}

/// Creates a swarm with a task on an encrypted network on each node.
fn encrypted_swarm() -> TestHost {
    let mut host = swarm();
    let driver_options = Labels::from([("encrypted".to_owned(), String::new())]);
    let network = NetworkSpec {
        name: "private".to_owned(),
        driver_options,
        ..NetworkSpec::default()
    };
    host.request(ControlRequest::CreateNetwork {
        spec: Box::new(network),
    })
    .unwrap();
    let mut spec = web(2);
    let target = "private".to_owned();
    spec.task.networks.push(NetworkAttachmentSpec {
        target,
        aliases: Vec::new(),
        driver_options: Labels::new(),
    });
    deploy(&mut host, spec);
    host
}

#[test]
fn task_on_an_encrypted_network_gets_the_grace_period_once_its_node_is_upgraded() {
    let mut host = encrypted_swarm();
    let keeps_tunnel = |host: &TestHost| {
        let network = host.plane.tables().resolve_network("private").unwrap().id;
        host.assignments.peers.get((network, worker())).unwrap().keeps_tunnel
    };
    assert!(!keeps_tunnel(&host));
    connect_worker_of(&mut host, FormatVersion::V15);
    assert!(keeps_tunnel(&host));
    announce(&mut host, Departure::Restart);
    host.advance(TIMEOUT + Duration::from_secs(45));
    assert_eq!(outcome(&host), (NodeState::Disconnected, 2, 2));
}

#[test]
fn encrypted_task_of_an_older_node_leaves_load_balancing_but_outlasts_a_slow_restart() {
    let mut host = encrypted_swarm();
    announce(&mut host, Departure::Restart);
    host.advance(TIMEOUT);
    assert_eq!(outcome(&host), (NodeState::Disconnected, 2, 1));
    host.advance(Duration::from_secs(28));
    connect_worker(&mut host);
    assert_eq!(outcome(&host), (NodeState::Ready, 2, 2));
    announce(&mut host, Departure::Restart);
    host.advance(TIMEOUT + Duration::from_secs(31));
    assert_eq!(outcome(&host), (NodeState::Disconnected, 3, 1));
}

/// Runs an at-most-one task on the worker, and then makes the manager's node eligible too.
fn deploy_at_most_one(host: &mut TestHost) -> Arc<Task> {
    let mut spec = web(1);
    spec.labels.insert(AT_MOST_ONE.to_owned(), "true".to_owned());
    spec.task
        .placement
        .constraints
        .push("node.labels.avoid!=yes".to_owned());
    host.label("avoid", "yes");
    let task = deploy(host, spec);
    host.label("avoid", "no");
    task
}

fn starts_on_manager(host: &TestHost) -> bool {
    host.plane
        .tables()
        .node_tasks(node())
        .any(|task| task.desired == TaskState::Running)
}

#[test]
fn at_most_one_task_is_replaced_when_its_lease_expires() {
    let mut host = swarm();
    deploy_at_most_one(&mut host);
    host.input(Input::Renew {
        node: worker(),
        session: WORKER_SESSION,
        number: 1,
    });
    announce(&mut host, Departure::Restart);
    host.advance(Duration::from_secs(12));
    assert!(!starts_on_manager(&host));
    host.advance(Duration::from_secs(2));
    assert!(starts_on_manager(&host));
    assert_eq!(outcome(&host).0, NodeState::Disconnected);
}

#[test]
fn shutdown_replaces_tasks_at_once() {
    let mut host = swarm();
    deploy(&mut host, web(2));
    announce(&mut host, Departure::Shutdown);
    announce(&mut host, Departure::Restart);
    host.advance(Duration::from_secs(1));
    assert_eq!(outcome(&host), (NodeState::Down, 3, 1));
    let message = |host: &TestHost| host.plane.tables().node(worker()).unwrap().status.message.clone();
    assert_eq!(message(&host), "host is shutting down");
    host.advance(TIMEOUT);
    assert_eq!(message(&host), "host was shut down");
}

#[test]
fn shutdown_waits_for_an_at_most_one_task_to_stop() {
    let mut host = swarm();
    let task = deploy_at_most_one(&mut host);
    announce(&mut host, Departure::Shutdown);
    for number in 1..20 {
        host.input(Input::Renew {
            node: worker(),
            session: WORKER_SESSION,
            number,
        });
        host.advance(Duration::from_secs(1));
    }
    assert!(!starts_on_manager(&host));
    report(&mut host, &task, TaskState::Shutdown);
    host.advance(Duration::from_millis(100));
    assert!(starts_on_manager(&host));
}
