//! Formats counts and sizes for messages. Output that imitates Docker's has its own formats.

use std::fmt::Display;

/// Formats a count with a noun whose plural ends in "s": `1 task`, `2 tasks`.
#[must_use]
pub fn counted(count: impl Display, noun: &str) -> String {
    let count = count.to_string();
    let ending = if count == "1" { "" } else { "s" };
    format!("{count} {noun}{ending}")
}

/// Formats a size in powers of 1024: `128 MiB`, `1.5 GiB`. A negative size is shown as zero.
///
/// It rounds up to two decimals, so that a size just above a round limit does not read the same as the limit.
#[must_use]
pub fn byte_size(bytes: impl TryInto<u64>) -> String {
    let bytes = u128::from(bytes.try_into().unwrap_or(0));
    let units = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
    let Some((name, unit)) = units.into_iter().find(|(_, unit)| bytes >= *unit) else {
        return counted(bytes, "byte");
    };
    let hundredths = (bytes * 100).div_ceil(unit);
    let amount = format!("{}.{:02}", hundredths / 100, hundredths % 100);
    format!("{} {name}", amount.trim_end_matches('0').trim_end_matches('.'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_one_is_singular() {
        assert_eq!(
            [0, 1, 11].map(|count| counted(count, "task")),
            ["0 tasks", "1 task", "11 tasks"]
        );
        assert_eq!([0.5, 1.0].map(|count| counted(count, "CPU")), ["0.5 CPUs", "1 CPU"]);
    }

    #[test]
    fn sizes_use_the_largest_unit_and_round_up() {
        for (bytes, expected) in [
            (1, "1 byte"),
            (1023, "1023 bytes"),
            (500 << 10, "500 KiB"),
            (134_217_728, "128 MiB"),
            ((4 << 20) + 1, "4.01 MiB"),
            (3 << 29, "1.5 GiB"),
            (u64::MAX, "16777216 TiB"),
        ] {
            assert_eq!(byte_size(bytes), expected);
        }
    }
}
