//! The definition of a benchmark, and the timeout that all benchmarks share.

use std::time::Duration;

use shoal_cluster_tests::Engine;

use crate::table::Row;

/// A measurement, by the name that the command line takes.
pub(crate) struct Measurement {
    pub(crate) name: &'static str,
    pub(crate) run: fn(Engine) -> Vec<(Row, f64)>,
}

/// Longest wait for anything: the peer takes 20 s for some.
pub(crate) const PATIENCE: Duration = Duration::from_secs(180);
