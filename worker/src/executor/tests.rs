//! Tests the driver and its session against a fake manager, with fake images, networks and containers.

mod fakes;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::grpc::Departure;
use shoal_proto::model::{
    AssignmentSet, Cidr, Id, NetworkAssignment, NetworkId, NodeId, PeerEndpoints, Role, TaskState,
};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use self::fakes::{FakeContainers, FakeEndpoints, FakeImages, FakeState, node, task};
use super::{ActionRunner, Driver, DriverHandle, DriverParts};
use crate::image_collection::images_to_keep;
use crate::session::Announcer;
use crate::state::StateFiles;
use crate::testing::{FakeManager, LeaderSession, PlaintextConnector, task_id};
use crate::{SwarmSession, WorkerEvent};

/// The state that survives a restart of the daemon.
struct TestHost {
    root: tempfile::TempDir,
    images: Arc<FakeImages>,
    endpoints: Arc<FakeEndpoints>,
    containers: Arc<FakeContainers>,
}

/// A running daemon.
struct Process {
    handle: DriverHandle,
    events: mpsc::Receiver<WorkerEvent>,
    running: JoinHandle<()>,
    announcer: Announcer,
    hostname: watch::Sender<String>,
}

impl TestHost {
    fn new() -> Self {
        Self {
            root: tempfile::tempdir().unwrap(),
            images: Arc::default(),
            endpoints: Arc::default(),
            containers: Arc::default(),
        }
    }

    fn state(&self) -> StateFiles {
        StateFiles::open(&self.root.path().join("data"), &self.root.path().join("exec")).unwrap()
    }

    async fn start(&self, managers: &[&FakeManager]) -> Process {
        let state = self.state();
        let saved = state.load().unwrap();
        let runner = ActionRunner::new(
            self.images.clone(),
            self.endpoints.clone(),
            self.containers.clone(),
            Default::default(),
            Default::default(),
        );
        let (events_in, events) = mpsc::channel(16);
        let announcer = Announcer::default();
        let hostname = watch::Sender::new("one".to_owned());
        let parts = DriverParts {
            config: shoal_worker_core::CoreConfig::new(node(), Default::default()),
            runner,
            moves: Arc::new(crate::testing::NoMoves),
            data_jobs: Arc::new(crate::testing::NoMoves),
            state,
            description: Default::default(),
            hostname: hostname.subscribe(),
            peer_address: watch::channel(None).1,
            health: watch::channel(Some(Default::default())).1,
            load: tokio::sync::broadcast::Sender::new(1),
            local_volumes: watch::channel(Default::default()).1,
            is_disk_full: watch::channel(false).1,
            announcer: announcer.clone(),
            tunnel_keys: Default::default(),
            logs: Arc::new(crate::testing::NoLogs),
            attachment_requests: watch::channel(Some(Default::default())).1,
            assignments: watch::Sender::default(),
            events: events_in,
        };
        let (driver, handle) = Driver::new(parts, saved);
        let running = tokio::spawn(driver.run());
        let session = SwarmSession {
            node: node(),
            managers: managers.iter().map(|manager| manager.address()).collect(),
            data_path_address: "10.0.0.1".parse().unwrap(),
            connect: Arc::new(PlaintextConnector),
            certificate: Default::default(),
        };
        handle.serve(session).await.unwrap();
        Process {
            handle,
            events,
            running,
            announcer,
            hostname,
        }
    }
}

impl Process {
    /// Stops without any cleanup, like SIGKILL.
    async fn kill(self) {
        self.running.abort();
        let _killed = self.running.await;
    }
}

fn set(tasks: &[(u128, TaskState)]) -> AssignmentSet {
    let tasks = tasks
        .iter()
        .map(|(n, desired)| (task_id(*n), Arc::new(task(*n, *desired))))
        .collect();
    AssignmentSet {
        tasks,
        ..AssignmentSet::default()
    }
}

async fn with_timeout<T>(work: impl Future<Output = T>) -> T {
    tokio::time::timeout(Duration::from_secs(20), work)
        .await
        .expect("timed out after 20 s")
}

