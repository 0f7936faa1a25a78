//! Measures the throughput of task assignments to a thousand workers and of their status reports.

use std::time::Instant;

use shoal_manager_core::Change;
use shoal_proto::model::{ControlRequest, ServiceMode, ServiceSpec, TaskState};

use super::fake_workers::FakeWorkers;
use super::row;
use crate::host::{Swarm, leader_of, service, with_deadline};

const WORKERS: usize = 1_000;
const TASKS: u64 = 50_000;

/// The states that a worker reports while it starts a task.
const STATES: [TaskState; 4] = [
    TaskState::Accepted,
    TaskState::Preparing,
    TaskState::Starting,
    TaskState::Running,
];

#[tokio::test(flavor = "multi_thread")]
#[ignore = "benchmark: needs an optimized build on an idle machine"]
async fn measures_tasks_and_statuses() {
    let swarm = Swarm::new();
    let hosts = swarm.three_managers().await;
    let handle = hosts[leader_of(&hosts).0].handle();
    let mut fleet = FakeWorkers::start(&swarm, &hosts, WORKERS).await;
    let mut changes = handle.subscribe_changes();
    let started = Instant::now();
    let spec = ServiceSpec {
        mode: ServiceMode::Replicated { replicas: TASKS },
        ..service("many")
    };
    handle
        .call(ControlRequest::CreateService { spec: Box::new(spec) })
        .await
        .unwrap();
    fleet
        .until("all tasks to be assigned", |totals| totals.started == TASKS)
        .await;
    let rate = TASKS as f64 / started.elapsed().as_secs_f64();
    row(
        "tasks created -> dispatched to 1,000 workers",
        "1/s",
        rate,
        "at least 10000",
    );
    while changes.try_recv().is_ok() {}
    let started = Instant::now();
    for state in STATES {
        fleet.set_target_state(state);
        let mut seen = 0;
        while seen < TASKS {
            let set = with_deadline("statuses to be committed", changes.recv()).await.unwrap();
            let is_seen = |change: &&Change| matches!(change, Change::Task(task) if task.after.as_ref().is_some_and(|task| task.status.state == state));
            seen += set.changes.iter().filter(is_seen).count() as u64;
        }
        assert_eq!(seen, TASKS, "each status is committed once");
    }
    let rate = (TASKS * STATES.len() as u64) as f64 / started.elapsed().as_secs_f64();
    row(
        "task statuses from 1,000 workers -> committed",
        "1/s",
        rate,
        "at least 30000",
    );
    assert_eq!(fleet.totals().stopped, 0, "no task was stopped");
}
