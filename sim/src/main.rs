//! Runs fault-injection simulations: `--seed N [--trace]` or `--seeds A..B`. `--quiet` disables faults. Exit status 1
//! means that an invariant was violated.

use std::ops::Range;
use std::process::ExitCode;

use shoal_sim::fault_test::runner::{run_seed, run_seeds};
use shoal_sim::fault_test::{FaultMode, WorldConfig};

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let options = match Options::parse(&arguments) {
        Ok(options) => options,
        Err(text) => {
            eprintln!("{text}\nusage: shoal-sim --seed N [--trace] [--quiet] | --seeds A..B [--quiet]");
            return ExitCode::from(2);
        }
    };
    let is_single_seed = options.seeds.end == options.seeds.start + 1;
    let has_passed = if is_single_seed {
        let result = run_seed(WorldConfig {
            seed: options.seeds.start,
            fault_mode: options.fault_mode,
            trace: options.trace,
        });
        println!("{result}");
        result.violation.is_none()
    } else {
        let failures = run_seeds(options.seeds, options.fault_mode, |result| println!("{result}"));
        println!("{} seeds failed", failures.len());
        failures.is_empty()
    };
    if has_passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

struct Options {
    seeds: Range<u64>,
    fault_mode: FaultMode,
    trace: bool,
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self, String> {
        let mut options = Self {
            seeds: 0..0,
            fault_mode: FaultMode::Faulty,
            trace: false,
        };
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            let mut value = || words.next().ok_or(format!("{word} needs a value"));
            match word.as_str() {
                "--seed" => {
                    let seed = number(value()?)?;
                    options.seeds = seed..seed + 1;
                }
                "--seeds" => {
                    let range = value()?;
                    let (from, to) = range
                        .split_once("..")
                        .ok_or(format!("invalid range '{range}': expected A..B"))?;
                    options.seeds = number(from)?..number(to)?;
                }
                "--trace" => options.trace = true,
                "--quiet" => options.fault_mode = FaultMode::Quiet,
                other => return Err(format!("unknown argument '{other}'")),
            }
        }
        if options.seeds.is_empty() {
            Err("no seed was given".to_owned())
        } else {
            Ok(options)
        }
    }
}

fn number(text: &str) -> Result<u64, String> {
    text.parse()
        .map_err(|_| format!("invalid seed '{text}': expected a number"))
}
