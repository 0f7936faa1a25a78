//! The definition of a benchmark, and the timeout that all benchmarks share.

use std::time::Duration;

use shoal_cluster_tests::Engine;

use crate::table::Row;

/// A benchmark and its command-line name.
pub(crate) struct Measurement {
    pub(crate) name: &'static str,
    pub(crate) run: fn(Engine) -> Vec<(Row, f64)>,
}

/// Timeout for every wait. Docker takes 20 s for some steps.
pub(crate) const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
