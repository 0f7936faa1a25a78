//! Runs many seeds in parallel, one world per thread.

use std::fmt;
use std::ops::Range;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use super::{FaultMode, Violation, WorldConfig};
use crate::world::World;

/// The result of one run.
#[derive(Debug, Clone)]
pub struct RunResult {
    pub config: WorldConfig,
    /// The first violation, if there was one.
    pub violation: Option<Violation>,
    /// The digest of all events.
    pub trace_hash: u64,
    /// The number of events.
    pub steps: u64,
    /// The simulated time, in nanoseconds.
    pub simulated_nanos: i64,
    /// The real time that the run took.
    pub took: Duration,
    /// A summary of what the run did.
    pub summary: String,
}

impl fmt::Display for RunResult {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let seed = self.config.seed;
        let simulated = self.simulated_nanos as f64 / 1e9;
        let took = self.took.as_millis();
        write!(
            out,
            "seed {seed}: {} events in {simulated:.1} s, took {took} ms, trace {:016x}",
            self.steps, self.trace_hash
        )?;
        write!(out, "; {}", self.summary)?;
        let Some(violation) = &self.violation else {
            return Ok(());
        };
        let quiet = if self.config.fault_mode == FaultMode::Quiet {
            " --quiet"
        } else {
            ""
        };
        write!(
            out,
            "\n  {violation}\n  replay: cargo run -p shoal-sim -- --seed {seed}{quiet}"
        )
    }
}

/// Runs one seed to its end.
#[must_use]
pub fn run_seed(config: WorldConfig) -> RunResult {
    let started = Instant::now();
    let mut world = World::for_fault_test(config);
    // A panic in a core would crash the daemon on every host that hits it, so it is a violation.
    let run = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| world.run()));
    let violation = match run {
        Ok(outcome) => outcome.err(),
        Err(panic) => Some(Violation {
            invariant: "no core panics",
            found: panic_text(panic.as_ref()),
        }),
    };
    RunResult {
        config,
        violation,
        trace_hash: world.trace_hash(),
        steps: world.steps(),
        simulated_nanos: world.now().0,
        took: started.elapsed(),
        summary: world.summary(),
    }
}

/// Runs the seeds on one thread per CPU, and returns the failures in seed order. `on_result` is called for every run.
pub fn run_seeds(seeds: Range<u64>, fault_mode: FaultMode, on_result: impl Fn(&RunResult) + Sync) -> Vec<RunResult> {
    let next = AtomicU64::new(seeds.start);
    let failed = Mutex::new(Vec::new());
    let threads = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= seeds.end {
                        return;
                    }
                    let result = run_seed(WorldConfig {
                        seed,
                        fault_mode,
                        trace: false,
                    });
                    on_result(&result);
                    if result.violation.is_some()
                        && let Ok(mut failed) = failed.lock()
                    {
                        failed.push(result);
                    }
                }
            });
        }
    });
    let mut failed = failed.into_inner().unwrap_or_default();
    failed.sort_by_key(|result| result.config.seed);
    failed
}

fn panic_text(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| (*text).to_owned());
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_default()
}
