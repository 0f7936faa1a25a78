//! Human-readable formatting of CPU and memory amounts.

use std::fmt;

/// Displays nano-CPUs as CPUs.
pub(super) struct Cpus(pub(super) i64);

impl fmt::Display for Cpus {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let text = format!(
            "{}.{:09}",
            self.0.unsigned_abs() / 1_000_000_000,
            self.0.unsigned_abs() % 1_000_000_000
        );
        write!(out, "{sign}{}", text.trim_end_matches('0').trim_end_matches('.'))
    }
}

/// Displays bytes as mebibytes.
pub(super) struct Mebibytes(pub(super) i64);

impl fmt::Display for Mebibytes {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} MiB", self.0 >> 20)
    }
}
