//! The pull of an image with many real files.

use shoal_cluster_tests::Engine;

use super::debian_image;
use super::testbed::{Samples, Testbed};
use crate::data_path::RunLength;
use crate::table::{Row, Table};

/// The command-line name of this benchmark.
pub(crate) const NAME: &str = "pull";

const PULL: Row = Row {
    name: "pull an image of 425 MiB of Debian's files",
    unit: "s",
    target: "4 times faster",
};

/// Runs the benchmark on `engines` and prints the result.
pub(crate) fn measure(engines: &[Engine], length: RunLength) {
    crate::interrupt::watch();
    let testbed = Testbed::new(engines, length);
    let image = debian_image::push(&testbed.shoal().host, &testbed.registry, &testbed.context("debian", ""));
    let mut samples = Samples::default();
    for _ in testbed.rounds("the pull of real files", 3) {
        for daemon in &testbed.daemons {
            samples.add(PULL, daemon.engine, daemon.time(&["pull", &image]));
            daemon.remove(&image);
        }
    }
    let mut table = Table::new();
    samples.report(&mut table);
    println!("{table}");
}
