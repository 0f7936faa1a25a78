//! Generates Compose projects and sequences of things that people do with them, runs each under Compose on dockerd and
//! under `shoal compose`, and compares the results after every step. Compose's result is the only expectation; there is
//! no model of Shoal. See README.md.

mod actions;
mod advice;
mod allowances;
mod comparison;
mod engines;
mod generator;
mod observation;
mod project;
mod recording;
mod replay;
mod script;
mod shrinking;
mod steps;
mod summary;

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Mutex;
use std::time::Duration;

use engines::{Engines, Mode, Testbed};
use recording::Recording;
use summary::Summary;

struct Settings {
    seeds: Range<u64>,
    modes: Vec<Mode>,
    /// How many sequences run at once.
    jobs: usize,
    /// How long a failing sequence may be shrunk.
    shrink_time: Duration,
}

impl Settings {
    fn from_environment() -> Self {
        let variable = |name: &str, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
        let number = |text: &str| -> u64 { text.parse().unwrap_or_else(|_| panic!("{text:?} is not a number")) };
        let seeds = variable("SHOAL_COMPOSE_SEEDS", "0..3");
        let (first, end) = seeds.split_once("..").expect("SHOAL_COMPOSE_SEEDS must be FIRST..END");
        Self {
            seeds: number(first)..number(end),
            modes: variable("SHOAL_COMPOSE_MODES", "node,elsewhere")
                .split(',')
                .map(Mode::parse)
                .collect(),
            jobs: number(&variable("SHOAL_COMPOSE_JOBS", "3")) as usize,
            shrink_time: Duration::from_secs(number(&variable("SHOAL_COMPOSE_SHRINK", "60"))),
        }
    }
}

#[test]
#[ignore = "needs the prefix of Compose in SHOAL_DOCKER_PLUGINS"]
fn generated_sequences_give_the_results_of_compose() {
    let settings = Settings::from_environment();
    let testbed = Testbed::start();
    let engines = &testbed.engines;
    let seeds = Mutex::new(settings.seeds.clone());
    let next_seed = || seeds.lock().unwrap().next();
    let summary = Mutex::new(Summary::default());
    std::thread::scope(|scope| {
        for _ in 0..settings.jobs {
            scope.spawn(|| {
                while let Some(seed) = next_seed() {
                    let finished = catch_unwind(AssertUnwindSafe(|| try_seed(engines, &settings, seed, &summary)));
                    if finished.is_err() {
                        summary.lock().unwrap().add_panic(seed);
                    }
                }
            });
        }
    });
    // The daemons' logs, which a panic would print, are about the last seeds only.
    drop(testbed);
    let summary = summary.into_inner().unwrap();
    println!("{summary}");
    let failures = summary.failures();
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

/// Runs one sequence under Compose and then in each mode, and prints how to reproduce what differs.
fn try_seed(engines: &Engines, settings: &Settings, seed: u64, summary: &Mutex<Summary>) {
    let sequence = generator::generate(seed);
    let recording = Recording::make(&engines.compose, &sequence);
    let outcomes: Vec<_> = std::thread::scope(|scope| {
        let start = |mode: &Mode| {
            let (engine, recording) = (engines.shoal(*mode), &recording);
            scope.spawn(move || replay::replay(engine, recording))
        };
        let threads: Vec<_> = settings.modes.iter().map(start).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().expect("the replay panicked"))
            .collect()
    });
    let mut shrink_time = settings.shrink_time;
    for (mode, outcome) in settings.modes.iter().zip(outcomes) {
        summary.lock().expect("a thread panicked").add(seed, *mode, &outcome);
        if let Some(refusal) = &outcome.final_refusal {
            println!("seed {seed}, {mode}: the sequence ends at a refusal\n{refusal}");
        }
        if outcome.differences.is_empty() {
            println!("seed {seed}, {mode}: no difference in {} steps", outcome.steps);
            continue;
        }
        let shortest = shrinking::shrink(engines, *mode, sequence.clone(), outcome, shrink_time);
        println!("seed {seed}, {mode}: differs from Compose\n{}", shortest.transcript);
        // The other mode usually differs for the same reason.
        shrink_time = Duration::ZERO;
    }
}