#[tokio::test]
async fn a_task_starts_and_stops_as_assigned() {
    let host = TestHost::new();
    let mut manager = FakeManager::start().await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    leader
        .send_assignments(&set(&[(1, TaskState::Running), (2, TaskState::Running)]))
        .await;
    with_timeout(leader.until(1, TaskState::Running)).await;
    with_timeout(leader.until(2, TaskState::Running)).await;
    assert_eq!(host.images.pulls(), 1, "two tasks of one image need one pull");
    with_timeout(leader.until_applied(1)).await;
    leader
        .send_assignments(&set(&[(1, TaskState::Shutdown), (2, TaskState::Running)]))
        .await;
    let status = with_timeout(leader.until(1, TaskState::Shutdown)).await;
    assert_eq!(status.exit.unwrap().code, 143);
    leader.send_assignments(&set(&[(2, TaskState::Running)])).await;
    with_timeout(host.containers.until_gone(task_id(1))).await;
    assert_eq!(host.containers.state(task_id(2)), Some(FakeState::Running));
    worker.kill().await;
}

#[tokio::test]
async fn a_task_that_cannot_run_is_rejected_with_the_reason() {
    let host = TestHost::new();
    host.images.fail_pulls("No such image: web:1");
    let mut manager = FakeManager::start().await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    leader.send_assignments(&set(&[(1, TaskState::Running)])).await;
    let status = with_timeout(leader.until(1, TaskState::Rejected)).await;
    assert_eq!(status.error, "No such image: web:1");
    worker.kill().await;
}

#[tokio::test]
async fn an_exit_is_reported_and_the_task_is_never_restarted() {
    let host = TestHost::new();
    let mut manager = FakeManager::start().await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    leader.send_assignments(&set(&[(1, TaskState::Running)])).await;
    with_timeout(leader.until(1, TaskState::Running)).await;
    host.containers.exit_container(task_id(1), 3).await;
    let status = with_timeout(leader.until(1, TaskState::Failed)).await;
    assert_eq!(
        (status.exit.unwrap().code, status.error.as_str()),
        (3, "task: non-zero exit (3)")
    );
    worker.kill().await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    leader.send_assignments(&set(&[(1, TaskState::Running)])).await;
    with_timeout(leader.until(1, TaskState::Failed)).await;
    assert_eq!(host.containers.starts(task_id(1)), 1);
    worker.kill().await;
}

#[tokio::test]
async fn containers_are_adopted_after_a_kill() {
    let host = TestHost::new();
    let mut manager = FakeManager::start().await;
    let assignments = set(&[(1, TaskState::Running), (2, TaskState::Running)]);
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    leader.send_assignments(&assignments).await;
    with_timeout(leader.until(1, TaskState::Running)).await;
    with_timeout(leader.until(2, TaskState::Running)).await;
    worker.kill().await;
    // One container exits while the daemon is down.
    host.containers.exit_container(task_id(2), 0).await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    with_timeout(leader.until(1, TaskState::Running)).await;
    with_timeout(leader.until(2, TaskState::Complete)).await;
    leader.send_assignments(&assignments).await;
    with_timeout(leader.until_applied(1)).await;
    assert_eq!(
        (host.containers.starts(task_id(1)), host.containers.starts(task_id(2))),
        (1, 1)
    );
    worker.kill().await;
}

#[tokio::test]
async fn the_last_assignments_apply_while_no_manager_is_reachable() {
    let host = TestHost::new();
    let mut manager = FakeManager::start().await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    leader.send_assignments(&set(&[(1, TaskState::Running)])).await;
    with_timeout(leader.until(1, TaskState::Running)).await;
    worker.kill().await;
    drop(leader);
    manager.stop().await;
    host.containers.lose_all();
    let worker = host.start(&[&manager]).await;
    with_timeout(host.containers.until(task_id(1), FakeState::Running)).await;
    worker.kill().await;
}

#[tokio::test]
async fn a_restart_is_announced_and_a_silent_leader_does_not_block_it() {
    let host = TestHost::new();
    let mut manager = FakeManager::start().await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    leader.send_assignments(&set(&[(1, TaskState::Running)])).await;
    with_timeout(leader.until(1, TaskState::Running)).await;
    with_timeout(worker.announcer.announce_exit()).await;
    assert_eq!(leader.departure(), Departure::Restart);
    assert!(worker.announcer.has_left());
    leader.stop_responding();
    with_timeout(worker.announcer.announce_exit()).await;
    assert!(
        !worker.announcer.has_left(),
        "another session must repeat what was not acknowledged"
    );
    assert_eq!(host.containers.state(task_id(1)), Some(FakeState::Running));
    worker.kill().await;
}

