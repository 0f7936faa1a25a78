//! Reports CPU usage. A result is meaningless if the machine could not sustain the load.

use std::fmt;
use std::fs::read_to_string;

/// Kernel counters, either since boot or over an interval.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct CpuUsage {
    /// Idle ticks, summed over all CPUs.
    idle: f64,
    total: f64,
    /// Packets dropped because a CPU's backlog queue was full.
    dropped: u64,
}

impl CpuUsage {
    pub(super) fn now() -> Self {
        let stat = read_to_string("/proc/stat").unwrap_or_default();
        let ticks = stat.lines().next().unwrap_or_default().split_whitespace().skip(1);
        // The columns are user, nice, system, idle and iowait, followed by more kinds of busy time.
        let ticks: Vec<f64> = ticks.take(8).filter_map(|count| count.parse().ok()).collect();
        let queues = read_to_string("/proc/net/softnet_stat").unwrap_or_default();
        let dropped = queues.lines().filter_map(|line| line.split_whitespace().nth(1));
        Self {
            idle: ticks.iter().skip(3).take(2).sum(),
            total: ticks.iter().sum(),
            dropped: dropped.filter_map(|count| u64::from_str_radix(count, 16).ok()).sum(),
        }
    }

    /// Returns the change in the counters since `before`.
    pub(super) fn since(before: Self) -> Self {
        let now = Self::now();
        Self {
            idle: now.idle - before.idle,
            total: now.total - before.total,
            dropped: now.dropped - before.dropped,
        }
    }
}

impl fmt::Display for CpuUsage {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let busy = 100.0 * (1.0 - self.idle / self.total.max(1.0));
        write!(
            out,
            "CPU {busy:.0}% busy, {} packets dropped from full backlog queues",
            self.dropped
        )
    }
}
