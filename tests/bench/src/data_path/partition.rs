//! Measures how long new connections fail after a host is partitioned under load.

use std::time::Duration;

use shoal_cluster_tests::wait_for;

use super::RunLength;
use super::cpu_usage::CpuUsage;
use super::failures::{Event, FailureReport, now};
use super::interrupt;
use super::limits::{PARTITION_DURATION, PARTITION_TIMEOUT_MS, WAIT_TIMEOUT};
use super::table::Figures;
use super::testbed::{HOSTS, OTHER_HOST, Port, SERVER_PORT, TASKS_HOST, Testbed};
use super::traffic::{Traffic, Workload};
use crate::measurement::pause;

const SERVICE: &str = "everywhere";
const PUBLISHED: u16 = 8220;

pub(super) fn measure(testbed: &Testbed, length: RunLength, figures: &mut Figures) {
    let (rounds, rate) = if length == RunLength::Full { (3, 2000) } else { (1, 500) };
    let publish = format!(
        "{}:{}",
        Port::Http.offset_from(PUBLISHED),
        Port::Http.offset_from(SERVER_PORT)
    );
    // Run a task on every host, so that each partition removes one backend and healing restores it.
    let vip = testbed.serve(SERVICE, &["--mode", "global", "--publish", &publish], HOSTS);
    let last: Vec<f64> = (0..rounds).map(|_| round(testbed, &vip, rate)).collect();
    figures.add_without_baseline(
        format!("host partitioned at {rate}/s -> last failed new connection, worst of {rounds}"),
        "s",
        last.into_iter().fold(0.0, f64::max),
        "at most 1",
    );
    testbed.remove(SERVICE);
}

/// Partitions the host and returns how many seconds later the last failed new connection started.
fn round(testbed: &Testbed, vip: &str, rate: u32) -> f64 {
    testbed.swarm.wait_running(0, SERVICE, HOSTS, &[]);
    wait_for("every task responds", WAIT_TIMEOUT, || {
        let seen = testbed
            .swarm
            .wait_responses(0, Port::Http.offset_from(PUBLISHED), HOSTS)
            .len();
        if seen >= HOSTS {
            Ok(())
        } else {
            Err(format!("only {seen} tasks respond"))
        }
    });
    let workload = Workload {
        service: SERVICE,
        vip,
        published: PUBLISHED,
        rate,
        timeout_ms: PARTITION_TIMEOUT_MS,
        internal_host: OTHER_HOST,
        excluded_host: Some(TASKS_HOST),
    };
    let cpu_before = CpuUsage::now();
    let mut traffic = Traffic::start(testbed, workload);
    pause(Duration::from_secs(1));
    let started = now();
    testbed.swarm.hosts[TASKS_HOST].partition();
    let event = Event {
        started,
        finished: now(),
    };
    pause(PARTITION_DURATION);
    interrupt::check();
    traffic.assert_running();
    let outcome = traffic.finish();
    testbed.swarm.hosts[TASKS_HOST].heal();
    outcome.check(rate);
    let (requests, kinds) = (outcome.sum("asked"), outcome.kinds());
    eprintln!(
        "  partition: {requests:.0} requests, failures: {kinds}; {}",
        CpuUsage::since(cpu_before)
    );
    eprint!(
        "{}",
        FailureReport {
            failures: &outcome.failures,
            events: &[event]
        }
    );
    testbed.swarm.wait_ready(HOSTS);
    let (before, after): (Vec<_>, Vec<_>) = outcome
        .failures
        .iter()
        .filter(|failure| failure.is_new_connection())
        .partition(|one| one.started < started);
    // A request that starts just before the partition can fail because of it. Earlier failures have another cause.
    let early = before
        .iter()
        .filter(|one| started - one.started > Duration::from_millis(PARTITION_TIMEOUT_MS.into()))
        .count();
    assert_eq!(early, 0, "connections failed before the host was partitioned");
    assert!(
        !after.is_empty() || !before.is_empty(),
        "no connection reached the partitioned host"
    );
    after
        .iter()
        .map(|failure| (failure.started - started).as_secs_f64())
        .fold(0.0, f64::max)
}
