//! Scale benchmarks for managers: a thousand workers with separate connections, synced logs, leader failures and a
//! million tasks. Run them with `tests/bench/run.sh managers`.
//!
//! Everything runs on one machine, so the managers, their disks and the workers share its CPUs.

mod barrier;
mod external_swarm;
mod failover;
mod fake_workers;
mod million;
mod overload;
mod throughput;

use std::time::Duration;

/// Prints one result as a Markdown table row.
fn row(figure: &str, unit: &str, value: f64, target: &str) {
    println!("| {figure} | {unit} | {value:.2} | {target} |");
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// Returns the given percentile of the durations.
fn percentile(times: &mut [Duration], percent: usize) -> Duration {
    times.sort_unstable();
    times[(times.len() * percent).div_ceil(100).max(1) - 1]
}
