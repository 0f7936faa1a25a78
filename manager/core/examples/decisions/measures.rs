//! The benchmarks. Each prints rows of a table.

use shoal_manager_core::store::StoreSnapshot;

use crate::host::{TimedPlane, cpu_time, resident_bytes};
use crate::shapes::Shape;

/// Measures the time from a new leader's first reconcile until the last placement is committed.
pub(crate) fn schedule(shape: &Shape) {
    let mut host = TimedPlane::start(shape.tables());
    let started = cpu_time();
    host.run_until_leader();
    while host.plane.tables().unplaced_tasks().next().is_some() {
        host.step();
    }
    let took = cpu_time() - started;
    println!("| {shape}: schedule all tasks | s | {:.3} |", took.as_secs_f64());
    println!(
        "| {shape}: longest event-loop iteration | ms | {:.1} |",
        millis(host.longest)
    );
}

/// Measures a new leader's first iteration, a full resync, and the handling of one task failure.
pub(crate) fn change(shape: &Shape) {
    let before = resident_bytes();
    let mut host = TimedPlane::start(shape.tables());
    host.run_until_leader();
    println!(
        "| {shape}: new leader's first iteration | ms | {:.1} |",
        millis(host.election_time)
    );
    // The full resync advances on each tick.
    host.run_ticks(600);
    println!(
        "| {shape}: longest iteration of a full reconcile | ms | {:.1} |",
        millis(host.longest)
    );
    println!(
        "| {shape}: memory per task | KiB | {:.2} |",
        (resident_bytes() - before) / 1024.0 / shape.tasks() as f64
    );
    let mut times: Vec<_> = (0..101).map(|number| host.fail_task(number)).collect();
    times.sort_unstable();
    println!(
        "| {shape}: reconcile after one task fails, median of 101 | ms | {:.2} |",
        millis(times[50])
    );
}

/// Measures how long a snapshot blocks the leader, and how long it takes to encode and decode.
pub(crate) fn snapshot(shape: &Shape) {
    let tables = shape.tables();
    let started = cpu_time();
    let store_snapshot = StoreSnapshot::new(&tables, vec![1], Vec::new());
    println!(
        "| {shape}: take a snapshot | ms | {:.2} |",
        millis(cpu_time() - started)
    );
    let started = cpu_time();
    let bytes = store_snapshot.encode().unwrap();
    println!(
        "| {shape}: encode the snapshot, {} MB | s | {:.2} |",
        bytes.len() / 1_000_000,
        (cpu_time() - started).as_secs_f64()
    );
    drop((store_snapshot, tables));
    let started = cpu_time();
    let decoded = StoreSnapshot::decode(&bytes).unwrap();
    println!(
        "| {shape}: decode the snapshot | s | {:.2} |",
        (cpu_time() - started).as_secs_f64()
    );
    assert_eq!(decoded.into_tables().task_count() as u64, shape.tasks());
}

fn millis(time: std::time::Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}
