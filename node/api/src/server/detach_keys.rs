//! Detach keys: the key sequence that disconnects a client from a terminal and leaves the process running.

/// Recognizes a key sequence in a client's input. Keys that may begin the sequence are held back until that is decided.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct DetachKeys {
    /// Never empty.
    sequence: Vec<u8>,
    /// How many of its keys are held back.
    matched: usize,
}

impl DetachKeys {
    /// Parses Docker's syntax, such as `ctrl-x,q`. An empty text means `ctrl-p,ctrl-q`.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let names = if text.is_empty() { "ctrl-p,ctrl-q" } else { text };
        Some(Self {
            sequence: names.split(',').map(parse_key).collect::<Option<_>>()?,
            matched: 0,
        })
    }

    pub(super) fn sequence(&self) -> &[u8] {
        &self.sequence
    }

    /// Returns the input that is for the process, and whether the sequence followed it. As in Docker, a key that breaks
    /// the sequence does not begin it again, so pressing the first key twice sends both presses.
    pub(super) fn scan(&mut self, input: &[u8]) -> (Vec<u8>, bool) {
        let mut passed = Vec::with_capacity(input.len());
        for key in input {
            if self.sequence.get(self.matched) == Some(key) {
                self.matched += 1;
                if self.matched == self.sequence.len() {
                    return (passed, true);
                }
            } else {
                passed.extend(&self.sequence[..self.matched]);
                self.matched = 0;
                passed.push(*key);
            }
        }
        (passed, false)
    }
}

/// Returns the byte that a terminal sends for a key: a single character, `DEL` or `ctrl-KEY`.
fn parse_key(name: &str) -> Option<u8> {
    match name.as_bytes() {
        [key] => Some(*key),
        b"DEL" => Some(0x7f),
        // The control key keeps only the low five bits of the character.
        [b'c', b't', b'r', b'l', b'-', key @ (b'a'..=b'z' | b'@' | b'['..=b'_')] => Some(key & 0x1f),
        _ => None,
    }
}

/// The hint that is appended to Docker's error message for invalid detach keys.
pub(super) const DETACH_KEYS_HINT: &str =
    "use a comma-separated list of single characters and ctrl-KEY, where KEY is a-z, @, [, \\, ], ^ or _";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dockers_syntax_is_parsed() {
        let parse = |text| DetachKeys::parse(text).map(|keys| keys.sequence);
        assert_eq!(parse(""), Some(vec![16, 17]));
        assert_eq!(
            parse("ctrl-@,ctrl-a,ctrl-z,ctrl-[,ctrl-_,DEL,Q"),
            Some(vec![0, 1, 26, 27, 31, 127, b'Q'])
        );
        for invalid in ["ctrl-A", "ctrl-1", "ctrl-", "shift-a", "ab", "a,", "a, b", "é"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn only_a_complete_sequence_is_kept_from_the_process() {
        let mut keys = DetachKeys::parse("").unwrap();
        assert_eq!(keys.scan(b"a\x10"), (b"a".to_vec(), false));
        assert_eq!(keys.scan(b"b\x10\x10\x11\x10"), (b"\x10b\x10\x10\x11".to_vec(), false));
        assert_eq!(keys.scan(b"\x11rest"), (Vec::new(), true));
    }
}
