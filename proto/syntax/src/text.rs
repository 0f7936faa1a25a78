//! Decodes the text files that users supply, as editors and shells save them: in UTF-8 or UTF-16, with or without a byte
//! order mark.

/// The input is neither UTF-8 nor UTF-16. `line` has the invalid bytes, and counts from 1.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not valid UTF-8 or UTF-16 text: save the file as UTF-8")]
pub struct EncodingError {
    pub line: usize,
}

/// Detects the encoding as YAML does: by the byte order mark, or else by the zero byte of a first ASCII character.
///
/// # Errors
/// Fails at the first invalid code unit or NUL.
pub fn decode(bytes: &[u8]) -> Result<String, EncodingError> {
    let (text, is_complete) = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16_prefix(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16_prefix(bytes, u16::from_be_bytes),
        _ => {
            let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            (valid.to_owned(), valid.len() == bytes.len())
        }
    };
    let invalid_at = if is_complete { None } else { Some(text.len()) };
    if let Some(end) = text.find('\0').or(invalid_at) {
        return Err(EncodingError {
            line: text[..end].matches('\n').count() + 1,
        });
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

/// Like [`decode`], but reads an invalid file as UTF-8 with replacement characters.
#[must_use]
pub fn decode_lossy(bytes: &[u8]) -> String {
    decode(bytes).unwrap_or_else(|_| String::from_utf8_lossy(bytes).trim_start_matches('\u{feff}').to_owned())
}

/// Decodes PEM, which users often join with `cat` from files that differ in their encodings or lack a final newline.
///
/// PEM is ASCII, so dropping byte order marks and the zero bytes of UTF-16 decodes each part, whatever its encoding.
#[must_use]
pub fn pem(bytes: &[u8]) -> String {
    let ascii: String = bytes
        .iter()
        .filter(|byte| matches!(byte, 1..=0x7f))
        .map(|byte| char::from(*byte))
        .collect();
    // Restore the newline between one block's `-----END ...-----` and the next block's `-----BEGIN`.
    ascii.replace("----------BEGIN ", "-----\n-----BEGIN ")
}

/// Returns the text before the first invalid code unit, and whether that is all of it.
fn utf16_prefix(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> (String, bool) {
    let units = bytes.as_chunks::<2>().0.iter().copied().map(unit);
    let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
    let is_complete = text.encode_utf16().count() * 2 == bytes.len();
    (text, is_complete)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encodings(text: &str) -> Vec<Vec<u8>> {
        let mut all = Vec::new();
        for saved in [text.to_owned(), format!("\u{feff}{text}")] {
            all.push(saved.encode_utf16().flat_map(u16::to_le_bytes).collect());
            all.push(saved.encode_utf16().flat_map(u16::to_be_bytes).collect());
            all.push(saved.into_bytes());
        }
        all
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "A=caf\u{e9} \u{1f41f}\r\nB=2\n";
        for bytes in encodings(text) {
            assert_eq!(decode(&bytes).unwrap(), text);
        }
        assert_eq!(decode(b"").unwrap(), "");
        assert_eq!(decode_lossy(b"\xef\xbb\xbf# caf\xe9"), "# caf\u{fffd}");
    }

    #[test]
    fn invalid_text_is_reported_by_line() {
        let inputs: [&[u8]; 3] = [b"A=1\nB=caf\xe9\n", b"A=1\nB=\0\n", b"\xff\xfeA\0\n\0B"];
        for bytes in inputs {
            assert_eq!(decode(bytes), Err(EncodingError { line: 2 }), "{bytes:?}");
        }
    }

    #[test]
    fn pem_files_can_be_joined_in_any_encodings() {
        let block = "-----BEGIN A-----\nYQ==\n-----END A-----";
        for first in encodings(block) {
            for second in encodings(block) {
                assert_eq!(pem(&[first.clone(), second].concat()), format!("{block}\n{block}"));
            }
        }
    }
}
