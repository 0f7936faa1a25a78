//! Measures leader failover under a thousand workers, whose tasks must keep running.

use std::time::Instant;

use shoal_manager::{LocalStatus, ManagerHandle};
use shoal_manager_core::Leadership;
use shoal_proto::model::{ControlRequest, ServiceMode, ServiceSpec, TaskState};

use super::fake_workers::FakeWorkers;
use super::{millis, percentile, row};
use crate::host::{Swarm, leader_of, service, with_deadline};

const WORKERS: usize = 1_000;
const TASKS: u64 = 10_000;
const FAILOVERS: usize = 50;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "benchmark: needs an optimized build on an idle machine"]
async fn measures_leader_failover() {
    let swarm = Swarm::new();
    let mut hosts = swarm.three_managers().await;
    let mut fleet = FakeWorkers::start(&swarm, &hosts, WORKERS).await;
    fleet.set_target_state(TaskState::Running);
    let spec = ServiceSpec {
        mode: ServiceMode::Replicated { replicas: TASKS },
        ..service("many")
    };
    hosts[0]
        .handle()
        .call(ControlRequest::CreateService { spec: Box::new(spec) })
        .await
        .unwrap();
    let mut before = fleet
        .until("all tasks to be assigned", |totals| totals.started == TASKS)
        .await;
    let mut elections = Vec::new();
    let mut reconnects = Vec::new();
    for _ in 0..FAILOVERS {
        let (leader, followers) = leader_of(&hosts);
        let others = followers.into_iter().map(|index| hosts[index].handle()).collect();
        let killed_at = Instant::now();
        let (elected, ()) = tokio::join!(next_leader(others), hosts[leader].kill());
        elections.push(elected.duration_since(killed_at));
        let all_back = |totals: &_| is_back(totals, before.sessions);
        let now = fleet
            .until("every worker's session with the next leader", all_back)
            .await;
        reconnects.push(killed_at.elapsed());
        assert_eq!((now.started, now.stopped), (TASKS, 0), "no worker restarts a task");
        before = now;
        hosts[leader].start(&swarm).await;
        for host in &hosts {
            let has_leader = |status: &LocalStatus| status.members.iter().any(|member| member.is_leader);
            with_deadline("the managers to agree", host.handle().wait_for_status(has_leader))
                .await
                .unwrap();
        }
    }
    row(
        "leader lost -> new leader elected, median of 50",
        "ms",
        millis(percentile(&mut elections, 50)),
        "",
    );
    row(
        "leader lost -> new leader elected, 99th percentile of 50",
        "ms",
        millis(percentile(&mut elections, 99)),
        "at most 700",
    );
    row(
        "leader lost -> 1,000 workers reconnected, median of 50",
        "ms",
        millis(percentile(&mut reconnects, 50)),
        "",
    );
    row(
        "leader lost -> 1,000 workers reconnected, worst of 50",
        "ms",
        millis(percentile(&mut reconnects, 100)),
        "",
    );
}

fn is_back(totals: &super::fake_workers::WorkerTotals, before: usize) -> bool {
    totals.open_sessions == WORKERS && totals.sessions >= before + WORKERS
}

/// Returns the time at which one of these managers became the leader.
async fn next_leader(others: Vec<ManagerHandle>) -> Instant {
    let elections = others.iter().map(|other| {
        let mut leadership = other.leadership();
        Box::pin(async move {
            leadership
                .wait_for(|leadership| matches!(leadership, Leadership::Leader))
                .await
                .map(drop)
        })
    });
    with_deadline("another leader", futures_util::future::select_ok(elections))
        .await
        .unwrap();
    Instant::now()
}
