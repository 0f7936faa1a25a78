//! Engine benchmarks: running a container, building, and moving a large image. dockerd and Shoal run side by side and
//! take turns in each round, and the report gives medians.

mod builds;
mod contexts;
mod debian_image;
mod logs;
pub(crate) mod pull;
pub(crate) mod run;
mod testbed;
mod transfers;

use shoal_cluster_tests::Engine;
use testbed::Testbed;

use crate::data_path::RunLength;
use crate::table::Table;

/// The command-line name of these benchmarks.
pub(crate) const NAME: &str = "engine";

/// Runs the selected benchmarks, or all of them, on `engines` and prints the results.
pub(crate) fn measure(selected: &[String], engines: &[Engine], length: RunLength) {
    let is_selected = |name: &str| selected.is_empty() || selected.iter().any(|chosen| chosen == name);
    if is_selected(NAME) || is_selected(run::NAME) {
        run::measure(engines, length);
    }
    if is_selected(NAME) {
        measure_builds_and_transfers(engines, length);
    }
    if is_selected(pull::NAME) {
        pull::measure(engines, length);
    }
}

fn measure_builds_and_transfers(engines: &[Engine], length: RunLength) {
    crate::interrupt::watch();
    let testbed = Testbed::new(engines, length);
    let mut table = Table::new();
    builds::cold(&testbed, &mut table);
    builds::cached(&testbed, &mut table);
    builds::growth(&testbed, &mut table);
    logs::measure(&testbed, &mut table);
    transfers::measure(&testbed, &mut table);
    println!("{table}");
}
