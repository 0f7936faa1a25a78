//! What a small write takes while another client asks for too much.

use std::time::{Duration, Instant};

use shoal_manager::ManagerHandle;
use shoal_proto::model::{ControlRequest, PayloadKind, PayloadSpec, ServiceMode, ServiceSpec, TaskState};

use super::fleet::Fleet;
use super::{millis, percentile, row};
use crate::host::{Swarm, leader_of, service};

const WORKERS: usize = 100;
const REQUESTS: usize = 5_000;
const REPLICAS: u64 = 100_000;
/// Each has a deadline of its own: a service that gives way takes its time.
const PARTS: u64 = 10;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "it measures, and wants an optimised build on a quiet machine"]
async fn measures_writes_beside_abuse() {
    let swarm = Swarm::new();
    let hosts = swarm.three().await;
    let mut fleet = Fleet::muster(&swarm, &hosts, WORKERS).await;
    fleet.order(TaskState::Running);
    let leader = leader_of(&hosts).0;
    let handle = hosts[leader].handle();
    beside(&handle, "nothing", a_while()).await;

    let name = |_| create(&"x".repeat(64 << 10), 1);
    assert_eq!(beside(&handle, "5,000 names of 64 KiB", taken(&handle, name)).await, 0);

    let many = async {
        handle.call(create("many", REPLICAS)).await.unwrap();
        for part in 1..=PARTS {
            fleet.until("tasks to be told", |tally| tally.begun >= REPLICAS * part / PARTS).await;
        }
        fleet.tally()
    };
    let before = beside(&handle, "a service of 100,000 replicas", many).await;

    let homeless = async {
        let mut spec = ServiceSpec { mode: ServiceMode::Replicated { replicas: REPLICAS }, ..service("homeless") };
        spec.task.placement.constraints.push("node.labels.nowhere==true".to_owned());
        handle.call(ControlRequest::CreateService { spec: Box::new(spec) }).await.unwrap();
        a_while().await;
    };
    beside(&handle, "100,000 replicas that fit nowhere", homeless).await;

    let after = fleet.until("the workers' count", |_| true).await;
    assert_eq!((leader_of(&hosts).0, after.sessions, after.ended), (leader, before.sessions, 0), "nobody else noticed");

    let removal = async {
        handle.call(ControlRequest::RemoveService { reference: "many".to_owned() }).await.unwrap();
        for part in 1..=PARTS {
            fleet.until("tasks to be stopped", |tally| tally.ended >= REPLICAS * part / PARTS).await;
        }
    };
    beside(&handle, "the removal of 100,000 replicas", removal).await;

    let secret = |number| {
        let spec = PayloadSpec { name: format!("s{number}"), data: vec![7; 500_000].into(), ..PayloadSpec::default() };
        ControlRequest::CreatePayload { kind: PayloadKind::Secret, spec: Box::new(spec) }
    };
    let secrets = beside(&handle, "5,000 secrets of 500 KB", taken(&handle, secret)).await;
    row("of 5,000 secrets of 500 KB: taken", "", secrets as f64, "");

    assert_eq!((leader_of(&hosts).0, fleet.tally().sessions), (leader, before.sessions));
}

async fn a_while() {
    tokio::time::timeout(Duration::from_secs(5), std::future::pending::<()>()).await.unwrap_err();
}

fn create(name: &str, replicas: u64) -> ControlRequest {
    let spec = ServiceSpec { mode: ServiceMode::Replicated { replicas }, ..service(name) };
    ControlRequest::CreateService { spec: Box::new(spec) }
}

/// How many of the requests were not refused.
async fn taken(handle: &ManagerHandle, request: impl Fn(usize) -> ControlRequest) -> usize {
    let mut taken = 0;
    for number in 0..REQUESTS {
        taken += usize::from(handle.call(request(number)).await.is_ok());
    }
    taken
}

/// Writes a hundred times a second for as long as the other thing lasts.
async fn beside<T>(handle: &ManagerHandle, what: &str, other: impl Future<Output = T>) -> T {
    let mut times = Vec::new();
    let mut pace = tokio::time::interval(Duration::from_millis(10));
    pace.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let is_over = std::cell::Cell::new(false);
    let writes = async {
        while !is_over.get() {
            let begun = Instant::now();
            handle.call(create(&format!("write-{}", rand::random::<u64>()), 0)).await.unwrap();
            times.push(begun.elapsed());
            pace.tick().await;
        }
    };
    let other = async {
        let outcome = other.await;
        is_over.set(true);
        outcome
    };
    let begun = Instant::now();
    let ((), outcome) = tokio::join!(writes, other);
    row(&format!("{what}, in all"), "s", begun.elapsed().as_secs_f64(), "");
    for (which, share) in [("median", 50), ("90th percentile", 90), ("99th percentile", 99), ("longest", 100)] {
        row(&format!("a write beside {what}, {which}"), "ms", millis(percentile(&mut times, share)), "");
    }
    outcome
}
