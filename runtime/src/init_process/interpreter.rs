//! Explains why executing a file that exists failed with ENOENT: its script interpreter or ELF loader is missing.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use crate::limits::{INTERPRETERS_MAX, PROGRAM_HEADER_BYTES_MAX};

/// Names the missing file that `program` needs. Returns `None` if `program` itself does not exist.
pub(super) fn explain_missing(program: &str) -> Option<String> {
    if !Path::new(program).is_file() {
        return None;
    }
    let mut current = program.to_owned();
    // An interpreter may need an interpreter or a loader of its own.
    for _ in 0..INTERPRETERS_MAX {
        let header = read_header(&current).unwrap_or_default();
        let (kind, needed, advice) = match (script_interpreter(&header), elf_loader(&header)) {
            (Some(name), _) if name.ends_with('\r') => (
                "interpreter",
                name,
                "the script has Windows (CRLF) line endings; convert them to LF",
            ),
            (Some(name), _) => (
                "interpreter",
                name,
                "install it in the image or change the script's #! line",
            ),
            (None, Some(name)) => (
                "ELF loader",
                name,
                "the program was built for another C library or architecture",
            ),
            (None, None) => break,
        };
        if !Path::new(&needed).is_file() {
            return Some(format!(
                "{kind} {needed:?} of {current}: no such file or directory; {advice}"
            ));
        }
        current = needed;
    }
    Some(format!(
        "the interpreter or ELF loader of {current}: no such file or directory"
    ))
}

fn read_header(path: &str) -> Option<Vec<u8>> {
    let mut header = Vec::new();
    File::open(path)
        .ok()?
        .take(PROGRAM_HEADER_BYTES_MAX)
        .read_to_end(&mut header)
        .ok()?;
    Some(header)
}

/// Returns the first word after `#!`. As in the kernel, a carriage return is part of the word.
fn script_interpreter(header: &[u8]) -> Option<String> {
    let line = header.strip_prefix(b"#!")?.split(|byte| *byte == b'\n').next()?;
    let word = line
        .split(|byte| matches!(byte, b' ' | b'\t' | 0))
        .find(|word| !word.is_empty())?;
    Some(String::from_utf8_lossy(word).into_owned())
}

/// Reads a number of `size` bytes at the offset `at`. Returns `None` if the header is too short.
fn read_little_endian(header: &[u8], at: usize, size: usize) -> Option<usize> {
    let field = header.get(at..)?.get(..size)?;
    Some(field.iter().rfold(0, |value, byte| (value << 8) | usize::from(*byte)))
}

/// Returns the path in the `PT_INTERP` segment of a little-endian ELF file; see elf(5).
fn elf_loader(header: &[u8]) -> Option<String> {
    const PT_INTERP: usize = 3;
    // The size of an address depends on the next byte: 1 for a 32-bit file, 2 for 64-bit. Then 1 means little-endian.
    let address_bytes = match header.strip_prefix(b"\x7fELF")? {
        [1, 1, ..] => 4,
        [2, 1, ..] => 8,
        _ => return None,
    };
    let e_phoff = read_little_endian(header, 24 + address_bytes, address_bytes)?;
    let e_phentsize = read_little_endian(header, 30 + 3 * address_bytes, 2)?;
    let e_phnum = read_little_endian(header, 32 + 3 * address_bytes, 2)?;
    // Each program header begins with its type, and `p_offset` follows one address later.
    let mut program_headers = (0..e_phnum).map(|index| e_phoff.saturating_add(index * e_phentsize));
    let interp_header = program_headers.find(|at| read_little_endian(header, *at, 4) == Some(PT_INTERP))?;
    let p_offset = read_little_endian(header, interp_header + address_bytes, address_bytes)?;
    let path = header.get(p_offset..)?.split(|byte| *byte == 0).next()?;
    Some(String::from_utf8_lossy(path).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the start of an ELF file whose second segment names `/no/ld.so`.
    fn elf(class: u8) -> Vec<u8> {
        let mut file = [b"\x7fELF".as_slice(), &[class, 1], &[0; 194], b"/no/ld.so\0"].concat();
        let fields = match class {
            1 => [(28, 52), (42, 32), (44, 2), (84, 3), (88, 200)],
            _ => [(32, 64), (54, 56), (56, 2), (120, 3), (128, 200)],
        };
        for (at, value) in fields {
            file[at] = value;
        }
        file
    }

    #[test]
    fn the_missing_file_is_named() {
        let directory = tempfile::tempdir().unwrap();
        let explain = |name: &str, content: &[u8]| {
            let path = directory.path().join(name);
            std::fs::write(&path, content).unwrap();
            explain_missing(path.to_str().unwrap()).unwrap()
        };
        assert!(explain("script", b"#! /no/bash -e\n").starts_with(r#"interpreter "/no/bash" of "#));
        assert!(explain("script", b"#!/bin/sh\r\n").contains("CRLF"));
        for class in [1, 2] {
            assert!(explain("elf", &elf(class)).starts_with(r#"ELF loader "/no/ld.so" of "#));
        }
        let indirect = format!("#!{}/elf\n", directory.path().display());
        assert!(explain("script", indirect.as_bytes()).starts_with("ELF loader"));
        assert_eq!(explain_missing("/no/program"), None);
    }

    #[test]
    fn damaged_headers_do_not_panic() {
        for at in 0..elf(2).len() {
            let mut file = elf(2);
            elf_loader(&file[..at]);
            file[at..].iter_mut().take(8).for_each(|byte| *byte = 0xff);
            elf_loader(&file);
        }
    }
}
