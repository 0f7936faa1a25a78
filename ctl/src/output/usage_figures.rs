//! The figures that `stats`, `service stats` and `node stats` have in common, in Docker's formats.

use shoal_console::human;

/// Printed in place of an unknown value.
pub(crate) const UNKNOWN: &str = "--";

/// Formats `part` as a share of `whole`, such as `12.50%`. If `whole` is zero, the share is zero.
pub(crate) fn percent(part: u64, whole: u64) -> String {
    format!(
        "{:.2}%",
        if whole == 0 {
            0.0
        } else {
            100.0 * part as f64 / whole as f64
        }
    )
}

/// Formats used and available bytes as `2KiB / 4GiB`.
pub(crate) fn used_of(used: u64, available: u64) -> String {
    [used, available]
        .map(|bytes| human::size_binary(signed(bytes)))
        .join(" / ")
}

/// Formats the bytes in each direction as `1.5kB / 20MB`.
pub(crate) fn in_and_out(bytes: [u64; 2]) -> String {
    bytes.map(|bytes| human::size(signed(bytes), 3)).join(" / ")
}

fn signed(bytes: u64) -> i64 {
    i64::try_from(bytes).unwrap_or(i64::MAX)
}
