//! Reads user input: files named in arguments (`-` is standard input), and keys typed at a prompt.
//!
//! Every read has a size limit. Input beyond it is an error, because a truncated file could still be valid.

use std::fs::File;
use std::io::{self, BufRead, ErrorKind, IsTerminal, Read};
use std::path::Path;

use shoal_syntax::human::byte_size;

use crate::error::Error;
use crate::limits::KEY_BYTES_MAX;
use crate::output::console::note;
use crate::terminal::{INTERRUPT, TerminalMode};

/// Reads a line from standard input. On a terminal, shows the prompt and disables echo.
pub(crate) fn read_hidden(prompt: &str) -> Result<String, Error> {
    let failed = |source| Error::Input { source };
    let mut input = io::stdin().lock();
    if !input.is_terminal() {
        let line = input.take(KEY_BYTES_MAX + 1).lines().next().unwrap_or(Ok(String::new())).map_err(failed)?;
        return if line.len() as u64 > KEY_BYTES_MAX { Err(failed(too_large(KEY_BYTES_MAX))) } else { Ok(line) };
    }
    let hidden = TerminalMode::hidden()?;
    note(prompt);
    // A terminal delivers one line per read.
    let line = input.fill_buf().map_err(failed)?;
    drop(hidden);
    if line.last() == Some(&INTERRUPT) {
        return Err(failed(ErrorKind::Interrupted.into()));
    }
    Ok(String::from_utf8_lossy(line).into_owned())
}

/// Reads a file of at most `limit` bytes.
pub(crate) fn read(path: &Path, limit: u64) -> Result<Vec<u8>, Error> {
    let bytes = if path == Path::new(STDIN) {
        read_bounded(io::stdin().lock(), limit)
    } else {
        File::open(path).and_then(|file| read_bounded(file, limit))
    };
    bytes.map_err(|source| read_error(path, source))
}

/// Reads a text file of at most `limit` bytes, in UTF-8 or UTF-16, and removes its byte order mark.
pub(crate) fn read_text(path: &Path, limit: u64) -> Result<String, Error> {
    decode_text(&read(path, limit)?).map_err(|source| read_error(path, source))
}

/// Like [`read_text`], for a format with `#` comments, in which bytes of another encoding are harmless. If there are
/// any, also returns the error to report in case one of them, now U+FFFD, turns out to be in a value.
pub(crate) fn read_commented_text(path: &Path, limit: u64) -> Result<(String, Option<Error>), Error> {
    let bytes = read(path, limit)?;
    let error = match decode_text(&bytes) {
        Ok(text) => return Ok((text, None)),
        Err(source) => read_error(path, source),
    };
    if bytes.contains(&0) {
        return Err(error);
    }
    let text = String::from_utf8_lossy(&bytes).trim_start_matches('\u{feff}').to_owned();
    let is_in_value = |line: &str| line.split_once('\u{fffd}').is_some_and(|(before, _)| !before.contains('#'));
    match text.lines().position(is_in_value) {
        Some(index) => Err(read_error(path, invalid_text(index + 1))),
        None => Ok((text, Some(error))),
    }
}

/// Reads to the end, and fails after `limit` bytes.
pub(crate) fn read_bounded(input: impl Read, limit: u64) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    input.take(limit + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > limit { Err(too_large(limit)) } else { Ok(bytes) }
}

fn too_large(limit: u64) -> io::Error {
    io::Error::new(ErrorKind::FileTooLarge, format!("the content is larger than the limit of {}", byte_size(limit)))
}

fn read_error(path: &Path, source: io::Error) -> Error {
    if path == Path::new(STDIN) { Error::Input { source } } else { Error::ReadFile { path: path.to_owned(), source } }
}

/// Detects the encoding as YAML does: by the byte order mark, or else by the zero byte of a first ASCII character.
fn decode_text(bytes: &[u8]) -> io::Result<String> {
    let (text, is_complete) = match bytes {
        [0xff, 0xfe, ..] | [1..=0x7f, 0, ..] => utf16_prefix(bytes, u16::from_le_bytes),
        [0xfe, 0xff, ..] | [0, 1..=0x7f, ..] => utf16_prefix(bytes, u16::from_be_bytes),
        _ => {
            let valid = bytes.utf8_chunks().next().map_or("", |chunk| chunk.valid());
            (valid.to_owned(), valid.len() == bytes.len())
        }
    };
    if let Some(end) = text.find('\0').or((!is_complete).then_some(text.len())) {
        return Err(invalid_text(text[..end].matches('\n').count() + 1));
    }
    Ok(text.trim_start_matches('\u{feff}').to_owned())
}

fn invalid_text(line: usize) -> io::Error {
    let message = format!("line {line} is not valid UTF-8 or UTF-16 text: save the file as UTF-8");
    io::Error::new(ErrorKind::InvalidData, message)
}

/// Returns the text before the first invalid code unit, and whether that is all of it.
fn utf16_prefix(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> (String, bool) {
    let units = bytes.as_chunks::<2>().0.iter().copied().map(unit);
    let text: String = char::decode_utf16(units).map_while(Result::ok).collect();
    let is_complete = text.encode_utf16().count() * 2 == bytes.len();
    (text, is_complete)
}

const STDIN: &str = "-";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_raw_bytes_up_to_the_limit() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("key");
        std::fs::write(&path, b"\xff\0one\n").unwrap();
        assert_eq!(read(&path, 6).unwrap(), b"\xff\0one\n");
        assert!(read(&path, 5).is_err());
        let report = read(Path::new("/dev/zero"), 2048).unwrap_err().report();
        assert_eq!(report, "error: open /dev/zero: the content is larger than the limit of 2 KiB\n");
        assert!(matches!(read(Path::new("/no/such"), 100), Err(Error::ReadFile { .. })));
    }

    #[test]
    fn every_encoding_gives_the_same_text() {
        let text = "A=caf\u{e9} \u{1f41f}\r\nB=2\n";
        for saved in [text.to_owned(), format!("\u{feff}{text}")] {
            let utf16 = |bytes: fn(u16) -> [u8; 2]| saved.encode_utf16().flat_map(bytes).collect::<Vec<_>>();
            for bytes in [saved.as_bytes().to_vec(), utf16(u16::to_le_bytes), utf16(u16::to_be_bytes)] {
                assert_eq!(decode_text(&bytes).unwrap(), text);
            }
        }
        assert_eq!(decode_text(b"").unwrap(), "");
    }

    #[test]
    fn invalid_text_is_reported_by_line() {
        let inputs: [&[u8]; 3] = [b"A=1\nB=caf\xe9\n", b"A=1\nB=\0\n", b"\xff\xfeA\0\n\0B"];
        for bytes in inputs {
            assert!(decode_text(bytes).unwrap_err().to_string().starts_with("line 2 is not valid"), "{bytes:?}");
        }
    }
}
