//! What managers bear: a thousand workers over connections of their own, logs that are synced, leaders that fall, a million
//! tasks. `tests/bench/run.sh managers` runs it.
//!
//! All of it runs on one machine: the managers, their disks and the workers share its processors.

mod abuse;
mod barrier;
mod falls;
mod fleet;
mod million;
mod throughput;

use std::time::Duration;

/// A row of the table in tests/bench/README.md.
fn row(figure: &str, unit: &str, value: f64, wanted: &str) {
    println!("| {figure} | {unit} | {value:.2} | {wanted} |");
}

fn millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

/// The time that so many of a hundred do not exceed.
fn percentile(times: &mut [Duration], percent: usize) -> Duration {
    times.sort_unstable();
    times[(times.len() * percent).div_ceil(100).max(1) - 1]
}
