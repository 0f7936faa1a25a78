//! Engine benchmarks: running a container, building, and moving a large image. dockerd and Shoal run side by side and
//! take turns in each round, and the report gives medians.

#![expect(clippy::expect_used, reason = "a benchmark panics if its setup fails")]

mod builds;
mod contexts;
mod logs;
mod testbed;
mod transfers;

use shoal_cluster_tests::Engine;
use testbed::{Samples, Testbed};

use crate::data_path::RunLength;
use crate::table::{Row, Table};

/// The command-line name of these benchmarks.
pub(crate) const NAME: &str = "engine";

const RUN: Row = Row { name: "`docker run --rm IMAGE true`", unit: "ms", target: "12 times faster" };

/// Runs the benchmarks on `engines` and prints the results.
pub(crate) fn measure(engines: &[Engine], length: RunLength) {
    crate::interrupt::watch();
    let testbed = Testbed::new(engines, length);
    let mut table = Table::new();
    run_container(&testbed, &mut table);
    builds::cold(&testbed, &mut table);
    builds::cached(&testbed, &mut table);
    builds::growth(&testbed, &mut table);
    logs::measure(&testbed, &mut table);
    transfers::measure(&testbed, &mut table);
    println!("{table}");
}

fn run_container(testbed: &Testbed, table: &mut Table) {
    let mut samples = Samples::default();
    // These rounds are quick, and one alone would be too noisy to compare.
    eprintln!("measuring docker run");
    for _ in 0..21 {
        for daemon in &testbed.daemons {
            samples.add(RUN, daemon.engine, daemon.time(&["run", "--rm", &testbed.shell, "true"]) * 1000.0);
        }
    }
    samples.report(table);
}
