//! Compares this build with another, to find what a change has made slower or larger.
//!
//! Each build has a daemon that stays up. They take turns at one short operation until its figures are decided, so that
//! a change in the machine's speed affects both alike.

mod operations;
mod ratios;

use std::path::Path;
use std::time::{Duration, Instant};

use shoal_cluster_tests::binary;

use operations::{OPERATIONS, Operation, Testbed};
use ratios::{Ratios, Verdict};

/// The probability that any interval of a comparison misses its true ratio.
const ERROR_RATE: f64 = 0.05;

/// An operation's figures that are still open after this time are reported as undecided.
const SAMPLING_TIME_MAX: Duration = Duration::from_secs(180);

/// Compares the selected operations, or all, and prints the table. Returns the exit status.
pub(crate) fn compare(other: &Path, selected: &[String]) -> i32 {
    let names: Vec<&str> = OPERATIONS.iter().map(|operation| operation.name).collect();
    let selected: Vec<&str> = selected.iter().flat_map(|name| expand(name)).collect();
    if let Some(name) = selected.iter().find(|name| !names.contains(name)) {
        eprintln!("--against cannot run {name}; it runs {}", names.join(", "));
        return 2;
    }
    crate::interrupt::watch();
    let is_selected = |operation: &&Operation| selected.is_empty() || selected.contains(&operation.name);
    let operations: Vec<&Operation> = OPERATIONS.iter().filter(is_selected).collect();
    // Bonferroni's correction.
    let figures: usize = operations.iter().map(|operation| operation.figures.len()).sum();
    let error_rate = ERROR_RATE / figures as f64;
    println!("| figure | other build | this build | ratio | interval | rounds | verdict |");
    println!("|---|---|---|---|---|---|---|");
    let mut verdicts = Vec::new();
    for operation in operations {
        for (figure, ratios) in operation.figures.iter().zip(sample(operation, other, error_rate)) {
            println!("| {}: {figure} | {ratios} |", operation.name);
            verdicts.push(ratios.verdict());
        }
    }
    let count = |verdict| verdicts.iter().filter(|it| **it == verdict).count();
    println!(
        "\n{} worse by more than 10%, {} undecided",
        count(Verdict::Worse),
        count(Verdict::Undecided)
    );
    verdicts.into_iter().max().unwrap_or(Verdict::Undecided).exit_status()
}

/// Replaces the name of a full benchmark with the operations that correspond to it.
fn expand(name: &str) -> Vec<&str> {
    match name {
        "idle" => vec!["memory"],
        "engine" => vec!["run", "build", "transfers", "logs"],
        _ => vec![name],
    }
}

fn sample(operation: &Operation, other: &Path, error_rate: f64) -> Vec<Ratios> {
    let this = binary("shoald").with_file_name("");
    let mut testbeds = [other, &this].map(Testbed::new);
    for testbed in &mut testbeds {
        (operation.prepare)(testbed);
        // The first run fills caches.
        (operation.run)(testbed);
    }
    // Otherwise the first rounds would pay for writing the programs and images.
    nix::unistd::sync();
    let mut figures: Vec<Ratios> = operation.figures.iter().map(|_| Ratios::new(error_rate)).collect();
    let started = Instant::now();
    while started.elapsed() < SAMPLING_TIME_MAX && figures.iter().any(|it| it.verdict() == Verdict::Undecided) {
        crate::interrupt::check();
        // In this order, a steady drift cancels, and each build runs once after itself and once after the other.
        let values = [0, 1, 1, 0].map(|build| (operation.run)(&mut testbeds[build]));
        for (index, ratios) in figures.iter_mut().enumerate() {
            ratios.add_round(
                [values[0][index], values[3][index]],
                [values[1][index], values[2][index]],
            );
        }
    }
    figures
}
