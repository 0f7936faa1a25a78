//! Reads the mounts of the daemon's mount namespace.

use std::path::PathBuf;
use std::{fs, io};

pub(crate) const PATH: &str = "/proc/self/mountinfo";

#[derive(Debug)]
pub(crate) struct MountEntry {
    pub(crate) point: PathBuf,
    pub(crate) file_system: String,
}

/// Returns all mounts, the last mounted first.
pub(crate) fn read() -> io::Result<Vec<MountEntry>> {
    Ok(parse(&String::from_utf8_lossy(&fs::read(PATH)?)))
}

pub(crate) fn parse(mountinfo: &str) -> Vec<MountEntry> {
    let entry = |line: &str| {
        let point = line.split(' ').nth(4)?.replace("\\040", " ").replace("\\011", "\t").replace("\\134", "\\");
        let file_system = line.split_once(" - ")?.1.split(' ').next()?.to_owned();
        Some(MountEntry { point: point.into(), file_system })
    };
    mountinfo.lines().rev().filter_map(entry).collect()
}