#[tokio::test]
async fn tasks_stop_for_a_host_shutdown_and_start_again_without_a_manager() {
    let host = TestHost::new();
    let mut manager = FakeManager::start().await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    leader.send_assignments(&set(&[(1, TaskState::Running)])).await;
    with_timeout(leader.until(1, TaskState::Running)).await;
    with_timeout(worker.handle.shut_down().await.unwrap().wait()).await;
    assert_eq!(host.containers.state(task_id(1)), Some(FakeState::Exited(143)));
    with_timeout(worker.announcer.announce_and_wait(Departure::Restart)).await;
    assert_eq!(
        leader.departure(),
        Departure::Shutdown,
        "the SIGTERM that follows must not announce a restart"
    );
    worker.kill().await;
    drop(leader);
    manager.stop().await;
    let worker = host.start(&[&manager]).await;
    with_timeout(host.containers.until(task_id(1), FakeState::Running)).await;
    worker.kill().await;
}

#[tokio::test]
async fn a_renamed_host_registers_again() {
    let host = TestHost::new();
    let mut manager = FakeManager::start().await;
    let worker = host.start(&[&manager]).await;
    let first = with_timeout(manager.session()).await;
    worker.hostname.send_replace("two".to_owned());
    let second = with_timeout(manager.session()).await;
    assert_eq!([first.hostname.as_str(), second.hostname.as_str()], ["one", "two"]);
    worker.kill().await;
}

#[test]
fn current_rollback_and_spare_images_are_kept() {
    let mut assignments = set(&[(1, TaskState::Running), (2, TaskState::Running)]);
    Arc::make_mut(assignments.tasks.get_mut(&task_id(2)).unwrap()).rollback_image = Some("web:0".to_owned());
    assignments.kept_images.insert("spare:1".to_owned());
    assert_eq!(images_to_keep(&assignments), ["spare:1", "web:0", "web:1"]);
}

#[tokio::test]
async fn the_session_follows_the_leader() {
    let host = TestHost::new();
    let mut first = FakeManager::start().await;
    let mut second = FakeManager::start().await;
    first.redirect(Some(second.address()));
    second.set_heartbeat_interval(300);
    let mut worker = host.start(&[&first]).await;
    let mut leader = with_timeout(second.session()).await;
    leader
        .send_cluster(&[second.address(), first.address()], "manager", "root")
        .await;
    let managers = WorkerEvent::Managers(vec![second.address(), first.address()]);
    assert_eq!(with_timeout(worker.events.recv()).await, Some(managers));
    assert_eq!(
        with_timeout(worker.events.recv()).await,
        Some(WorkerEvent::RoleWanted(Role::Manager))
    );
    let root = crate::Authority {
        root_pem: "root".into(),
        issuer: String::new(),
    };
    assert_eq!(
        with_timeout(worker.events.recv()).await,
        Some(WorkerEvent::Authority(root))
    );
    leader.send_assignments(&set(&[(1, TaskState::Running)])).await;
    with_timeout(leader.until(1, TaskState::Running)).await;
    // The leader stops responding without closing the connection. The other manager takes over and gets a full report.
    first.redirect(None);
    second.redirect(Some(first.address()));
    leader.stop_responding();
    let mut new_leader = with_timeout(first.session()).await;
    with_timeout(new_leader.until(1, TaskState::Running)).await;
    worker.kill().await;
}

#[tokio::test]
async fn a_node_learns_of_its_removal_through_a_follower() {
    let host = TestHost::new();
    let follower = FakeManager::start().await;
    let leader = FakeManager::start().await;
    follower.redirect(Some(leader.address()));
    leader.forget_nodes();
    let mut worker = host.start(&[&follower]).await;
    assert_eq!(with_timeout(worker.events.recv()).await, Some(WorkerEvent::Removed));
    worker.kill().await;
}

