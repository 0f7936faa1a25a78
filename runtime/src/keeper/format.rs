//! The format version of the keeper's state directory. A directory without a version file has version 1.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use shoal_fs::{Durability, write_atomic};

/// Covers the records, the handover file, and the messages to a created container that waits for its start.
pub(super) const VERSION: u32 = 6;
const FILE: &str = "format-version";

/// Fails, naming the version file, unless this program can read the directory.
pub(super) fn check(directory: &Path) -> io::Result<()> {
    let path = directory.join(FILE);
    let problem = match fs::read_to_string(&path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => error.to_string(),
        Ok(text) => match text.trim().parse::<u32>() {
            Ok(version) if version <= VERSION => return Ok(()),
            Ok(version) => format!(
                "the state has format version {version}, but this shoal-runtime supports up to version {VERSION}; \
                 install a newer release"
            ),
            Err(error) => format!("invalid format version: {error}"),
        },
    };
    Err(io::Error::other(format!("{}: {problem}", path.display())))
}

/// Atomically marks the directory as having this program's version.
pub(super) fn mark(directory: &Path) -> io::Result<()> {
    let path = directory.join(FILE);
    write_atomic(
        &path.with_extension("tmp"),
        &path,
        format!("{VERSION}\n").as_bytes(),
        0o666,
        Durability::Unsynced,
    )
}
