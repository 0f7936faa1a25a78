//! Generates names for containers and services that the user did not name.

/// Builds a name of two words and four hex digits from random bits. A collision is handled like any other name
/// conflict.
#[must_use]
pub fn generate_name(random: u64) -> String {
    let pick = |words: &[&'static str], shift: u32| words[(random >> shift) as usize % words.len()];
    format!("{}_{}_{:04x}", pick(&ADJECTIVES, 16), pick(&NOUNS, 32), random & 0xffff)
}

const ADJECTIVES: [&str; 16] = [
    "brave", "calm", "clear", "eager", "early", "fair", "gentle", "keen", "kind", "merry", "neat", "quiet", "steady",
    "swift", "warm", "wise",
];
const NOUNS: [&str; 16] = [
    "badger", "crane", "falcon", "finch", "hare", "heron", "lark", "lynx", "otter", "perch", "pike", "raven", "robin",
    "salmon", "swan", "wren",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_is_two_words_and_four_digits() {
        assert_eq!(generate_name(0), "brave_badger_0000");
        assert_eq!(generate_name(u64::MAX), "wise_wren_ffff");
    }
}
