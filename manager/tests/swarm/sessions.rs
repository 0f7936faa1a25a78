//! Tests of worker sessions: the full assignment set followed by diffs, one session per node, and disconnection of
//! workers that stop reading.

use std::time::Duration;

use shoal_manager::tls::wall_clock;
use shoal_proto::codec::encode;
use shoal_proto::grpc::manager_frame::Kind;
use shoal_proto::grpc::worker_frame::Kind as WorkerKind;
use shoal_proto::grpc::{Heartbeat, TaskStatuses, WorkerFrame};
use shoal_proto::model::{
    ControlReply, ControlRequest, NodeId, NodeState, Revision, ServiceMode, ServiceSpec, TaskFilter, TaskReport,
    TaskState, TaskStatus,
};
use tonic::Code;

use crate::host::{Swarm, TestHost, leader_of, service, with_deadline};
use crate::worker::Worker;

#[tokio::test(flavor = "multi_thread")]
async fn worker_receives_the_full_set_then_diffs() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    let (_, tls) = swarm.admit(&host.address, &swarm.tokens.worker).await.unwrap();
    let mut worker = Worker::open(&tls, &host.address).await.unwrap();
    worker.until("the swarm info", |worker| worker.cluster.is_some()).await;
    let cluster = worker.cluster.clone().unwrap();
    assert_eq!(cluster.managers, std::slice::from_ref(&host.address));
    assert_eq!(cluster.role, "worker");
    assert_eq!(cluster.root_pem, swarm.authority.root.certificate_pem());
    worker
        .until("the first set", |worker| worker.revision > Revision(0))
        .await;
    let spec = Box::new(ServiceSpec {
        mode: ServiceMode::Global,
        ..service("web")
    });
    let (reply, _) = host
        .handle()
        .call(ControlRequest::CreateService { spec })
        .await
        .unwrap();
    let ControlReply::ServiceCreated { service, .. } = reply else {
        panic!("unexpected reply type")
    };
    worker
        .until("a task", |worker| !worker.assignments.tasks.is_empty())
        .await;
    assert_eq!(worker.bases[0], Revision(0));
    assert!(
        worker.bases[1..].iter().all(|base| *base != Revision(0)),
        "{:?}",
        worker.bases
    );
    let task = worker.assignments.tasks.values().next().unwrap().task.clone();
    assert_eq!(task.service, service);
    let mut changes = host.handle().subscribe_changes();
    worker
        .report(&[TaskReport {
            task: task.id,
            status: running(),
        }])
        .await
        .unwrap();
    with_deadline("the task to be seen running", async {
        loop {
            let filter = TaskFilter {
                services: vec!["web".to_owned()],
                ..TaskFilter::default()
            };
            let (reply, _) = host.handle().call(ControlRequest::ListTasks { filter }).await.unwrap();
            let ControlReply::Tasks(tasks) = reply else {
                panic!("unexpected reply type")
            };
            if tasks
                .iter()
                .any(|seen| seen.id == task.id && seen.status.state == TaskState::Running)
            {
                return;
            }
            changes.recv().await.unwrap();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_session_replaces_the_old() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    let (_, tls) = swarm.admit(&host.address, &swarm.tokens.worker).await.unwrap();
    let mut old = Worker::open(&tls, &host.address).await.unwrap();
    old.until("the first set", |worker| worker.revision > Revision(0)).await;
    let mut new = Worker::open(&tls, &host.address).await.unwrap();
    new.until("the first set", |worker| worker.revision > Revision(0)).await;
    let status = read_until_closed(&mut old).await;
    assert_eq!(status.code(), Code::Aborted, "{status}");
    new.heartbeat().await;
    while !matches!(new.frame().await.unwrap(), Kind::Heartbeat(_)) {}
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_rejects_a_session_and_names_the_leader() {
    let swarm = Swarm::new();
    let hosts = swarm.three_managers().await;
    let (leader, followers) = leader_of(&hosts);
    let (_, tls) = swarm.admit(&hosts[leader].address, &swarm.tokens.worker).await.unwrap();
    for follower in followers {
        let error = Worker::open(&tls, &hosts[follower].address).await.err().unwrap();
        assert_eq!(error.code(), Code::FailedPrecondition, "{error}");
        assert_eq!(
            error.metadata().get("shoal-leader").unwrap().to_str().unwrap(),
            hosts[leader].address
        );
    }
    let mut worker = Worker::open(&tls, &hosts[leader].address).await.unwrap();
    worker
        .until("all managers", |worker| {
            worker.cluster.as_ref().is_some_and(|c| c.managers.len() == 3)
        })
        .await;
    assert_eq!(worker.cluster.unwrap().managers[0], hosts[leader].address);
}

#[tokio::test(flavor = "multi_thread")]
async fn clock_skew_appears_in_the_node_status() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    let (node, tls) = swarm.admit(&host.address, &swarm.tokens.worker).await.unwrap();
    let mut worker = Worker::open(&tls, &host.address).await.unwrap();
    for (ahead, expected) in [
        (9, "this host's clock is 9 seconds ahead"),
        (0, ""),
        (-9, "this host's clock is 9 seconds b"),
    ] {
        let message = with_deadline("the status message", async {
            loop {
                // Simulate a reply that took half a second, which must not count as skew.
                let ahead_ns_max = Some(ahead * 1_000_000_000 + 500_000_000);
                let time_ns = wall_clock().0 + ahead * 1_000_000_000;
                let beat = Heartbeat {
                    time_ns,
                    ahead_ns_max,
                    ..Heartbeat::default()
                };
                worker.send(WorkerKind::Heartbeat(beat)).await.unwrap();
                while !matches!(worker.frame().await.unwrap(), Kind::Heartbeat(_)) {}
                let request = ControlRequest::GetNode {
                    reference: node.to_string(),
                };
                let (ControlReply::Node(view), _) = host.handle().call(request).await.unwrap() else {
                    panic!()
                };
                let message = view.node.status.message.clone();
                if message.is_empty() == expected.is_empty() && message.starts_with(expected) {
                    return message;
                }
            }
        });
        assert!(message.await.starts_with(expected));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_node_is_notified() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    let (node, tls) = swarm.admit(&host.address, &swarm.tokens.worker).await.unwrap();
    let mut worker = Worker::open(&tls, &host.address).await.unwrap();
    worker
        .until("the first set", |worker| worker.revision > Revision(0))
        .await;
    let request = ControlRequest::RemoveNode {
        reference: node.to_string(),
        force: true,
    };
    host.handle().call(request).await.unwrap();
    let status = read_until_closed(&mut worker).await;
    assert_eq!(status.code(), Code::NotFound, "{status}");
    let mut again = Worker::open(&tls, &host.address).await.unwrap();
    let status = read_until_closed(&mut again).await;
    assert_eq!(status.code(), Code::NotFound, "{status}");
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_frame_closes_only_that_session() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    let (_, tls) = swarm.admit(&host.address, &swarm.tokens.worker).await.unwrap();
    let mut worker = Worker::open(&tls, &host.address).await.unwrap();
    let broken = TaskStatuses {
        reports: encode("no reports").unwrap().into(),
    };
    worker
        .frames
        .send(WorkerFrame {
            kind: Some(WorkerKind::Statuses(broken)),
        })
        .await
        .unwrap();
    let status = read_until_closed(&mut worker).await;
    assert_eq!(status.code(), Code::InvalidArgument, "{status}");
    Worker::open(&tls, &host.address).await.unwrap();
}

/// One worker never reads, so all buffers on the way fill up. It loses its session even though it keeps sending
/// heartbeats. Other workers are unaffected.
#[tokio::test(flavor = "multi_thread")]
async fn a_worker_that_does_not_read_loses_its_session() {
    let swarm = Swarm::new();
    let host = swarm.bootstrap().await;
    let (stalled_node, stalled_tls) = swarm.admit(&host.address, &swarm.tokens.worker).await.unwrap();
    let stalled = Worker::open(&stalled_tls, &host.address).await.unwrap();
    let (_, tls) = swarm.admit(&host.address, &swarm.tokens.worker).await.unwrap();
    let mut reader = Worker::open(&tls, &host.address).await.unwrap();
    reader
        .until("the first set", |worker| worker.revision > Revision(0))
        .await;
    for number in 0..SERVICES {
        let mut spec = service(&format!("large-{number}"));
        spec.mode = ServiceMode::Global;
        spec.task.container.env = vec![format!("LARGE={}", "x".repeat(LARGE_BYTES))];
        host.handle()
            .call(ControlRequest::CreateService { spec: Box::new(spec) })
            .await
            .unwrap();
        stalled.try_heartbeat();
        reader
            .until("its task", |worker| worker.assignments.tasks.len() > number)
            .await;
    }
    let mut beat = tokio::time::interval(Duration::from_millis(200));
    with_deadline("the stalled node to be marked down", async {
        while state_of(&host, stalled_node).await != NodeState::Down {
            beat.tick().await;
            stalled.try_heartbeat();
            reader.heartbeat().await;
            while !matches!(reader.frame().await.unwrap(), Kind::Heartbeat(_)) {}
        }
    })
    .await;
    let spec = Box::new(ServiceSpec {
        mode: ServiceMode::Global,
        ..service("after")
    });
    host.handle()
        .call(ControlRequest::CreateService { spec })
        .await
        .unwrap();
    reader
        .until("the next task", |worker| worker.assignments.tasks.len() > SERVICES)
        .await;
}

async fn state_of(host: &TestHost, node: NodeId) -> NodeState {
    let request = ControlRequest::GetNode {
        reference: node.to_string(),
    };
    let (ControlReply::Node(view), _) = host.handle().call(request).await.unwrap() else {
        panic!("unexpected reply type");
    };
    view.node.status.state
}

/// Together, these services exceed all buffers between manager and worker.
const SERVICES: usize = 64;
const LARGE_BYTES: usize = 100_000;

/// Reads until the manager ends the stream.
async fn read_until_closed(worker: &mut Worker) -> tonic::Status {
    loop {
        if let Err(status) = worker.frame().await {
            return status;
        }
    }
}

pub(crate) fn running() -> TaskStatus {
    TaskStatus {
        container_id: Some("c1".to_owned()),
        pid: Some(1),
        ..TaskStatus::new(TaskState::Running, "started", wall_clock())
    }
}
