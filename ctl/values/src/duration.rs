//! Parses and prints durations in Docker's flag syntax (`1h30m`, `250ms`, `0`). They are stored in nanoseconds, the
//! API's unit.

use std::fmt;
use std::str::FromStr;

use shoal_syntax::duration::{DurationError, parse_nanos};

/// A signed duration in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Nanoseconds(pub i64);

/// A non-negative duration in nanoseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PositiveNanoseconds(pub i64);

impl FromStr for Nanoseconds {
    type Err = DurationError;

    fn from_str(text: &str) -> Result<Self, DurationError> {
        parse_nanos(text).map(Self)
    }
}

impl FromStr for PositiveNanoseconds {
    type Err = DurationError;

    fn from_str(text: &str) -> Result<Self, DurationError> {
        match text.parse::<Nanoseconds>()?.0 {
            negative if negative < 0 => Err(DurationError::Negative),
            value => Ok(Self(value)),
        }
    }
}

/// Prints as Go does: `1m30s`, `250ms`, `0s`.
impl fmt::Display for Nanoseconds {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.0 == 0 {
            return out.write_str("0s");
        }
        if self.0 < 0 {
            out.write_str("-")?;
        }
        let total = self.0.unsigned_abs();
        if total < 1_000 {
            return write!(out, "{total}ns");
        }
        if total < 1_000_000 {
            return write!(out, "{}µs", decimal(total, 1_000));
        }
        if total < 1_000_000_000 {
            return write!(out, "{}ms", decimal(total, 1_000_000));
        }
        let minutes = total / 60_000_000_000;
        if minutes >= 60 {
            write!(out, "{}h", minutes / 60)?;
        }
        if minutes > 0 {
            write!(out, "{}m", minutes % 60)?;
        }
        write!(out, "{}s", decimal(total % 60_000_000_000, 1_000_000_000))
    }
}

/// Formats `value / unit` without trailing zeros, so that 1,500 and 1,000 give `1.5`. `unit` is a power of ten.
fn decimal(value: u64, unit: u64) -> String {
    let whole = value / unit;
    let digits = unit.ilog10() as usize;
    let fraction = format!("{:0digits$}", value % unit);
    match fraction.trim_end_matches('0') {
        "" => whole.to_string(),
        fraction => format!("{whole}.{fraction}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_and_prints_like_go() {
        for (text, nanoseconds, printed) in [
            ("0", 0, "0s"),
            ("5s", 5_000_000_000, "5s"),
            ("1.5s", 1_500_000_000, "1.5s"),
            ("1h2m3s", 3_723_000_000_000, "1h2m3s"),
            ("90m", 5_400_000_000_000, "1h30m0s"),
            ("250ms", 250_000_000, "250ms"),
            ("3us", 3_000, "3µs"),
            ("7ns", 7, "7ns"),
            ("-1s", -1_000_000_000, "-1s"),
        ] {
            let parsed: Nanoseconds = text.parse().unwrap();
            assert_eq!(parsed.0, nanoseconds, "{text}");
            assert_eq!(parsed.to_string(), printed);
        }
    }
}
