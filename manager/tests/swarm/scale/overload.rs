//! Measures the latency of small writes while another client overloads the managers.

use std::time::{Duration, Instant};

use shoal_manager::ManagerHandle;
use shoal_proto::model::{ControlRequest, SecretOrConfigKind, SecretOrConfigSpec, ServiceMode, ServiceSpec, TaskState};

use super::fake_workers::FakeWorkers;
use super::{millis, percentile, row};
use crate::host::{Swarm, leader_of, service};

const WORKERS: usize = 100;
const REQUESTS: usize = 5_000;
const REPLICAS: u64 = 100_000;
/// Progress is awaited in this many parts, each with its own deadline, because a throttled service takes a long time.
const PARTS: u64 = 10;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "benchmark: needs an optimized build on an idle machine"]
async fn measures_writes_under_overload() {
    let swarm = Swarm::new();
    let hosts = swarm.three_managers().await;
    let mut fleet = FakeWorkers::start(&swarm, &hosts, WORKERS).await;
    fleet.set_target_state(TaskState::Running);
    let leader = leader_of(&hosts).0;
    let handle = hosts[leader].handle();
    measure_writes_during(&handle, "no other load", wait_five_seconds()).await;

    let name = |_| create(&"x".repeat(64 << 10), 1);
    assert_eq!(
        measure_writes_during(
            &handle,
            "5,000 requests with 64 KiB names",
            count_accepted(&handle, name)
        )
        .await,
        0
    );

    let many = async {
        handle.call(create("many", REPLICAS)).await.unwrap();
        for part in 1..=PARTS {
            fleet
                .until("tasks to be assigned", |totals| {
                    totals.started >= REPLICAS * part / PARTS
                })
                .await;
        }
        fleet.totals()
    };
    let before = measure_writes_during(&handle, "a service of 100,000 replicas", many).await;

    let unschedulable = async {
        let mut spec = ServiceSpec {
            mode: ServiceMode::Replicated { replicas: REPLICAS },
            ..service("homeless")
        };
        spec.task
            .placement
            .constraints
            .push("node.labels.nowhere==true".to_owned());
        handle
            .call(ControlRequest::CreateService { spec: Box::new(spec) })
            .await
            .unwrap();
        wait_five_seconds().await;
    };
    measure_writes_during(&handle, "100,000 unschedulable replicas", unschedulable).await;

    let after = fleet.until("the workers' count", |_| true).await;
    assert_eq!(
        (leader_of(&hosts).0, after.sessions, after.stopped),
        (leader, before.sessions, 0),
        "leadership, sessions and tasks should be unaffected"
    );

    let removal = async {
        handle
            .call(ControlRequest::RemoveService {
                reference: "many".to_owned(),
            })
            .await
            .unwrap();
        for part in 1..=PARTS {
            fleet
                .until("tasks to be stopped", |totals| {
                    totals.stopped >= REPLICAS * part / PARTS
                })
                .await;
        }
    };
    measure_writes_during(&handle, "the removal of 100,000 replicas", removal).await;

    let secret = |number| {
        let spec = SecretOrConfigSpec {
            name: format!("s{number}"),
            data: vec![7; 500_000].into(),
            ..SecretOrConfigSpec::default()
        };
        ControlRequest::CreateSecretOrConfig {
            kind: SecretOrConfigKind::Secret,
            spec: Box::new(spec),
        }
    };
    let secrets = measure_writes_during(&handle, "5,000 secrets of 500 KB", count_accepted(&handle, secret)).await;
    row("5,000 secrets of 500 KB: number accepted", "", secrets as f64, "");

    assert_eq!(
        (leader_of(&hosts).0, fleet.totals().sessions),
        (leader, before.sessions)
    );
}

async fn wait_five_seconds() {
    tokio::time::timeout(Duration::from_secs(5), std::future::pending::<()>())
        .await
        .unwrap_err();
}

fn create(name: &str, replicas: u64) -> ControlRequest {
    let spec = ServiceSpec {
        mode: ServiceMode::Replicated { replicas },
        ..service(name)
    };
    ControlRequest::CreateService { spec: Box::new(spec) }
}

/// Sends the requests and returns how many were accepted.
async fn count_accepted(handle: &ManagerHandle, request: impl Fn(usize) -> ControlRequest) -> usize {
    let mut accepted = 0;
    for number in 0..REQUESTS {
        accepted += usize::from(handle.call(request(number)).await.is_ok());
    }
    accepted
}

/// Measures small writes, a hundred per second, for as long as `other` runs.
async fn measure_writes_during<T>(handle: &ManagerHandle, what: &str, other: impl Future<Output = T>) -> T {
    let mut times = Vec::new();
    let mut ticks = tokio::time::interval(Duration::from_millis(10));
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let is_over = std::cell::Cell::new(false);
    let writes = async {
        while !is_over.get() {
            let started = Instant::now();
            handle
                .call(create(&format!("write-{}", rand::random::<u64>()), 0))
                .await
                .unwrap();
            times.push(started.elapsed());
            ticks.tick().await;
        }
    };
    let other = async {
        let outcome = other.await;
        is_over.set(true);
        outcome
    };
    let started = Instant::now();
    let ((), outcome) = tokio::join!(writes, other);
    row(&format!("{what}, total time"), "s", started.elapsed().as_secs_f64(), "");
    for (which, percent) in [
        ("median", 50),
        ("90th percentile", 90),
        ("99th percentile", 99),
        ("maximum", 100),
    ] {
        row(
            &format!("write latency with {what}, {which}"),
            "ms",
            millis(percentile(&mut times, percent)),
            "",
        );
    }
    outcome
}
