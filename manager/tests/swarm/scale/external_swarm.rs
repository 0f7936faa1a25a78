//! Joins fake workers to the swarm of a real `shoald`, for `tests/bench/run.sh dashboard`.
//!
//! The benchmark passes the manager's address, the root CA, the join token and the number of workers in the
//! environment. It writes a line to standard input when it starts to measure. The workers stay until the input ends, so
//! they cannot outlive it.

use std::sync::Arc;
use std::{env, io};

use futures_util::{StreamExt, stream};
use shoal_proto::format::FormatVersion;
use shoal_proto::model::{NodeDescription, Platform, ResourceReservations, TaskState};

use super::fake_workers::{ADMITTED_AT_ONCE, FakeWorkers};
use crate::credentials::anonymous_tls;
use crate::host::admit;

#[tokio::test(flavor = "multi_thread")]
#[ignore = "part of a benchmark, which starts the manager"]
async fn joins_fake_workers_until_input_ends() {
    let setting = |name: &str| env::var(name).unwrap_or_else(|error| panic!("{name}: {error}"));
    let manager = setting("SHOAL_BENCH_MANAGER");
    let token = setting("SHOAL_BENCH_TOKEN");
    let client = anonymous_tls(&setting("SHOAL_BENCH_ROOT_CA"));
    let size: usize = setting("SHOAL_BENCH_WORKERS").parse().unwrap();

    let admitted = stream::iter(0..size)
        .map(|_| admit(&client, &manager, &token))
        .buffer_unordered(ADMITTED_AT_ONCE);
    let nodes: Vec<_> = admitted
        .enumerate()
        .map(|(index, admitted)| (description(index + 1), admitted.unwrap().1))
        .collect()
        .await;
    let fleet = FakeWorkers::connect(nodes, Arc::from([manager])).await;
    fleet.set_target_state(TaskState::Running);
    println!("{size} workers have joined");

    let read_line = async || {
        tokio::task::spawn_blocking(|| io::stdin().read_line(&mut String::new()))
            .await
            .unwrap()
    };
    read_line().await.unwrap();
    let sessions = fleet.totals().sessions;
    read_line().await.unwrap();
    assert_eq!(
        fleet.totals().sessions,
        sessions,
        "a worker lost its session during the measurements"
    );
}

/// Describes a machine with 4, 8 or 16 CPUs and 4 GiB of memory for each.
fn description(number: usize) -> NodeDescription {
    let cpus = 4 << (number % 3);
    NodeDescription {
        hostname: format!("worker-{number:04}"),
        platform: Platform {
            architecture: env::consts::ARCH.to_owned(),
            os: env::consts::OS.to_owned(),
        },
        resources: ResourceReservations {
            nano_cpus: cpus * 1_000_000_000,
            memory_bytes: cpus * (4 << 30),
        },
        engine_version: env!("CARGO_PKG_VERSION").to_owned(),
        format_version: FormatVersion::CURRENT,
        ..NodeDescription::default()
    }
}
