//! Booleans in the spellings of Go's `strconv.ParseBool`, which Docker's flags and options use.

/// Every spelling.
pub const SPELLINGS: [&str; 12] = [
    "true", "false", "1", "0", "t", "f", "T", "F", "TRUE", "FALSE", "True", "False",
];
/// The spellings of true.
pub const TRUE: [&str; 6] = ["true", "1", "t", "T", "TRUE", "True"];

/// Parses a boolean. Returns `None` if the text is not one of [`SPELLINGS`].
pub fn parse(text: &str) -> Option<bool> {
    SPELLINGS.contains(&text).then(|| TRUE.contains(&text))
}
