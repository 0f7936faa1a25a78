//! Measures snapshots and a manager join in a swarm with a million tasks.

use std::collections::BTreeSet;
use std::ffi::OsString;
use std::time::{Duration, Instant};

use shoal_manager::tls::wall_clock;
use shoal_manager::wal::{FileLog, LogStore};
use shoal_manager_core::store::{PendingState, StoreSnapshot};
use shoal_manager_core::{Persist, SnapshotRecord};
use shoal_proto::model::{ClusterSpec, ControlRequest, RaftConfig, ServiceMode, ServiceSpec};

use super::{millis, percentile, row};
use crate::host::{DEADLINE, Swarm, TestHost, service, with_deadline};

#[path = "../../../core/examples/decisions/shapes.rs"]
#[expect(dead_code, reason = "the other benchmark uses the remaining shapes")]
mod shapes;

/// The number of snapshots to take during the writes.
const SNAPSHOTS: usize = 3;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "benchmark: needs an optimized build on an idle machine"]
async fn measures_a_million_tasks() {
    // No node sends heartbeats here, so use a period long enough that none times out.
    let raft = RaftConfig {
        snapshot_interval: 200,
        log_entries_for_slow_followers: 10,
        ..RaftConfig::default()
    };
    let spec = ClusterSpec {
        heartbeat_period: Duration::from_secs(3600),
        raft,
        ..ClusterSpec::default()
    };
    let swarm = Swarm::with(spec);
    let mut host = swarm.bootstrap().await;
    grow(&swarm, &mut host).await;
    let handle = host.handle();
    let write = async |number: usize| {
        let spec = ServiceSpec {
            mode: ServiceMode::Replicated { replicas: 0 },
            ..service(&format!("write-{number}"))
        };
        let started = Instant::now();
        handle
            .call(ControlRequest::CreateService { spec: Box::new(spec) })
            .await
            .unwrap();
        started.elapsed()
    };
    // The first write waits until ten thousand nodes have been allocated addresses, which normally happens one node at
    // a time.
    write(usize::MAX).await;
    let mut times = Vec::new();
    let mut seen = snapshots(&host);
    let first = seen.len();
    while seen.len() < first + SNAPSHOTS {
        times.push(write(times.len()).await);
        seen.extend(snapshots(&host));
    }
    row(
        "1,000,000 tasks: write latency, median",
        "ms",
        millis(percentile(&mut times, 50)),
        "",
    );
    row(
        "1,000,000 tasks: maximum write latency during 3 snapshots",
        "ms",
        millis(percentile(&mut times, 100)),
        "at most 50",
    );
    let started = Instant::now();
    let joined = swarm.join(&host.address).await;
    let votes =
        |status: &shoal_manager::LocalStatus| status.members.iter().filter(|member| member.is_voter).count() == 2;
    with_deadline("the new manager to vote", joined.handle().wait_for_status(votes))
        .await
        .unwrap();
    row(
        "1,000,000 tasks: manager joins -> becomes a voter",
        "s",
        started.elapsed().as_secs_f64(),
        "at most 10",
    );
}

/// Puts a million tasks into a manager's log, as if they had been created one by one.
async fn grow(swarm: &Swarm, host: &mut TestHost) {
    let raft_id = host.handle().local_status().raft_id;
    let store = host.handle().snapshot(DEADLINE).await.unwrap();
    host.kill().await;
    let config = swarm.config(host);
    let (mut log, restored) = FileLog::open(&config.data_dir.join("raft"), config.data_keys).unwrap();
    let term = restored.entries.last().unwrap().term;
    let next = restored.entries.last().unwrap().index + 1;
    let mut pending = PendingState::new(store.into_tables(), next, wall_clock());
    shapes::LARGE.fill(&mut pending);
    let store = StoreSnapshot::new(pending.tables(), vec![raft_id], Vec::new());
    let snapshot = SnapshotRecord {
        index: store.index(),
        term,
        bytes: store.encode().unwrap().into(),
    };
    println!(
        "1,000,000 tasks: the snapshot is {} MB",
        snapshot.bytes.len() / 1_000_000
    );
    log.append(Persist {
        snapshot: Some(snapshot),
        must_sync: true,
        ..Persist::default()
    })
    .unwrap();
    drop((log, store, pending));
    host.start(swarm).await;
    host.wait_until_leader().await;
}

/// Returns the names of the snapshot files on a manager's disk.
fn snapshots(host: &TestHost) -> BTreeSet<OsString> {
    let files = std::fs::read_dir(host.directory.path().join("swarm/raft"))
        .unwrap()
        .map(|file| file.unwrap().file_name());
    files
        .filter(|name| {
            name.to_str()
                .is_some_and(|name| name.starts_with("snapshot-") && !name.ends_with(".tmp"))
        })
        .collect()
}