#[tokio::test]
async fn a_diff_with_the_wrong_base_starts_a_new_session() {
    let host = TestHost::new();
    let mut manager = FakeManager::start().await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    leader.send_assignments(&set(&[(1, TaskState::Running)])).await;
    leader.skip_a_revision();
    leader.send_assignments(&set(&[])).await;
    let mut leader: LeaderSession = with_timeout(manager.session()).await;
    leader.send_assignments(&set(&[(1, TaskState::Shutdown)])).await;
    with_timeout(leader.until(1, TaskState::Shutdown)).await;
    worker.kill().await;
}

#[tokio::test]
async fn leaving_removes_all_tasks_networks_and_state() {
    let host = TestHost::new();
    let mut manager = FakeManager::start().await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    leader
        .send_assignments(&set(&[(1, TaskState::Running), (2, TaskState::Running)]))
        .await;
    with_timeout(leader.until(1, TaskState::Running)).await;
    with_timeout(leader.until(2, TaskState::Running)).await;
    with_timeout(worker.handle.leave()).await.unwrap();
    with_timeout(worker.running).await.unwrap();
    assert_eq!(host.containers.state(task_id(1)), None);
    assert!(host.endpoints.is_torn_down());
    let saved = host.state().load().unwrap();
    assert_eq!(saved, shoal_worker_core::PersistedState::default());
}

#[tokio::test]
async fn assignments_that_are_still_queued_do_not_block_leaving() {
    // The driver picks at random between the queued input and the command.
    for _ in 0..10 {
        let host = TestHost::new();
        let mut manager = FakeManager::start().await;
        let worker = host.start(&[&manager]).await;
        let _leader = with_timeout(manager.session()).await;
        let whole_set = AssignmentSet::default().difference(&mesh(), shoal_proto::model::Revision(0));
        host.containers.queue(shoal_worker_core::Input::Assignments(whole_set));
        with_timeout(worker.handle.leave()).await.unwrap();
        assert!(host.endpoints.is_torn_down());
    }
}

/// The probe targets change with each step of a start, and the updates must not be reordered.
#[tokio::test(flavor = "multi_thread")]
async fn the_latest_probe_targets_apply() {
    let host = TestHost::new();
    let mut manager = FakeManager::start().await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    let mut assignments = mesh();
    for n in 2..20 {
        let other = NodeId::from_random(n);
        let own: IpAddr = [10, 0, 0, n as u8].into();
        let peer = PeerEndpoints {
            host: [192, 168, 77, n as u8].into(),
            addresses: vec![own],
            node_address: Some(own),
            tunnel_keys: Vec::new(),
            keeps_tunnel: false,
            standalone_names: BTreeMap::new(),
        };
        assignments.peers = BTreeMap::from([((NetworkId::from_random(1), other), Arc::new(peer))]).into();
        leader.send_assignments(&assignments).await;
        with_timeout(leader.until_applied(n as u64 - 1)).await;
        assert_eq!(host.endpoints.probed(), [other]);
    }
    worker.kill().await;
}

/// Assignments with only the ingress network.
fn mesh() -> AssignmentSet {
    let subnet: Cidr = "10.0.0.0/24".parse().unwrap();
    let network = NetworkAssignment {
        name: "ingress".to_owned(),
        ingress: true,
        subnet,
        extra_subnets: Vec::new(),
        vni: 4096,
        data_path_port: 4789,
        node_address: Some(subnet),
        mtu: None,
        internal: false,
        encrypted: false,
        ipam: Vec::new(),
    };
    AssignmentSet {
        networks: BTreeMap::from([(NetworkId::from_random(1), network)]),
        ..AssignmentSet::default()
    }
}

#[tokio::test]
async fn enough_tasks_to_be_batched_share_one_pull() {
    let host = TestHost::new();
    let mut manager = FakeManager::start().await;
    let worker = host.start(&[&manager]).await;
    let mut leader = with_timeout(manager.session()).await;
    let assignments: Vec<(u128, TaskState)> = (1..=200).map(|n| (n, TaskState::Running)).collect();
    leader.send_assignments(&set(&assignments)).await;
    for n in 1..=200 {
        with_timeout(leader.until(n, TaskState::Running)).await;
    }
    assert_eq!(host.images.pulls(), 1);
    let gone: Vec<(u128, TaskState)> = Vec::new();
    leader.send_assignments(&set(&gone)).await;
    for n in 1..=200 {
        with_timeout(host.containers.until_gone(task_id(n))).await;
    }
    worker.kill().await;
}
