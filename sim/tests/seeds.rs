//! Checks that a seed always produces the same run, and that no seed in a range violates an invariant.

use std::ops::Range;

use shoal_sim::fault_test::runner::{run_seed, run_seeds};
use shoal_sim::fault_test::{FaultMode, WorldConfig};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn check_determinism(seeds: Range<u64>) {
    for seed in seeds {
        let run = || {
            run_seed(WorldConfig {
                seed,
                fault_mode: FaultMode::Faulty,
                trace: false,
            })
        };
        let one = run();
        let other = run();
        assert_eq!(
            (one.trace_hash, one.steps, one.violation),
            (other.trace_hash, other.steps, other.violation)
        );
    }
}

fn check(seeds: Range<u64>) {
    let failed = run_seeds(seeds, FaultMode::Faulty, |_| {});
    let failures: Vec<String> = failed.iter().map(ToString::to_string).collect();
    assert!(
        failed.is_empty(),
        "{} seeds failed:\n{}",
        failed.len(),
        failures.join("\n")
    );
}

#[test]
fn runs_are_deterministic_per_seed() {
    check_determinism(0..2);
}

/// Only `tests/run.sh --all` has time for these.
#[test]
fn further_runs_are_deterministic() {
    check_determinism(2..4);
}

#[test]
fn no_seed_violates_an_invariant() {
    check(0..12);
}

/// Only `tests/run.sh --all` has time for these.
#[test]
fn no_further_seed_violates_an_invariant() {
    check(12..150);
}
