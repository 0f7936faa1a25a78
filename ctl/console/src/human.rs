//! Human-readable sizes, ages and IDs, with Docker's wording and rounding.

use time::{OffsetDateTime, UtcOffset};

/// Formats the time elapsed since a Unix timestamp in seconds.
pub fn age_unix(instant: i64, now: OffsetDateTime) -> String {
    duration(now.unix_timestamp() - instant)
}

/// Formats a time as Go does.
pub fn timestamp(instant: OffsetDateTime) -> String {
    let instant = instant.to_offset(UtcOffset::UTC);
    let date = instant.date();
    let time = instant.time();
    let fraction = match instant.nanosecond() {
        0 => String::new(),
        nanoseconds => format!(".{nanoseconds:09}").trim_end_matches('0').to_owned(),
    };
    format!(
        "{date} {:02}:{:02}:{:02}{fraction} +0000 UTC",
        time.hour(),
        time.minute(),
        time.second()
    )
}

/// Formats a Unix timestamp in seconds as Go does. Returns an empty string if it is out of range.
pub fn timestamp_unix(seconds: i64) -> String {
    OffsetDateTime::from_unix_timestamp(seconds)
        .map(timestamp)
        .unwrap_or_default()
}

/// Formats a duration in seconds, such as "About a minute".
pub fn duration(seconds: i64) -> String {
    let minutes = seconds / 60;
    // Round hours to the nearest, as Docker does.
    let hours = (seconds + 1800) / 3600;
    match seconds {
        ..1 => "Less than a second".into(),
        1 => "1 second".into(),
        2..60 => format!("{seconds} seconds"),
        _ if minutes == 1 => "About a minute".into(),
        _ if minutes < 60 => format!("{minutes} minutes"),
        _ if hours == 1 => "About an hour".into(),
        _ if hours < 48 => format!("{hours} hours"),
        _ if hours < 24 * 14 => format!("{} days", hours / 24),
        _ if hours < 24 * 60 => format!("{} weeks", hours / 24 / 7),
        _ if hours < 24 * 365 * 2 => format!("{} months", hours / 24 / 30),
        _ => format!("{} years", seconds / 3600 / 24 / 365),
    }
}

/// Formats a size in powers of 1000 with `digits` significant digits: `7.8MB`.
pub fn size(bytes: i64, digits: usize) -> String {
    scaled(bytes, 1000.0, &["B", "kB", "MB", "GB", "TB", "PB", "EB"], digits)
}

/// Formats a size in powers of 1024: `64MiB`.
pub fn size_binary(bytes: i64) -> String {
    scaled(bytes, 1024.0, &["B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB"], 4)
}

/// Returns the first twelve characters of an ID, without the algorithm prefix.
pub fn short_id(id: &str) -> &str {
    let id = id.strip_prefix("sha256:").unwrap_or(id);
    id.char_indices().nth(SHORT_ID).map_or(id, |(end, _)| &id[..end])
}

/// Truncates `text` to at most `width` characters, ending in an ellipsis if it was shortened.
pub fn ellipsis(text: &str, width: usize) -> String {
    if text.chars().count() <= width {
        return text.to_owned();
    }
    text.chars().take(width.saturating_sub(1)).chain(['…']).collect()
}

/// Converts the first letter to upper case and leaves the rest unchanged.
pub fn capitalised(text: &str) -> String {
    let mut letters = text.chars();
    letters
        .next()
        .map(|first| first.to_uppercase().chain(letters).collect())
        .unwrap_or_default()
}

fn scaled(bytes: i64, base: f64, units: &[&str], digits: usize) -> String {
    let mut value = bytes as f64;
    let mut unit = 0;
    while value.abs() >= base && unit + 1 < units.len() {
        value /= base;
        unit += 1;
    }
    format!("{}{}", significant(value, digits), units[unit])
}

/// Formats `value` with the given significant digits and no trailing zeros, like C's `%g`.
fn significant(value: f64, digits: usize) -> String {
    if value == 0.0 {
        return "0".into();
    }
    let integer_digits = value.abs().log10().floor() as i32 + 1;
    let decimal_places = (digits as i32 - integer_digits).max(0) as usize;
    let text = format!("{value:.decimal_places$}");
    if text.contains('.') {
        text.trim_end_matches('0').trim_end_matches('.').to_owned()
    } else {
        text
    }
}

/// The length of a truncated ID.
const SHORT_ID: usize = 12;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_use_dockers_wording() {
        for (seconds, expected) in [
            (0, "Less than a second"),
            (1, "1 second"),
            (59, "59 seconds"),
            (60, "About a minute"),
            (150, "2 minutes"),
            (3599, "59 minutes"),
            (3600, "About an hour"),
            (2 * 3600, "2 hours"),
            (50 * 3600, "2 days"),
            (15 * 86400, "2 weeks"),
            (70 * 86400, "2 months"),
            (800 * 86400, "2 years"),
        ] {
            assert_eq!(duration(seconds), expected);
        }
    }

    #[test]
    fn sizes_are_rounded_as_docker_rounds() {
        assert_eq!(size(7_800_000, 3), "7.8MB");
        assert_eq!(size(133_456_789, 3), "133MB");
        assert_eq!(size(0, 3), "0B");
        assert_eq!(size(999, 3), "999B");
        assert_eq!(size_binary(64 << 20), "64MiB");
        assert_eq!(size_binary(16_756_318_208), "15.61GiB");
    }

    #[test]
    fn ids_and_errors_are_truncated() {
        assert_eq!(short_id("sha256:0123456789abcdef"), "0123456789ab");
        assert_eq!(short_id("abc"), "abc");
        assert_eq!(ellipsis("abcdef", 4), "abc…");
        assert_eq!(ellipsis("abcd", 4), "abcd");
        assert_eq!(capitalised("running"), "Running");
    }
}
