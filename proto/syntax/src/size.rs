//! Sizes in bytes, such as `512`, `64m` and `1.5 GiB`. Every unit is a power of 1024, in either case, and any trailing
//! `i` or `b` is ignored.

/// The text is not a valid size. Each caller words its own message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SizeError {
    /// The number is missing, malformed or negative.
    Number,
    /// This unit, in lower case, is unknown.
    Unit(String),
}

/// Parses a size. Rounds down to whole bytes, and saturates at `u64::MAX`.
pub fn parse(text: &str) -> Result<u64, SizeError> {
    // `inf` and `nan` count as units, so they are never numbers.
    let digits = text.trim_end_matches(|letter: char| letter.is_ascii_alphabetic());
    let unit = text[digits.len()..].to_ascii_lowercase();
    let number = digits
        .trim_end()
        .parse::<f64>()
        .ok()
        .filter(|number| *number >= 0.0)
        .ok_or(SizeError::Number)?;
    let prefix = unit.trim_end_matches(['i', 'b']);
    let Some(power) = ["", "k", "m", "g", "t", "p"].iter().position(|known| *known == prefix) else {
        return Err(SizeError::Unit(unit));
    };
    let unit_bytes: u64 = 1 << (10 * power);
    // A whole number is parsed again as an integer, because an `f64` rounds large values.
    Ok(match digits.trim_end().parse::<u64>() {
        Ok(whole) => whole.saturating_mul(unit_bytes),
        Err(_) => (number * unit_bytes as f64) as u64,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;
    const TIB: u64 = 1 << 40;
    const PIB: u64 = 1 << 50;

    /// Each row has the forms that a released version accepts for one setting.
    #[test]
    fn every_setting_keeps_its_accepted_forms() {
        const ODD: u64 = (1 << 53) + 1;
        let shm_size = [
            ("0", 0),
            ("7B", 7),
            ("2kb", 2048),
            ("3MiB", 3 << 20),
            ("1t", TIB),
            ("9007199254740993", ODD),
        ];
        let log_size = [
            ("+7", 7),
            ("7b", 7),
            ("512K", 512 << 10),
            ("2048gb", 2 * TIB),
            ("9007199254740993", ODD),
        ];
        let tmpfs_size = [
            ("64Mi", 64 << 20),
            ("1kbib", 1024),
            ("7i", 7),
            ("18446744073709551615", u64::MAX),
        ];

        let runtime_flags = [
            ("1e3k", 1_024_000),
            ("1E-1k", 102),
            ("+.5k", 512),
            ("-0", 0),
            ("7ib", 7),
            ("1pb", PIB),
        ];
        let storage_size = [
            ("1.5 \t MiB", 3 << 19),
            ("7 ", 7),
            ("1.g", GIB),
            ("99999999p", u64::MAX),
        ];
        let cli_flags = [
            ("1 g", GIB),
            ("1.5GiB", 3 << 29),
            ("1.9", 1),
            ("1PiB", PIB),
            ("9007199254740993", ODD),
        ];
        for (text, bytes) in [
            &runtime_flags[..],
            &storage_size,
            &cli_flags,
            &shm_size,
            &log_size,
            &tmpfs_size,
        ]
        .concat()
        {
            assert_eq!(parse(text), Ok(bytes), "{text}");
        }
    }

    #[test]
    fn malformed_sizes_are_rejected() {
        for text in ["", "m", " 1", "-1", "1.2.3", "nan", "inf", "1\u{b5}"] {
            assert_eq!(parse(text), Err(SizeError::Number), "{text}");
        }

        assert_eq!(parse("64X"), Err(SizeError::Unit("x".to_owned())));
    }
}
