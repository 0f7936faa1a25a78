//! Parses amounts of memory (`64M`, `1.5GiB`; powers of 1024) and CPU (`0.5`; stored in billionths of a CPU).

use std::str::FromStr;

use shoal_syntax::size::{self, SizeError};

/// An amount of memory in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bytes(pub i64);

/// An amount of swap in bytes; -1 is no limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SwapBytes(pub i64);

/// An amount of CPU in billionths of one CPU.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct NanoCpus(pub i64);

#[derive(Debug, thiserror::Error)]
pub enum QuantityError {
    #[error("invalid size: '{0}': write for example 64M")]
    Bytes(String),
    #[error("invalid suffix: '{0}': write a number and b, k, m, g, t or p, for example 64M")]
    Suffix(String),
    #[error("failed to parse {0} as a rational number: write for example 0.5 or 2")]
    Cpus(String),
    #[error("value is too precise: the smallest CPU fraction is 0.000000001")]
    TooPrecise,
    #[error("too large")]
    TooLarge,
    #[error("cannot be negative")]
    Negative,
}

impl FromStr for Bytes {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        match size::parse(text) {
            Ok(bytes) => i64::try_from(bytes).map(Self).map_err(|_| QuantityError::TooLarge),
            Err(SizeError::Number) => Err(QuantityError::Bytes(text.to_owned())),
            Err(SizeError::Unit(unit)) => Err(QuantityError::Suffix(unit)),
        }
    }
}

impl FromStr for SwapBytes {
    type Err = QuantityError;

    fn from_str(text: &str) -> Result<Self, QuantityError> {
        if text == "-1" {
            Ok(Self(-1))
        } else {
            text.parse::<Bytes>().map(|bytes| Self(bytes.0))
        }
    }
}

impl FromStr for NanoCpus {
    type Err = QuantityError;

    /// Parses the decimal without floating point, so that `0.1` is exactly 100,000,000.
    fn from_str(text: &str) -> Result<Self, QuantityError> {
        if text.starts_with('-') {
            return Err(QuantityError::Negative);
        }
        let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
        let is_digits = |part: &str| part.bytes().all(|byte| byte.is_ascii_digit());
        if whole.len() + fraction.len() == 0 || !is_digits(whole) || !is_digits(fraction) {
            return Err(QuantityError::Cpus(text.to_owned()));
        }
        let fraction = fraction.trim_end_matches('0');
        if fraction.len() > 9 {
            return Err(QuantityError::TooPrecise);
        }
        // Padding the fraction to nine digits and leaving out the point multiplies the number by a billion.
        let digits = format!("{whole}{fraction:0<9}");
        digits.parse().map(Self).map_err(|_| QuantityError::TooLarge)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_counted_in_powers_of_1024() {
        for (text, bytes) in [
            ("64M", 64 << 20),
            ("1.5GiB", 3 << 29),
            ("10", 10),
            ("2kb", 2048),
            ("1 g", 1 << 30),
        ] {
            assert_eq!(text.parse::<Bytes>().unwrap(), Bytes(bytes), "{text}");
        }
        assert!(matches!("64X".parse::<Bytes>(), Err(QuantityError::Suffix(_))));
        assert!(matches!("99999999p".parse::<Bytes>(), Err(QuantityError::TooLarge)));
        assert_eq!(
            ["-1", "1k"].map(|text| text.parse::<SwapBytes>().unwrap().0),
            [-1, 1024]
        );
        assert!(matches!("-2".parse::<SwapBytes>(), Err(QuantityError::Bytes(_))));
    }

    #[test]
    fn cpus_are_exact_decimals() {
        for (text, nano) in [
            ("0.5", 500_000_000),
            ("2", 2_000_000_000),
            (".1", 100_000_000),
            ("0.000000001", 1),
        ] {
            assert_eq!(text.parse::<NanoCpus>().unwrap(), NanoCpus(nano), "{text}");
        }
        assert!(matches!(
            "0.0000000001".parse::<NanoCpus>(),
            Err(QuantityError::TooPrecise)
        ));
        assert!(matches!("-1".parse::<NanoCpus>(), Err(QuantityError::Negative)));
        assert!(matches!("1e3".parse::<NanoCpus>(), Err(QuantityError::Cpus(_))));
        assert!(matches!("".parse::<NanoCpus>(), Err(QuantityError::Cpus(_))));
    }
}
