//! Data path benchmarks: the overhead of a virtual IP (VIP) or a published port compared with a direct connection, and
//! how traffic fares during updates and node failures.
//!
//! The setup is five hosts in network namespaces, plus a sixth namespace for external clients. One static program
//! (`tests/bench/load`) generates the traffic and is also the image of every service. This module starts it, checks
//! that each figure measures what its label says, and reports the comparison. Each benchmark has its own file. The
//! machine is never idle, so baseline and Shoal runs alternate and the report gives medians. `Drop` implementations
//! tear everything down, including after a failure and after Ctrl-C, which [`interrupt`] turns into a panic.

mod compare;
mod connections;
mod cpu_usage;
mod failures;
mod haproxy;
mod limits;
mod load;
mod partition;
mod path;
mod port_reuse;
mod propagation;
mod resolver;
mod table;
mod testbed;
mod throughput;
mod traffic;
mod updates;

use table::Figures;
use testbed::Testbed;

use crate::interrupt;

/// How long the benchmarks run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum RunLength {
    /// The full run, used for the published results.
    Full,
    /// A smoke test with fewer updates, less load and fewer rounds.
    Short,
}

/// A benchmark and its command-line name.
struct Benchmark {
    name: &'static str,
    run: fn(&Testbed, RunLength, &mut Figures),
}

const BENCHMARKS: &[Benchmark] = &[
    Benchmark {
        name: "throughput",
        run: throughput::measure,
    },
    Benchmark {
        name: "connections",
        run: connections::measure,
    },
    Benchmark {
        name: "in-a-row",
        run: port_reuse::measure,
    },
    Benchmark {
        name: "resolver",
        run: resolver::measure,
    },
    Benchmark {
        name: "updates",
        run: updates::measure,
    },
    Benchmark {
        name: "cut",
        run: partition::measure,
    },
    Benchmark {
        name: "barrier",
        run: propagation::measure,
    },
];

/// The command-line name that selects all data path benchmarks.
const ALL: &str = "data-path";

/// Returns every name that [`measure`] accepts.
pub(crate) fn names() -> impl Iterator<Item = &'static str> {
    BENCHMARKS.iter().map(|benchmark| benchmark.name).chain([ALL])
}

/// Runs the benchmarks named in `selected`, or all if it is empty, and prints the results.
pub(crate) fn measure(selected: &[String], length: RunLength) {
    let all = selected.is_empty() || selected.iter().any(|name| name == ALL);
    let benchmarks: Vec<&Benchmark> = BENCHMARKS
        .iter()
        .filter(|benchmark| all || selected.iter().any(|name| name == benchmark.name))
        .collect();
    if benchmarks.is_empty() {
        return;
    }
    interrupt::watch();
    let testbed = Testbed::new();
    let mut figures = Figures::default();
    for benchmark in benchmarks {
        eprintln!("running data path benchmark {}", benchmark.name);
        (benchmark.run)(&testbed, length, &mut figures);
    }
    println!("{figures}");
}
