//! Fault rates of a simulated cluster, and statistics of a run.

use std::collections::BTreeSet;
use std::fmt;
use std::time::Duration;

use crate::network::HostId;
use crate::rng::SimRng;

/// How often things fail in the simulated cluster, along with the statistics of the run.
#[derive(Debug)]
pub(crate) struct FaultRates {
    /// The probability that a manager crashes instead of performing an output, in units of 1/100,000.
    pub(crate) crash_at_output: u64,
    /// The probability that a crash is a power loss, per mille.
    pub(crate) power_loss: u32,
    /// The probability that a worker operation or a secret driver call fails, per mille.
    failures: u32,
    /// The maximum latency of a disk write, in microseconds.
    sync_max: u64,
    /// Hosts whose disks are a hundred times slower than the others.
    pub(crate) slow_disks: BTreeSet<HostId>,
    pub(crate) stats: RunStats,
}

/// Statistics of a run, for display only.
#[derive(Debug, Default)]
pub(crate) struct RunStats {
    /// Calls of a control plane.
    pub(crate) handled: u64,
    pub(crate) leaders: u64,
    pub(crate) crashes: u64,
    pub(crate) crashes_at_output: u64,
    pub(crate) partitions: u64,
    pub(crate) suspensions: u64,
    pub(crate) lease_expiries: u64,
    pub(crate) failures: u64,
    pub(crate) snapshots: u64,
    pub(crate) sessions: u64,
    pub(crate) unknown_sessions: u64,
    pub(crate) demotions: u64,
    pub(crate) requests: u64,
    pub(crate) operations: u64,
    pub(crate) timeouts: u64,
}

impl FaultRates {
    /// Returns rates at which nothing fails.
    pub(crate) fn none() -> Self {
        Self {
            crash_at_output: 0,
            power_loss: 0,
            failures: 0,
            sync_max: 1_000,
            slow_disks: BTreeSet::new(),
            stats: RunStats::default(),
        }
    }

    /// Stops all failures, and keeps the statistics.
    pub(crate) fn clear(&mut self) {
        *self = Self {
            stats: std::mem::take(&mut self.stats),
            ..Self::none()
        };
    }

    pub(crate) fn randomize(&mut self, rng: &mut SimRng) {
        self.crash_at_output = if rng.chance(700) { rng.number(0..400) } else { 0 };
        self.power_loss = [0, 200, 500][rng.index(3)];
        self.failures = [0, 10, 60][rng.index(3)];
        self.sync_max = [500, 5_000, 40_000][rng.index(3)];
    }

    /// Returns a random time for a write to reach the disk of `host`.
    pub(crate) fn sync_latency(&self, host: HostId, rng: &mut SimRng) -> Duration {
        let latency = rng.micros(50..self.sync_max.max(51));
        if self.slow_disks.contains(&host) {
            latency * 100
        } else {
            latency
        }
    }

    /// Decides at random whether a worker operation or a secret driver call fails.
    pub(crate) fn operation_fails(&self, rng: &mut SimRng) -> bool {
        rng.chance(self.failures)
    }
}

impl fmt::Display for RunStats {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            out,
            "{} control plane calls, {} leaders, {} crashes ({} at an output), {} partitions, {} suspensions, {} tasks killed by lease expiry, {} failures, {} snapshots, {} sessions ({} unknown), {} demotions, {} requests for {} operations ({} timed out)",
            self.handled,
            self.leaders,
            self.crashes,
            self.crashes_at_output,
            self.partitions,
            self.suspensions,
            self.lease_expiries,
            self.failures,
            self.snapshots,
            self.sessions,
            self.unknown_sessions,
            self.demotions,
            self.requests,
            self.operations,
            self.timeouts,
        )
    }
}
