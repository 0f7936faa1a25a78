//! Durations in the syntax of Go's `time.ParseDuration`, which Docker uses: `1h30m`, `1.5s`, `250ms`, `0`.

use std::time::Duration;

/// The text is not a valid duration. The messages begin with the same words as Go's.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DurationError {
    #[error("time: invalid duration {0:?}: write for example 500ms, 5s, 1m30s or 2h")]
    NoNumber(String),
    #[error("time: missing unit in duration {0:?}: write for example 500ms, 5s, 1m30s or 2h")]
    NoUnit(String),
    #[error("time: unknown unit {unit:?} in duration {text:?}: use ns, us, ms, s, m or h")]
    Unit { unit: String, text: String },
    #[error("time: invalid duration {0:?}: the API's maximum is 292 years")]
    TooLong(String),
    #[error("duration cannot be negative")]
    Negative,
}

/// Parses a duration that may be negative into nanoseconds, the unit of the Docker API.
///
/// # Errors
/// Fails if the text is malformed or the result does not fit.
pub fn parse_nanos(text: &str) -> Result<i64, DurationError> {
    i64::try_from(total_nanos(text, false)?).map_err(|_| DurationError::TooLong(text.to_owned()))
}

/// Parses a duration that is not negative.
///
/// # Errors
/// Fails if the text is malformed, or the result is negative or does not fit.
pub fn parse(text: &str) -> Result<Duration, DurationError> {
    to_duration(total_nanos(text, false)?, text)
}

/// Like [`parse`], but also accepts the unit `d` for 24 hours, as Shoal's own labels do.
///
/// # Errors
/// See [`parse`].
pub fn parse_with_days(text: &str) -> Result<Duration, DurationError> {
    to_duration(total_nanos(text, true)?, text)
}

fn to_duration(nanos: i128, text: &str) -> Result<Duration, DurationError> {
    match u128::try_from(nanos) {
        Ok(nanos) if nanos <= Duration::MAX.as_nanos() => Ok(Duration::from_nanos_u128(nanos)),
        Ok(_) => Err(DurationError::TooLong(text.to_owned())),
        Err(_) => Err(DurationError::Negative),
    }
}

/// Parses a sign and a sequence of numbers with units into nanoseconds. The result saturates on overflow, which every
/// caller's range check then rejects.
fn total_nanos(text: &str, allow_days: bool) -> Result<i128, DurationError> {
    let sign = if text.starts_with('-') { -1 } else { 1 };
    let mut rest = text.strip_prefix(['-', '+']).unwrap_or(text);
    if rest == "0" {
        return Ok(0);
    }
    let is_numeric = |char: char| char.is_ascii_digit() || char == '.';
    // Whole units are summed exactly. Only the fractions are rounded.
    let mut total = 0_i128;
    let mut fractions = 0_f64;
    loop {
        let number_end = rest.find(|char| !is_numeric(char)).unwrap_or(rest.len());
        let (number, after_number) = rest.split_at(number_end);
        let unit_end = after_number.find(is_numeric).unwrap_or(after_number.len());
        let (unit, after_unit) = after_number.split_at(unit_end);
        let (whole, fraction) = split_number(number).ok_or_else(|| DurationError::NoNumber(text.to_owned()))?;
        let unit_nanos = match unit {
            "ns" => 1,
            // Like Go, accept both the micro sign and the Greek letter mu.
            "us" | "\u{b5}s" | "\u{3bc}s" => 1_000,
            "ms" => 1_000_000,
            "s" => SECOND,
            "m" => 60 * SECOND,
            "h" => 3600 * SECOND,
            "d" if allow_days => 24 * 3600 * SECOND,
            "" => return Err(DurationError::NoUnit(text.to_owned())),
            other => {
                return Err(DurationError::Unit {
                    unit: other.to_owned(),
                    text: text.to_owned(),
                });
            }
        };
        total = total.saturating_add(whole.saturating_mul(unit_nanos));
        fractions += fraction * unit_nanos as f64;
        if after_unit.is_empty() {
            return Ok(sign * total.saturating_add(fractions.round() as i128));
        }
        rest = after_unit;
    }
}

/// Splits digits with an optional point into the whole part and the fraction. Either may be omitted, but not both.
fn split_number(number: &str) -> Option<(i128, f64)> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if whole.is_empty() && fraction.is_empty() {
        return None;
    }
    Some((
        format!("0{whole}").parse().unwrap_or(i128::MAX),
        format!("0.{fraction}").parse().ok()?,
    ))
}

const SECOND: i128 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_summed() {
        for (text, millis) in [
            ("0", 0),
            ("+1h30m", 5_400_000),
            (".5s", 500),
            ("1.s1000µs", 1001),
            ("1.1m", 66_000),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
            assert_eq!(parse_with_days(text), parse(text), "{text}");
        }
        assert_eq!(parse_with_days("1d12h"), parse("36h"));
        assert_eq!(parse_nanos("-2562047h47m16.854775807s"), Ok(-i64::MAX));
    }

    #[test]
    fn malformed_and_out_of_range_durations_are_rejected() {
        for text in ["", "-", "s", ".s", "1", "1h30", "1.2.3s", "1d", "1 s", "--1s", "1e3s"] {
            assert!(parse_nanos(text).is_err(), "{text}");
        }
        assert_eq!(parse("-1s"), Err(DurationError::Negative));
        assert!(matches!(parse_nanos("2562048h"), Err(DurationError::TooLong(_))));
        assert!(matches!(
            parse(&format!("{0}h{0}.9h", "9".repeat(50))),
            Err(DurationError::TooLong(_))
        ));
    }
}
